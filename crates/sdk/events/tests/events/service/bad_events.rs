//! Events that a service cannot handle. None of them is lost, and none blocks the next.

use std::collections::BTreeMap;

use quipu_events::{Meta, Service, ServiceError, ServiceState, UnknownTypes};

use super::*;

#[derive(Event, Serialize, Deserialize)]
#[event(name = "Filed", topic = "cases", key = case, version = 2, from = Filed)]
struct FiledV2 {
    case: String,
    share: u32,
}

impl From<Filed> for FiledV2 {
    fn from(old: Filed) -> Self {
        Self { case: old.case, share: 100 / old.number }
    }
}

async fn score_v2(filed: FiledV2) -> Result<Scored, Nack> {
    Ok(Scored(filed.share))
}

#[tokio::test(start_paused = true)]
async fn an_event_that_cannot_be_parsed_becomes_a_dead_letter_without_retries() {
    let bus = bus().await;
    let _running = Service::new(&bus).on(score).on(async |_: Closed| Ok(())).start();
    let typed: &[_] = &[("ce_type", "Filed")];
    let cases = [
        (typed, r#"{"case":"A-1"}"#, "missing field `number`"),
        (typed, r#"{"case":"A-1","number":"7"}"#, "at $.number: invalid type"),
        (typed, "not JSON", "Filed version 1 is invalid"),
        (typed, "", "Filed has no data"),
        (&[("ce_type", "Filed"), ("ce_id", "")], "{}", "attribute id is null or empty"),
        (&[], r#"{"case":"A-1","number":7}"#, "the record has no event type"),
    ];
    for (headers, value, _) in cases {
        publish_raw(&bus, headers, value).await;
    }
    bus.publish(filed(1)).await.unwrap();
    assert_eq!(bus.next::<Scored>().await, Scored(1));
    let letters = dead_letters(&bus, "cases.dlq").await;
    assert_eq!(letters.len(), cases.len());
    for (letter, (_, value, text)) in letters.iter().zip(cases) {
        assert_failed(letter, 1, "unparsable", text);
        assert_eq!(letter.record.value.as_deref(), Some(value.as_bytes()));
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_version_is_converted_and_a_panic_of_the_conversion_makes_a_dead_letter() {
    let bus = bus().await;
    let _running = Service::new(&bus).on(score_v2).start();
    bus.publish(filed(0)).await.unwrap();
    bus.publish(filed(4)).await.unwrap();
    assert_eq!(bus.next::<Scored>().await, Scored(25));
    let text = "from version 1 to version 2 panicked: attempt to divide by zero";
    assert_failed(&dead_letter(&bus, "cases.dlq").await, 1, "unparsable", text);
}

#[tokio::test(start_paused = true)]
async fn two_releases_share_a_topic_and_each_event_keeps_its_published_version() {
    let bus = bus().await;
    let note = async |filed: FiledV2, meta: Meta| {
        Ok(Noted(format!("version {}, share {}", meta.version, filed.share)))
    };
    let _new = Service::new(&bus).group("new").on(note).start();
    let _old = Service::new(&bus).group("old").on(score).start();

    bus.publish(filed(4)).await.unwrap();
    bus.publish(FiledV2 { case: "A-1".into(), share: 9 }).await.unwrap();

    assert_eq!(bus.next::<Noted>().await.0, "version 1, share 25");
    assert_eq!(bus.next::<Noted>().await.0, "version 2, share 9");
    assert_eq!(bus.next::<Scored>().await, Scored(4));
    dead_letter(&bus, "cases.dlq").await;
    let failed = events(&bus, "cases.dlq").await;
    assert_eq!(Vec::from_iter(failed.iter().map(|event| event.meta().version)), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_newer_version_becomes_a_dead_letter_that_the_next_release_handles() {
    let bus = bus().await;
    let old = Service::new(&bus).unknown_types(UnknownTypes::Skip).on(score).start();
    bus.publish(FiledV2 { case: "A-1".into(), share: 9 }).await.unwrap();
    let letter = dead_letter(&bus, "cases.dlq").await;
    assert_failed(&letter, 1, "newer-version", "has version 2, but this service reads at most");
    old.stop().await.unwrap();
    let _new = Service::new(&bus).on(score_v2).start();
    DeadLetters::new(bus.client()).redrive(&[letter], None).await.unwrap();
    assert_eq!(bus.next::<Scored>().await, Scored(9));
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_is_too_large_makes_a_dead_letter_without_retries() {
    let bus = bus().await;
    let _running = Service::new(&bus)
        .on(async |filed: Filed| Ok(Noted("x".repeat(filed.number as usize))))
        .start();
    bus.publish(filed(1 << 20)).await.unwrap();
    bus.publish(filed(1)).await.unwrap();
    assert_eq!(bus.next::<Noted>().await.0, "x");
    let text = r#"for topic "notes" is above the limit"#;
    assert_failed(&dead_letter(&bus, "cases.dlq").await, 1, "reply-rejected", text);
}

#[tokio::test(start_paused = true)]
async fn no_reply_is_published_if_one_cannot_be_encoded() {
    #[derive(Event, Serialize, Deserialize)]
    #[event(topic = "notes")]
    struct Grid(BTreeMap<(u8, u8), u8>);

    let bus = bus().await;
    let _running =
        Service::new(&bus).on(async |_: Filed| Ok((Scored(1), Grid([((0, 0), 1)].into())))).start();
    bus.publish(filed(0)).await.unwrap();
    assert_failed(&dead_letter(&bus, "cases.dlq").await, 1, "reply-rejected", "cannot encode Grid");
    assert_eq!(events(&bus, "scores").await, []);
}

#[tokio::test(start_paused = true)]
async fn a_reply_creates_its_topic_again_if_it_was_deleted() {
    let broker = broker().await;
    let (bus, admin) = (Bus::new(broker.client("court")), broker.client("operator").admin());
    let running = Service::new(&bus).on(score).start();
    running.ready().await.unwrap();
    admin.delete_topic("scores").await.unwrap();
    bus.publish(filed(1)).await.unwrap();
    until("the new topic", async || admin.describe_topic("scores").await.ok()).await;
    assert_eq!(bus.next::<Scored>().await, Scored(1));
}

#[tokio::test(start_paused = true)]
async fn an_unknown_type_is_skipped_and_logged_once() {
    let bus = bus().await;
    let _running = Service::new(&bus).on(score).start();
    for _ in 0..2 {
        publish_raw(&bus, &[("ce_type", "Adjourned")], "{}").await;
    }
    bus.publish(filed(1)).await.unwrap();
    assert_eq!(bus.next::<Scored>().await, Scored(1));
    assert_eq!(dead_letters(&bus, "cases.dlq").await, []);
    assert_eq!(logged("Adjourned").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_type_becomes_a_dead_letter_on_request_and_among_commands() {
    #[derive(Event, Serialize, Deserialize)]
    #[event(topic = "cases", command)]
    struct Reopen;

    let apps: [fn(Service) -> Service; 2] = [
        |service| service.on(score).unknown_types(UnknownTypes::DeadLetter),
        |service| service.on(async |_: Reopen| Ok(())),
    ];
    for app in apps {
        let bus = bus().await;
        let _running = app(Service::new(&bus)).start();
        bus.publish(Closed { case: "A-1".into() }).await.unwrap();
        let text = r#"type "Closed" has no handler"#;
        assert_failed(&dead_letter(&bus, "cases.dlq").await, 1, "unknown-type", text);
    }
}

#[tokio::test(start_paused = true)]
async fn an_own_command_without_a_handler_becomes_a_dead_letter_but_an_own_fact_does_not() {
    #[derive(Event, Serialize, Deserialize)]
    #[event(topic = "cases", key = case, command)]
    struct Archive {
        case: String,
    }

    for (policy, expected) in [(None, vec![Some(2)]), (Some(UnknownTypes::Skip), Vec::new())] {
        let broker = broker().await;
        let bus = Bus::new(broker.client("court"));
        let other_service = Bus::new(broker.client("police"));
        let other_instance = Bus::new(broker.client("court"));
        let mut service = Service::new(&bus).on(score);
        if let Some(policy) = policy {
            service = service.unknown_types(policy);
        }
        let _running = service.start();

        bus.publish(Closed { case: "A-1".into() }).await.unwrap();
        other_service.publish(Archive { case: "A-1".into() }).await.unwrap();
        other_instance.publish(Archive { case: "A-1".into() }).await.unwrap();
        bus.publish(filed(1)).await.unwrap();

        assert_eq!(bus.next::<Scored>().await, Scored(1));
        let letters = dead_letters(&bus, "cases.dlq").await;
        assert_eq!(Vec::from_iter(letters.iter().map(|it| it.offset)), expected, "{policy:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_type_stops_the_service_on_request_and_stays_unacknowledged() {
    let bus = bus().await;
    bus.publish(filed(1)).await.unwrap();
    bus.publish(Closed { case: "A-1".into() }).await.unwrap();
    bus.publish(filed(2)).await.unwrap();
    let running = Service::new(&bus).on(score).unknown_types(UnknownTypes::Fail).start();
    let error = timeout(DEADLINE, running.stopped()).await.unwrap().unwrap_err();
    assert!(matches!(error, ServiceError::UnknownType { offset: 1, .. }), "{error}");
    assert!(error.to_string().starts_with(r#"cases/0@1 has type "Closed""#), "{error}");
    assert_eq!(running.state(), ServiceState::Stopped);

    let _next = Service::new(&bus).on(score).on(async |_: Closed| Ok(Scored(0))).start();
    for number in [1, 0, 2] {
        assert_eq!(bus.next::<Scored>().await, Scored(number));
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_without_an_id_keeps_its_first_position_as_its_id_when_it_is_redriven() {
    let bus = bus().await;
    let _running = Service::new(&bus)
        .on(async |_: Filed, meta: Meta| Err::<(), _>(Nack::dead_letter(meta.id.to_string())))
        .start();
    publish_raw(&bus, &[], r#"{"case":"A-1","number":7}"#).await;
    for redrives in 0..3 {
        let letter = dead_letter(&bus, "cases.dlq").await;
        assert_eq!((letter.redrives, letter.error.as_deref()), (redrives, Some("cases/0@0")));
        DeadLetters::new(bus.client()).redrive(&[letter], None).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_returns_a_dead_letter_that_was_redriven_from_another_topic() {
    let bus = bus().await;
    let _running = Service::new(&bus).on(score).unknown_types(UnknownTypes::DeadLetter).start();
    publish_raw(&bus, &[("ce_type", "Scored")], "7").await;
    let letter = dead_letter(&bus, "cases.dlq").await;
    DeadLetters::new(bus.client()).redrive(&[letter], Some("scores")).await.unwrap();
    assert_eq!(bus.next::<Scored>().await, Scored(7));
}

#[tokio::test(start_paused = true)]
async fn a_type_of_the_same_name_in_the_topic_of_another_handler_is_unknown() {
    #[derive(Event, Serialize, Deserialize)]
    #[event(name = "Filed", topic = "notes")]
    struct NoteFiled {
        case: String,
        number: u32,
    }

    for (added, first_score) in [(None, 0), (Some("notes"), 9)] {
        let bus = bus().await;
        let service = Service::new(&bus).topics(added).on(score);
        let _running = service.on(async |_: Noted| Ok(Scored(0))).start();
        // The tenant is the key, so the two events are handled in order.
        bus.publish(NoteFiled { case: "A-1".into(), number: 9 }).tenant("north").await.unwrap();
        bus.publish(Noted(String::new())).tenant("north").await.unwrap();
        assert_eq!(bus.next::<Scored>().await, Scored(first_score));
    }
}

#[tokio::test(start_paused = true)]
async fn plain_json_of_the_only_type_is_not_skipped_because_it_has_a_field_named_type() {
    let bus = bus().await;
    let _running = Service::new(&bus).on(score).start();
    let ambiguous = r#"{"case":"A-1","number":7,"type":"civil"}"#;
    publish_raw(&bus, &[], r#"{"case":"A-1","type":"Postponed"}"#).await;
    publish_raw(&bus, &[("ce_type", "Postponed")], ambiguous).await;
    publish_raw(&bus, &[], ambiguous).await;
    let letter = dead_letter(&bus, "cases.dlq").await;
    assert_failed(
        &letter,
        1,
        "unknown-type",
        r#"the fields of Filed, but its field "type" is "civil""#,
    );
    assert_eq!(letter.offset, Some(2), "the other two are skipped");
}
