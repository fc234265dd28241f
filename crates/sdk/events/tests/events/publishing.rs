//! Publishing single events and batches.

use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::try_join_all;
use futures::{FutureExt, TryStreamExt};
use quipu_client::{Effect, ErrorCode, NewTopic, Record, Retry};
use quipu_events::{AnyEvent, BatchError, Bus, BusError, Event, MemoryBroker};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::service::{bus, logged};

const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "patients", key = number)]
struct Admitted {
    number: u64,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "patients")]
struct Scanned {
    image: String,
}

/// JSON has no keys of this kind.
#[derive(Event, Serialize, Deserialize)]
#[event(topic = "patients")]
struct Beds(BTreeMap<(u8, u8), u8>);

fn broker() -> (MemoryBroker, Bus) {
    let broker = MemoryBroker::new();
    let bus = Bus::new(broker.client("ward"));
    (broker, bus)
}

async fn stored(bus: &Bus) -> Result<Vec<AnyEvent>> {
    let records: Vec<Record> = bus.client().replay("patients").open().await?.try_collect().await?;
    records.iter().map(|record| Ok(AnyEvent::read(record, None)?)).collect()
}

#[tokio::test(start_paused = true)]
async fn an_event_or_a_reference_is_published_to_a_topic_that_is_created_for_it() -> Result<()> {
    fn detached<F: Future + Send + 'static>(future: F) -> F {
        future
    }
    let bus = Bus::memory("ward");
    let event = Admitted { number: 1 };
    let first = detached(bus.publish(&event).tenant("north").user("ana").into_future()).await?;
    let delivery = detached(bus.publish(event).correlation_id("C-991").enqueue()).await?;
    let id = delivery.id().clone();
    assert_eq!(delivery.await?.receipt.offset, Some(1));

    let events = stored(&bus).await?;
    assert_eq!(events.iter().map(|it| &it.meta().id).collect::<Vec<_>>(), [&first.id, &id]);
    let meta = events[0].meta();
    assert_eq!((meta.source.as_deref(), meta.key.as_deref()), (Some("ward"), Some(&b"1"[..])));
    assert_eq!((meta.tenant.as_deref(), meta.user.as_deref()), (Some("north"), Some("ana")));
    assert_eq!(events[0].decode(), Ok(Admitted { number: 1 }));
    assert_eq!(meta.correlation_id, first.id.as_str());
    assert_eq!(events[1].meta().correlation_id, "C-991");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn two_services_may_create_the_same_topic_concurrently() -> Result<()> {
    let (broker, bus) = broker();
    let buses = [bus.clone(), Bus::new(broker.client("desk"))];
    let events = buses.iter().cycle().zip(0..20);
    try_join_all(events.map(|(bus, number)| bus.publish(Admitted { number }).into_future()))
        .await?;
    assert_eq!(stored(&bus).await?.len(), 20);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_may_not_be_created_is_reported_with_the_command() -> Result<()> {
    let bus = Bus::memory("ward").create_topics(false);
    let error = bus.publish(Admitted { number: 1 }).await.unwrap_err();
    assert!(error.to_string().ends_with("run `quipu topic create patients`"), "{error}");
    bus.client().admin().create_topic(NewTopic::new("patients")).await?;
    bus.publish(Admitted { number: 1 }).await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_event_that_can_never_be_stored_is_rejected_before_it_is_sent() {
    let (broker, bus) = broker();
    let cases = [
        (
            bus.publish(Beds([((1, 2), 3)].into())),
            "cannot encode Beds as JSON: key must be a string",
        ),
        (bus.publish(Admitted { number: 1 }).tenant(""), "tenant is null or empty"),
        (bus.publish(Admitted { number: 1 }).correlation_id("x".repeat(257)), "256"),
        (bus.publish(Scanned { image: "x".repeat(1 << 20) }), "above the limit of 1048588"),
    ];
    for (publish, expected) in cases {
        let error = publish.await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!((error.effect(), error.retry()), (Effect::None, Retry::Never));
    }
    assert_eq!(broker.produce_requests(), 0);
}

#[tokio::test(start_paused = true)]
async fn two_hundred_and_fifty_events_take_three_requests() -> Result<()> {
    let (broker, bus) = broker();
    let (batch, mut ids) = (bus.batch(100, INTERVAL), Vec::new());
    for number in 1..=250 {
        ids.push(batch.add(Admitted { number }).await?);
        assert_eq!(broker.produce_requests(), number / 100);
    }
    batch.stop().await?;
    assert_eq!(broker.produce_requests(), 3);
    assert!(stored(&bus).await?.iter().map(|event| &event.meta().id).eq(&ids));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn ten_events_are_sent_after_the_interval_and_the_next_batch_starts_empty() -> Result<()> {
    let (broker, bus) = broker();
    let (batch, start) = (bus.batch(100, INTERVAL), Instant::now());
    for number in 0..10 {
        batch.add(Admitted { number }).await?;
        tokio::time::advance(Duration::from_millis(400)).await;
    }
    bus.next::<Admitted>().await;
    assert_eq!(start.elapsed().as_secs(), 5, "the interval starts with the first event");
    assert_eq!((broker.produce_requests(), stored(&bus).await?.len()), (1, 10));
    for number in 1..=100 {
        batch.add(Admitted { number }).await?;
        assert_eq!(broker.produce_requests(), 1 + number / 100);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn stop_sends_the_remaining_events_immediately_and_rejects_further_ones() -> Result<()> {
    let (broker, bus) = broker();
    let (batch, start) = (bus.batch(100, INTERVAL), Instant::now());
    for number in 0..57 {
        batch.add(&Admitted { number }).tenant("north").await?;
    }
    batch.stop().await?;
    assert!(start.elapsed() < INTERVAL);
    let events = stored(&bus).await?;
    assert_eq!((broker.produce_requests(), events.len()), (1, 57));
    assert_eq!(events[56].meta().tenant.as_deref(), Some("north"));
    let after = batch.add(Admitted { number: 57 }).await;
    assert!(matches!(after, Err(BatchError::NotAdded(_))), "{after:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_rejected_or_cancelled_call_loses_no_event_of_the_batch() -> Result<()> {
    let bus = Bus::memory("ward");
    let batch = bus.batch(2, INTERVAL);
    batch.add(Admitted { number: 0 }).await?;
    let large = batch.add(Scanned { image: "x".repeat(1 << 20) }).await;
    assert!(matches!(large, Err(BatchError::NotAdded(BusError::Client(_)))), "{large:?}");
    assert!(batch.add(Admitted { number: 1 }).into_future().now_or_never().is_none());
    batch.add(Admitted { number: 2 }).await?;
    assert_eq!(stored(&bus).await?.len(), 2);
    batch.flush().await?;
    assert_eq!(stored(&bus).await?.len(), 3);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn stop_names_the_events_that_are_not_stored() -> Result<()> {
    let (broker, bus) = broker();
    let (batch, mut ids) = (bus.batch(10, INTERVAL), Vec::new());
    for number in 0..15 {
        ids.push(batch.add(Admitted { number }).await?);
    }
    broker.client("operator").admin().delete_topic("patients").await?;
    let error = batch.stop().await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains(&format!("event 10 ({})", ids[10])) && text.contains("2 more"), "{text}");
    let BatchError::NotStored(failed) = error else { bail!("{error}") };
    assert!(failed.iter().map(|it| &it.id).eq(&ids[10..]));
    assert_eq!(failed[0].error.code(), Some(ErrorCode::UnknownTopicId));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn invalid_batch_settings_are_reported_with_their_limits() {
    let bus = Bus::memory("ward");
    for (events, interval) in [(0, INTERVAL), (100_001, INTERVAL), (1, Duration::MAX)] {
        let error = bus.batch(events, interval).add(Admitted { number: 1 }).await.unwrap_err();
        assert!(error.to_string().contains("it must have 1 to 100000 events"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_is_dropped_sends_its_events_and_logs_a_warning() -> Result<()> {
    let bus = bus().await;
    let batch = bus.batch(100, Duration::from_hours(1));
    for number in 0..23 {
        batch.add(Admitted { number }).await?;
    }
    drop(batch);
    assert_eq!(bus.next::<Admitted>().await, Admitted { number: 0 });
    assert_eq!(logged("unconfirmed=23").len(), 1);
    Ok(())
}

#[test]
fn a_waiting_batch_is_not_logged_as_an_outage_but_an_abandoned_event_is_logged() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().unwrap();
    let abandoned = || logged("a producer stopped: ").len();
    let (batch, before) = runtime.block_on(async {
        let batch = bus().await.batch(100, Duration::from_hours(1));
        batch.add(Admitted { number: 1 }).await.unwrap();
        tokio::time::sleep(Duration::from_secs(400)).await;
        (batch, abandoned())
    });
    // Other tests share the log, but none of them has an outage that lasts for 365 s.
    assert_eq!(logged("nothing could be delivered for 365 s"), [""; 0]);
    drop(runtime);
    assert!(abandoned() > before);
    drop(batch);
}
