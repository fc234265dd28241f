//! Which handler gets an event, with which arguments, and what happens to its result.

use std::sync::Arc;

use quipu_client::NewRecord;
use quipu_events::{Attempt, Call, FromEvent, Meta, Next, Retries, Service, State};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::*;

#[tokio::test(start_paused = true)]
async fn each_type_goes_to_its_handler_with_the_state_of_its_type() {
    let bus = bus().await;
    let _running = Service::new(&bus)
        .state(100_u32)
        .state("closed")
        .on(async |filed: Filed, State(base): State<u32>| Ok(Scored(base + filed.number)))
        .on(async |closed: Closed, verb: State<&str>| {
            Ok(Noted(format!("{} {}", *verb, closed.case)))
        })
        .start();
    bus.publish(Closed { case: "A-0".into() }).await.unwrap();
    bus.publish(filed(7)).await.unwrap();
    assert_eq!(bus.next::<Scored>().await, Scored(107));
    assert_eq!(bus.next::<Noted>().await.0, "closed A-0");
    assert_eq!(bus.client().admin().list_groups().await.unwrap()[0].group, "court-consumer");
}

#[tokio::test(start_paused = true)]
async fn replies_are_stored_in_order_before_the_attempt_ends() {
    let bus = bus().await;
    let _running = Service::new(&bus)
        .on(async |_: Filed| Ok((vec![Scored(1), Scored(2)], None::<Scored>, Some(Scored(3)))))
        .around(async |next: Next, bus: Bus| {
            next.run().await?;
            let topic = bus.client().admin().describe_topic("scores").await?;
            bus.publish(Noted(format!("{:?}", topic.partitions[0].high_watermark))).await?;
            Ok(())
        })
        .start();
    bus.publish(filed(0)).await.unwrap();
    assert_eq!(bus.next::<Noted>().await.0, "Some(3)");
    for number in 1..=3 {
        assert_eq!(bus.next::<Scored>().await, Scored(number));
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_handler_replies_with_the_same_ids_and_another_group_with_others() {
    let bus = bus().await;
    let app = || Service::new(&bus).on(async |_: Filed| Ok((Scored(1), Scored(1))));
    let fails_once = async |next: Next, attempt: Attempt| {
        next.run().await?;
        if attempt.number() == 1 { Err("lost the acknowledgement".into()) } else { Ok(()) }
    };
    let ids = async |count: usize| -> Vec<_> {
        let all = async || Some(events(&bus, "scores").await).filter(|it| it.len() == count);
        until("the replies", all).await.iter().map(|it| it.meta().id.clone()).collect()
    };
    bus.publish(filed(0)).await.unwrap();
    let _first = app().around(fails_once).start();
    let repeated = ids(4).await;
    assert_eq!(repeated[..2], repeated[2..]);
    assert_ne!(repeated[0], repeated[1]);
    let _second = app().group("other").start();
    assert!(ids(6).await[4..].iter().all(|id| !repeated.contains(id)));
}

#[tokio::test(start_paused = true)]
async fn what_a_handler_publishes_continues_the_chain_of_its_event() {
    let bus = bus().await;
    let _running = Service::new(&bus)
        .on(async |filed: Filed, bus: Bus| {
            bus.publish(Noted(String::new())).await?;
            score(filed).await
        })
        .start();
    let id = bus.publish(filed(1)).tenant("north").await.unwrap().id;
    publish_raw(&bus, &[], r#"{"case":"A-1","number":2}"#).await;
    assert_eq!([bus.next::<Scored>().await.0, bus.next::<Scored>().await.0], [1, 2]);
    for topic in ["scores", "notes"] {
        for (event, cause) in events(&bus, topic).await.iter().zip([id.as_str(), "cases/0@1"]) {
            assert_eq!(event.meta().correlation_id, cause);
            assert_eq!(event.meta().causation_id.as_ref().unwrap().as_str(), cause);
        }
        assert_eq!(events(&bus, topic).await[0].meta().tenant.as_deref(), Some("north"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_of_any_event_gets_the_other_types_and_the_matching_topics() {
    let bus = bus().await;
    let running = Service::new(&bus)
        .topics(["policy.*"])
        .on(score)
        .on(async |any: AnyEvent| Ok(Noted(any.meta().event_type.clone())))
        .start();
    bus.publish(filed(1)).await.unwrap();
    bus.publish(Closed { case: "A-1".into() }).await.unwrap();
    assert_eq!(bus.next::<Scored>().await, Scored(1));
    assert_eq!(bus.next::<Noted>().await.0, "Closed");
    for topic in ["policy-drafts", "policy.updated"] {
        bus.ensure_topic(topic).await.unwrap();
        bus.client().publish(NewRecord::new(topic, r#"{"id":1}"#)).await.unwrap();
    }
    assert_eq!(bus.next::<Noted>().await.0, "policy.updated");
    running.stop().await.unwrap();
    assert_eq!(events(&bus, "notes").await.len(), 2, "a dot matches only a dot");
}

#[tokio::test(start_paused = true)]
async fn a_failing_handler_is_retried_until_its_event_becomes_a_dead_letter() {
    let bus = bus().await;
    let _running = Service::new(&bus)
        .retries(Retries::new(3))
        .dead_letters("failed.{topic}")
        .on(async |filed: Filed, attempt: Attempt| {
            if attempt.number() < filed.number {
                return Err(io::Error::other("the database is down").into());
            }
            Ok(Scored(attempt.number()))
        })
        .start();
    bus.publish(filed(4)).await.unwrap();
    bus.publish(filed(3)).await.unwrap();
    assert_eq!(bus.next::<Scored>().await, Scored(3));
    let letter = dead_letter(&bus, "failed.cases").await;
    assert_eq!((letter.offset, letter.attempts), (Some(0), Some(3)));
    assert_eq!(letter.error.as_deref(), Some("the database is down"));
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_exceeds_the_timeout_has_failed_once() {
    let bus = bus().await;
    let _running = Service::new(&bus)
        .timeout(Duration::from_secs(2))
        .on(async |_: Filed, attempt: Attempt| {
            if attempt.number() == 1 {
                std::future::pending::<()>().await;
            }
            Ok(Scored(attempt.number()))
        })
        .start();
    bus.publish(filed(0)).await.unwrap();
    assert_eq!(bus.next::<Scored>().await, Scored(2));
}

#[tokio::test(start_paused = true)]
async fn an_event_can_be_deferred_for_the_longest_duration() {
    let bus = bus().await;
    let running = Service::new(&bus)
        .on(async |filed: Filed| match filed.number {
            0 => Err(Nack::defer(Duration::MAX, "not in this release")),
            number => Ok(Scored(number)),
        })
        .start();
    bus.publish(filed(0)).await.unwrap();
    bus.publish(Filed { case: "B-1".into(), number: 1 }).await.unwrap();
    assert_eq!(bus.next::<Scored>().await, Scored(1));
    running.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn handlers_run_concurrently_up_to_the_limit_and_in_order_per_key() {
    let bus = bus().await;
    for number in 0..32 {
        bus.publish(Filed { case: format!("A-{}", number % 8), number }).await.unwrap();
    }
    let begun = Instant::now();
    let _running = Service::new(&bus)
        .concurrency(4)
        .retries(Retries::new(1))
        .state(Arc::new(Semaphore::new(4)))
        .on(async |filed: Filed, permits: State<Arc<Semaphore>>| {
            let _permit = permits.try_acquire()?;
            // Later events are faster, so they would overtake earlier ones.
            sleep(Duration::from_secs(u64::from(40 - filed.number))).await;
            score(filed).await
        })
        .start();
    let mut numbers = Vec::new();
    for _ in 0..32 {
        numbers.push(bus.next::<Scored>().await.0);
    }
    assert!(begun.elapsed().as_secs() < (9..=40).sum::<u64>() / 3, "{:?}", begun.elapsed());
    for key in 0..8 {
        assert!(numbers.iter().filter(|number| *number % 8 == key).is_sorted(), "{numbers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_function_around_is_the_outermost_and_may_omit_the_handler() {
    let bus = bus().await;
    let _running = Service::new(&bus)
        .around(async |next: Next, bus: Bus| {
            bus.publish(Noted("outer".into())).await?;
            next.run().await
        })
        .on(async |filed: Filed| Ok(Noted(format!("handler {}", filed.number))))
        .around(async |next: Next, bus: Bus, meta: Meta| {
            bus.publish(Noted("inner".into())).await?;
            if meta.offset == 0 { Ok(()) } else { next.run().await }
        })
        .start();
    bus.publish(filed(0)).await.unwrap();
    bus.publish(filed(1)).await.unwrap();
    for expected in ["outer", "inner", "outer", "inner", "handler 1"] {
        assert_eq!(bus.next::<Noted>().await.0, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_argument_of_the_application_can_reject_an_event() {
    struct User(String);

    impl FromEvent for User {
        fn from_event(call: &Call) -> Result<Self, Nack> {
            call.event().meta().user.clone().map(Self).ok_or_else(|| Nack::dead_letter("no user"))
        }
    }

    let bus = bus().await;
    let _running = Service::new(&bus).on(async |_: Filed, user: User| Ok(Noted(user.0))).start();
    bus.publish(filed(0)).await.unwrap();
    bus.publish(filed(1)).user("ana").await.unwrap();
    assert_eq!(bus.next::<Noted>().await.0, "ana");
    assert_eq!(dead_letter(&bus, "cases.dlq").await.error.as_deref(), Some("no user"));
}

#[tokio::test(start_paused = true)]
async fn a_handler_logs_in_a_span_that_identifies_the_attempt() {
    let bus = bus().await;
    let _running = Service::new(&bus)
        .on(async |filed: Filed| {
            tracing::info!("a line from the handler");
            score(filed).await
        })
        .start();
    let headers = [("ce_id", "E-2"), ("ce_type", "Filed"), ("ce_correlationid", "C-1")];
    publish_raw(&bus, &headers, r#"{"case":"A-1","number":1}"#).await;
    bus.next::<Scored>().await;
    let span = r#"event{type="Filed" id="E-2" topic="cases" partition=0 offset=0 attempt=1 correlation_id="C-1"}"#;
    let lines = logged("a line from the handler");
    assert!(lines[0].contains(span), "{lines:?}");
}

#[tokio::test(start_paused = true)]
async fn what_a_handler_adds_to_a_batch_is_stored_before_its_event_is_acknowledged() {
    let bus = bus().await;
    let batch = bus.batch(100, Duration::from_hours(1));
    let note = async |filed: Filed, State(batch): State<quipu_events::BatchPublisher>| {
        batch.add(Noted(filed.case)).await?;
        Ok(Scored(filed.number))
    };
    let _running = Service::new(&bus).state(batch).on(note).start();
    bus.publish(filed(1)).await.unwrap();
    bus.next::<Scored>().await;
    assert_eq!(events(&bus, "notes").await.len(), 1);
}
