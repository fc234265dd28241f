//! Streams of one event type, and windows over them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::{BoxFuture, pending};
use futures::{StreamExt, TryStreamExt};
use quipu_client::framework::REDRIVE_TIMESTAMP;
use quipu_client::transport::{Channel, Transport};
use quipu_client::{NewRecord, NewTopic};
use quipu_events::{
    Bus, End, Event, MemoryBroker, Start, StreamError, TimestampMs, Window, Windows,
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tonic::codegen::Service;

const MINUTE: Duration = Duration::from_mins(1);

#[derive(Event, Serialize, Deserialize)]
#[event(name = "Fee", topic = "fees")]
struct FeeV1 {
    dollars: u64,
}

#[derive(Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "fees", version = 2, from = FeeV1)]
struct Fee {
    cents: u64,
}

impl From<FeeV1> for Fee {
    fn from(old: FeeV1) -> Self {
        Self { cents: old.dollars * 100 }
    }
}

async fn bus_with_partitions(partitions: u32) -> Result<Bus> {
    let bus = Bus::memory("audit");
    bus.client().admin().create_topic(NewTopic::new("fees").partitions(partitions)).await?;
    Ok(bus)
}

/// Publishes fees, each as its partition, its time in seconds and its dollars.
async fn publish_at(bus: &Bus, fees: &[(u32, i64, u64)]) -> Result<()> {
    for &(partition, seconds, dollars) in fees {
        let record = NewRecord::new("fees", format!(r#"{{"dollars":{dollars}}}"#));
        let record = record.partition(partition).timestamp(TimestampMs::new(seconds * 1_000));
        bus.client().publish(record).await?;
    }
    Ok(())
}

fn dollars_per_minute(bus: &Bus, end: End) -> Windows<u64> {
    bus.stream::<Fee>(Start::Earliest).until(end).tumbling(MINUTE).sum(|fee| fee.cents / 100)
}

/// The start in seconds, the sum and the number of late events.
fn summary(window: Window<u64>) -> (i64, u64, u64) {
    (window.start.get() / 1_000, window.value, window.late)
}

async fn next(windows: &mut Windows<u64>) -> Result<(i64, u64, u64)> {
    Ok(summary(timeout(MINUTE, windows.next()).await?.context("the stream has ended")??))
}

#[tokio::test(start_paused = true)]
async fn version_1_is_read_as_version_2() -> Result<()> {
    let bus = Bus::memory("audit");
    bus.publish(FeeV1 { dollars: 3 }).await?;
    bus.publish(Fee { cents: 5 }).await?;
    let fees: Vec<Fee> = bus.stream(Start::Earliest).until(End::Latest).try_collect().await?;
    assert_eq!(fees, [Fee { cents: 300 }, Fee { cents: 5 }]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_stream_skips_other_types_and_copies_and_continues_after_invalid_events() -> Result<()> {
    let bus = bus_with_partitions(1).await?;
    let fee = || NewRecord::new("fees", r#"{"dollars":1}"#);
    let records = [
        fee().header("ce_type", "Fine"),
        fee().header(REDRIVE_TIMESTAMP, "0"),
        fee().header("ce_id", ""),
        fee().header("ce_eventversion", "999"),
        fee(),
    ];
    for record in records {
        bus.client().publish(record).await?;
    }
    let items: Vec<_> = bus.stream::<Fee>(Start::Earliest).until(End::Latest).collect().await;
    let is_expected = matches!(
        &items[..],
        [
            Err(StreamError::Envelope { offset: 2, .. }),
            Err(StreamError::Decode { offset: 3, .. }),
            Ok(Fee { cents: 100 })
        ]
    );
    assert!(is_expected, "{items:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_cannot_start_yields_one_error() {
    let bus = Bus::memory("audit").create_topics(false);
    let missing: Vec<_> = bus.stream::<Fee>(Start::Earliest).collect().await;
    assert!(matches!(&missing[..], [Err(StreamError::Read(_))]), "{missing:?}");
    let empty = bus.stream::<Fee>(Start::Earliest).tumbling(Duration::ZERO).count();
    let empty: Vec<_> = empty.collect().await;
    assert!(
        matches!(&empty[..], [Err(it)] if it.to_string().contains("at least 1 ms")),
        "{empty:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn windows_count_late_events_and_are_equal_after_a_replay() -> Result<()> {
    // Partition 2 stays empty.
    let bus = bus_with_partitions(3).await?;
    let mut live = dollars_per_minute(&bus, End::Never);
    publish_at(&bus, &[(0, 10, 1), (0, 64, 10), (0, 59, 2), (1, 30, 4)]).await?;
    assert!(timeout(MINUTE, live.next()).await.is_err(), "the grace period has not ended");
    publish_at(&bus, &[(0, 65, 20)]).await?;
    assert_eq!(next(&mut live).await?, (0, 7, 0));
    publish_at(&bus, &[(0, 20, 1_000), (1, 190, 100)]).await?;
    assert_eq!(next(&mut live).await?, (60, 30, 1));

    let replay: Vec<_> =
        dollars_per_minute(&bus, End::Latest).map_ok(summary).try_collect().await?;
    assert_eq!(replay, [(0, 7, 0), (60, 30, 1), (180, 100, 0)]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_window_waits_for_a_partition_that_is_read_later() -> Result<()> {
    let bus = bus_with_partitions(2).await?;
    publish_at(&bus, &[(0, 1, 1), (0, 500, 0), (1, 2, 2), (1, 500, 0)]).await?;
    assert_eq!(next(&mut dollars_per_minute(&bus, End::Never)).await?, (0, 3, 0));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn incomplete_windows_are_not_returned_after_a_failure_to_read() -> Result<()> {
    let bus = bus_with_partitions(1).await?;
    publish_at(&bus, &[(0, 1, 1), (0, 100, 2)]).await?;
    let mut windows = dollars_per_minute(&bus, End::Never);
    assert_eq!(next(&mut windows).await?, (0, 1, 0));
    bus.client().admin().delete_topic("fees").await?;
    let rest: Vec<_> = timeout(10 * MINUTE, windows.collect()).await?;
    assert!(matches!(&rest[..], [Err(StreamError::Read(_))]), "{rest:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_events_after_one_from_the_future_are_late_and_the_first_is_logged() -> Result<()> {
    let bus = crate::service::bus().await;
    bus.ensure_topic("fees").await?;
    publish_at(&bus, &[(0, 4_200, 1), (0, 777, 2), (0, 777, 4)]).await?;
    assert_eq!(next(&mut dollars_per_minute(&bus, End::Latest)).await?, (4_200, 1, 2));
    assert_eq!(crate::service::logged("timestamp_ms=777000 latest_ms=4200000").len(), 1);
    Ok(())
}

/// A transport on which requests for offsets get no response once the flag is set.
#[derive(Debug)]
struct StallingOffsets(Arc<dyn Transport>, Arc<AtomicBool>);

impl Transport for StallingOffsets {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Channel>> {
        let (connecting, stalls) = (self.0.connect(address), Arc::clone(&self.1));
        Box::pin(async move {
            let channel = connecting.await?;
            Ok(Channel::new(move |request| {
                if stalls.load(Ordering::Relaxed) && request.uri().path().ends_with("ListOffsets") {
                    return Box::pin(pending());
                }
                channel.clone().call(request)
            }))
        })
    }
}

#[tokio::test(start_paused = true)]
async fn windows_keep_reading_while_the_ends_of_the_partitions_are_unavailable() -> Result<()> {
    let (builder, stalls) = (MemoryBroker::new().client_builder(), Arc::<AtomicBool>::default());
    let transport = StallingOffsets(builder.prepare().await?.1, Arc::clone(&stalls));
    let bus = Bus::new(Box::pin(builder.transport(transport).connect()).await?);
    let mut windows = dollars_per_minute(&bus, End::Never);
    assert!(timeout(MINUTE, windows.next()).await.is_err(), "the topic is empty");
    stalls.store(true, Ordering::Relaxed);
    publish_at(&bus, &[(0, 1, 1), (0, 100, 2)]).await?;
    assert!(timeout(MINUTE, windows.next()).await.is_err(), "the window cannot close");
    bus.client().publish(NewRecord::new("fees", "not JSON")).await?;
    let item = timeout(5 * MINUTE, windows.next()).await?;
    assert!(matches!(item, Some(Err(StreamError::Decode { offset: 2, .. }))), "{item:?}");
    stalls.store(false, Ordering::Relaxed);
    assert_eq!(next(&mut windows).await?, (0, 1, 0));
    Ok(())
}
