//! Where a group starts if it has no committed offset, or one that is out of range.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{
    Client, ConsumerEvent, Error, NewRecord, OutOfRange, Start, TimestampMs, TopicPartition,
};
use quipu_testkit::{SharedCluster, until};

use crate::groups::harness::{WAIT, committed, deliver, next, producer, shared, value};

const HOUR: Duration = Duration::from_secs(3_600);
/// Number of records per hour.
const EACH: usize = 10;
/// An offset beyond the end of the log.
const NOWHERE: u64 = 1_000;

/// A start given as an age or a time is resolved once, when the subscription starts. It resolves to
/// the first record at or after that time, or to the log end if there is no such record. The
/// resulting offset is stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_starts_at_an_age_or_a_time() -> Result<()> {
    let (cluster, client) = shared(1).await?;
    let topic = cluster.topic();
    let now = now()?;
    let hours_ago = |hours: i64| TimestampMs::new(now - hours * 3_600_000);
    for hours in [3, 1, 0] {
        write(&client, topic, EACH, hours_ago(hours)).await?;
    }
    let cases = [
        ("two hours", Start::Ago(2 * HOUR), 10),
        ("ten hours", Start::Ago(10 * HOUR), 0),
        ("at a record", Start::Timestamp(hours_ago(1)), 10),
        ("behind it", Start::Timestamp(TimestampMs::new(hours_ago(1).get() + 1)), 20),
    ];
    for (case, start, expected) in cases {
        let group = format!("{} {case}", cluster.group());
        let mut consumer = client.subscribe([topic]).group(&group).start_at(start).join().await?;
        let message = next(&mut consumer).await?;
        ensure!(message.offset == expected, "{case}: the consumer started at {}", message.offset);
        is_stored(&client, &group, expected).await?;
        drop(message);
        consumer.shutdown(WAIT).await?;
    }
    let future = client.subscribe([topic]).group(cluster.group());
    let mut consumer = future.start_at(Start::Timestamp(hours_ago(-1))).join().await?;
    is_stored(&client, cluster.group(), 30).await?;
    write(&client, topic, 1, hours_ago(0)).await?;
    let message = next(&mut consumer).await?;
    ensure!(
        message.offset == 30,
        "with a start after the last record, the consumer started at {}",
        message.offset
    );
    message.ack().await?;
    consumer.shutdown(WAIT).await?;
    Ok(())
}

/// A committed offset beyond the log end causes an error or a typed event, depending on the
/// subscription's policy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_position_above_the_end_follows_its_policy() -> Result<()> {
    let (cluster, client) = shared(1).await?;
    let topic = cluster.topic();
    write(&client, topic, EACH, TimestampMs::new(now()?)).await?;

    let group = group_above_end(&cluster, &client, "fails").await?;
    let fails = client.subscribe([topic]).group(&group).on_above_end(OutOfRange::Fail);
    let mut consumer = fails.join().await?;
    let item = tokio::time::timeout(WAIT, consumer.next()).await?.context("the consumer ended")?;
    let error = item.err().context("a record was delivered for an offset beyond the end")?;
    let Error::OffsetOutOfRange(found) = &error else { bail!("{error}") };
    ensure!((found.offset, found.high_watermark) == (NOWHERE, 10), "{found}");
    ensure!(
        committed(&client, &group).await?.get(&0) == Some(&NOWHERE),
        "the committed offset was changed"
    );
    consumer.shutdown(WAIT).await?;

    let events = Arc::new(Mutex::new(Vec::new()));
    let seen = events.clone();
    let group = group_above_end(&cluster, &client, "earliest").await?;
    let earliest = client.subscribe([topic]).group(&group).on_above_end(OutOfRange::Earliest);
    let noted = earliest.on_event(move |event| seen.lock().unwrap().push(event));
    let mut consumer = noted.join().await?;
    let message = next(&mut consumer).await?;
    ensure!(message.offset == 0, "the consumer resumed at {}", message.offset);
    message.ack().await?;
    ensure!(*events.lock().unwrap() == [above_end(topic)], "{events:?}");
    let stored = committed(&client, &group).await?;
    ensure!(stored.get(&0) == Some(&1), "{stored:?}, not 1");
    consumer.shutdown(WAIT).await?;

    let events = Arc::new(Mutex::new(Vec::new()));
    let seen = events.clone();
    let group = group_above_end(&cluster, &client, "latest").await?;
    let latest = client.subscribe([topic]).group(&group).on_above_end(OutOfRange::Latest);
    let noted = latest.on_event(move |event| seen.lock().unwrap().push(event));
    let mut consumer = noted.join().await?;
    until("the event", WAIT, || async {
        ensure!(*events.lock().unwrap() == [above_end(topic)], "{events:?}");
        Ok(())
    })
    .await?;
    write(&client, topic, 1, TimestampMs::new(now()?)).await?;
    let message = next(&mut consumer).await?;
    ensure!(message.offset == 10, "the consumer resumed at {}", message.offset);
    message.ack().await?;
    consumer.shutdown(WAIT).await?;
    Ok(())
}

/// Creates a group whose position is beyond the log end, and returns its name.
async fn group_above_end(cluster: &SharedCluster, client: &Client, case: &str) -> Result<String> {
    let group = format!("{} {case}", cluster.group());
    client.admin().reset_offsets(&group, [(cluster.topic(), 0, NOWHERE)]).await?;
    Ok(group)
}

fn above_end(topic: &str) -> ConsumerEvent {
    let partition = TopicPartition::new(topic, 0);
    ConsumerEvent::AboveEnd { partition, position: NOWHERE, high_watermark: 10 }
}

fn now() -> Result<i64> {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    Ok(i64::try_from(since.as_millis())?)
}

async fn write(client: &Client, topic: &str, count: usize, at: TimestampMs) -> Result<()> {
    let record = |number| NewRecord::new(topic, value(topic, number)).timestamp(at);
    deliver(&producer(client)?, (0..count).map(record)).await
}

async fn is_stored(client: &Client, group: &str, position: u64) -> Result<()> {
    until("the start to be stored", WAIT, || async {
        let stored = committed(client, group).await?;
        ensure!(stored.get(&0) == Some(&position), "{group}: {stored:?}, not {position}");
        Ok(())
    })
    .await
}
