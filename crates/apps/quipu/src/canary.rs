//! A node's canary: a producer and a reader that check the whole path end to end, as a client does.
//!
//! Every node with `canary.interval` set publishes small events to [`TOPIC`], round-robin over its
//! partitions, and reads the topic. An acknowledged event that the reader skips is lost, which must
//! never happen.

mod ledger;

use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use metrics::{counter, histogram};
use quipu_client::{Client, NewRecord, NewTopic, NodeId, Reader, Record, Start};
use quipu_runtime::Clock;
use quipu_server::config::Config;
use tokio::time::MissedTickBehavior;

use ledger::{Ledger, Observation, Position, UNREAD_MAX};
use quipu_cli::connect::Target;

/// The canary's topic.
const TOPIC: &str = quipu_types::TopicName::CANARY;
/// The number of partitions of the canary's topic: enough to cover every shard of a typical
/// cluster.
const PARTITIONS: u32 = 12;
/// How long events are kept.
const RETENTION_TIME: &str = "1h";
/// The age at which a segment is sealed. Retention cannot delete any part of an active segment.
const SEGMENT_TIME: &str = "10m";
/// Maximum number of events in flight. At this limit, publishing pauses.
const IN_FLIGHT_MAX: usize = 1_000;
/// Pause between attempts to start.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

const PUBLISHED: &str = "quipu_canary_published_total";
const ERRORS: &str = "quipu_canary_errors_total";
const LOST: &str = "quipu_canary_lost_total";
const DUPLICATES: &str = "quipu_canary_duplicates_total";
const ROUNDTRIP: &str = "quipu_canary_roundtrip_seconds";

/// Registers the descriptions of the canary's metrics and initializes its counters to 0.
pub(crate) fn describe_metrics() {
    use metrics::{Unit, describe_counter, describe_histogram};
    describe_counter!(
        PUBLISHED,
        Unit::Count,
        "Events of the node's canary that were acknowledged."
    );
    describe_counter!(ERRORS, Unit::Count, "Events of the canary that were not acknowledged.");
    describe_counter!(
        LOST,
        Unit::Count,
        "Acknowledged canary events that its reader skipped, or did not receive within a minute \
         or before the canary restarted, by reason: passed_over, unread."
    );
    describe_counter!(
        DUPLICATES,
        Unit::Count,
        "Events of the canary that were read more than once."
    );
    describe_histogram!(
        ROUNDTRIP,
        Unit::Seconds,
        "Time from publishing a canary event to reading it."
    );

    for reason in ["passed_over", "unread"] {
        counter!(LOST, "reason" => reason).increment(0);
    }
    for name in [PUBLISHED, ERRORS, DUPLICATES] {
        counter!(name).increment(0);
    }
}

/// Starts the canary of a ready node, if one is configured. It runs until the process exits.
pub(crate) fn start(config: &Config, node: NodeId) {
    if config.canary.interval.is_zero() {
        return;
    }
    describe_metrics();
    if let Err(error) = start_thread(config, node) {
        tracing::warn!(error = format!("{error:#}"), "cannot start the canary");
    }
}

fn start_thread(config: &Config, node: NodeId) -> anyhow::Result<()> {
    let canary =
        Canary { target: crate::own_node::target(config)?, node, interval: config.canary.interval };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new()
        .name("canary".to_owned())
        .spawn(move || runtime.block_on(canary.run()))
        .context("spawn the canary thread")?;
    Ok(())
}

struct Canary {
    target: Target,
    node: NodeId,
    interval: Duration,
}

impl Canary {
    async fn run(self) {
        loop {
            // A unique name distinguishes this run's events from those of other nodes and of
            // earlier runs on this node.
            let name = format!("{}/{}", self.node, uuid::Uuid::now_v7());
            let mut ledger = Ledger::default();
            let Err(error) = self.watch(&name, &mut ledger).await else { return };
            let unread_events = ledger.close();
            counter!(LOST, "reason" => "unread").increment(unread_events);
            tracing::warn!(error = format!("{error:#}"), "restarting the canary");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Publishes and reads until a non-retryable error occurs.
    async fn watch(&self, name: &str, ledger: &mut Ledger) -> anyhow::Result<()> {
        let client = self.target.builder("quipu-canary").connect().await?;
        let mut reader = open_reader(&client).await?;
        // Use the partitions that exist now, because the reader does not read those that are added
        // later.
        let partitions = u64::try_from(reader.ends().len())?.max(1);

        let producer = client.producer().delivery_timeout(UNREAD_MAX).build()?;
        let clock = Clock::system();
        let mut in_flight = FuturesUnordered::new();
        let mut ticks = tokio::time::interval(self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

        loop {
            tokio::select! {
                _ = ticks.tick(), if in_flight.len() < IN_FLIGHT_MAX => {
                    let now = clock.monotonic();
                    let unread_events = ledger.forget_unread(now);
                    counter!(LOST, "reason" => "unread").increment(unread_events);
                    let number = ledger.record_sent(now);
                    let event = event(name, number, partitions);
                    let publish = producer.publish(event);
                    in_flight.push(async move { (number, publish.await) });
                }
                Some((number, outcome)) = in_flight.next() => match outcome {
                    Ok(receipt) => {
                        counter!(PUBLISHED).increment(1);
                        let partition = receipt.partition;
                        let position = receipt.offset.map(|offset| Position { partition, offset });
                        let observation = ledger.record_ack(number, clock.monotonic(), position);
                        if let Some(observation) = observation {
                            record_metrics(observation);
                        }
                    }
                    Err(error) => {
                        counter!(ERRORS).increment(1);
                        ledger.abandon(number);
                        tracing::warn!(%error, "an event of the canary was not acknowledged");
                    }
                },
                read = reader.next() => {
                    let record = read.context("the reader has ended")??;
                    let position = Position { partition: record.partition, offset: record.offset };
                    let number = number_of(name, &record);
                    for observation in ledger.record_read(position, number, clock.monotonic()) {
                        record_metrics(observation);
                    }
                }
            }
        }
    }
}

fn event(name: &str, number: u64, partitions: u64) -> NewRecord {
    let partition = u32::try_from(number % partitions).unwrap_or_default();
    NewRecord::new(TOPIC, number.to_string()).key(name.to_owned()).partition(partition)
}

/// The number of an event, if it was published under this name.
fn number_of(name: &str, record: &Record) -> Option<u64> {
    if record.key.as_deref() != Some(name.as_bytes()) {
        return None;
    }
    let value = record.value.as_deref()?;
    std::str::from_utf8(value).ok()?.parse().ok()
}

/// Creates the topic if it does not exist, and opens a reader at its end.
async fn open_reader(client: &Client) -> anyhow::Result<Reader> {
    let topic = NewTopic::new(TOPIC)
        .partitions(PARTITIONS)
        .set("retention-time", RETENTION_TIME)
        .set("segment-time", SEGMENT_TIME);
    match client.admin().create_topic(topic).await {
        Ok(_) => tracing::info!(topic = TOPIC, "created the topic of the canary"),
        Err(error) if error.is_conflict() => {}
        Err(error) => return Err(error.into()),
    }
    Ok(client.reader(TOPIC).from(Start::Latest).open().await?)
}

fn record_metrics(observation: Observation) {
    match observation {
        Observation::Returned(latency) => histogram!(ROUNDTRIP).record(latency.as_secs_f64()),
        Observation::Duplicate => counter!(DUPLICATES).increment(1),
        Observation::Skipped(events) => {
            counter!(LOST, "reason" => "passed_over").increment(events);
            tracing::error!(events, "acknowledged events of the canary cannot be read");
        }
    }
}
