//! The problems that prevent a service from starting.

use quipu_events::{DecodeError, Kind, Next, Service, ServiceError, State, UnknownTypes};

use super::*;

/// Asserts that the service does not start, with exactly one problem for each text.
async fn assert_problems(service: Service, expected: &[&str]) {
    let error = service.run_until(sleep(DEADLINE)).await.expect_err("the service must not start");
    let ServiceError::Start(problems) = &error else { panic!("{error}") };
    assert_eq!(problems.len(), expected.len(), "{error}");
    for (line, text) in error.to_string().lines().skip(1).zip(expected) {
        assert!(line.contains(text), "{text:?} is not in its line: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_problems_of_a_service_are_reported_together() {
    let bus = bus().await;
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let service = Service::new(&bus)
        .on(score)
        .on(async |_: Filed, _: State<u8>| Ok(()))
        .on(async |_: AnyEvent| Ok(()))
        .on(async |_: AnyEvent| Ok(()))
        .unknown_types(UnknownTypes::Fail)
        .around(async |next: Next, _: State<u16>| next.run().await)
        .state(1_u32)
        .state(2_u32)
        .topics(["new", "a b", "(a|b)*"])
        .dead_letters("{9}")
        .group("")
        .concurrency(usize::MAX)
        .timeout(Duration::from_millis(5))
        .grace(Duration::MAX)
        .health(taken.local_addr().unwrap().to_string());
    let expected = [
        "Filed has two handlers, events::service::score and",
        "AnyEvent has two handlers",
        "Service::unknown_types: it has no effect",
        "two states have the type u32",
        "takes State<u8>: pass a value of that type to Service::state",
        "takes State<u16>",
        r#"Service::topics: topic name "a b" has ' '"#,
        r#"Service::topics: pattern "(a|b)*" matches no valid name"#,
        r#"Service::dead_letters: dead letter topic "{9}": "cases" has no part 9"#,
        "Service::group: the name has 0 bytes",
        "it must be 1 to 65536",
        "Service::timeout: it is 5ms; it must be 1 s to 24 h",
        "Service::grace",
        "Service::health: cannot listen on",
    ];
    assert_problems(service, &expected).await;
    assert!(bus.client().admin().describe_topic("new").await.is_err(), "nothing is created");
}

#[tokio::test(start_paused = true)]
async fn a_service_needs_a_handler_and_a_topic() {
    #[derive(Serialize, Deserialize)]
    struct ByHand;

    impl Event for ByHand {
        const NAME: &'static str = "ByHand";
        const TOPIC: &'static str = "";
        const VERSION: u32 = 1;
        const KIND: Kind = Kind::Event;

        fn key(&self) -> Option<String> {
            None
        }

        fn decode(_: u32, _: &[u8]) -> Result<Self, DecodeError> {
            Ok(Self)
        }
    }

    let bus = bus().await;
    assert_problems(Service::new(&bus), &["it has no handler"]).await;
    assert_problems(Service::new(&bus).on(async |_: AnyEvent| Ok(())), &["reads no topic"]).await;
    assert_problems(Service::new(&bus).on(async |_: ByHand| Ok(())), &["has no topic"]).await;
    assert_problems(Service::new(&bus).on(async |_: Filed| Ok(ByHand)), &["has no topic"]).await;
}

#[tokio::test(start_paused = true)]
async fn the_topics_of_events_and_replies_are_created_or_reported_together() {
    let bus = bus().await;
    let admin = bus.client().admin();
    for topic in ["cases", "scores"] {
        admin.delete_topic(topic).await.unwrap();
    }
    let service = Service::new(&bus.clone().create_topics(false)).on(score);
    assert_problems(service, &["`quipu topic create cases`", "`quipu topic create scores`"]).await;
    Service::new(&bus).on(score).start().ready().await.unwrap();
    assert_eq!(admin.list_topics().await.unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn services_of_one_group_must_handle_the_same_types_of_a_topic() {
    let bus = bus().await;
    let closing = || Service::new(&bus).on(async |_: Closed| Ok(()));
    let scoring = Service::new(&bus).on(score).start();
    assert_problems(closing(), &[r#"handles other types of topic "cases""#]).await;
    let noting = Service::new(&bus).on(async |_: Noted| Ok(()));
    for service in [Service::new(&bus).on(score), closing().group("clerks"), noting] {
        let running = service.start();
        running.ready().await.unwrap();
        running.stop().await.unwrap();
    }
    scoring.stop().await.unwrap();
    closing().start().ready().await.unwrap();
    assert_problems(closing().group("quipu.dlq"), &["is reserved"]).await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "takes State<u8>")]
async fn a_test_that_waits_for_an_event_reports_why_its_service_did_not_start() {
    let bus = bus().await;
    let _running = Service::new(&bus).on(async |_: Filed, _: State<u8>| Ok(Scored(1))).start();
    bus.next::<Scored>().await;
}
