//! A bus on a broker in memory, and the means to wait for events in a test.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::{Client, Record, Start};
use quipu_test_broker::MemoryBroker;
use quipu_worker::DeadLetters;

use crate::bus::Bus;
use crate::envelope::AnyEvent;
use crate::event::Event;
use crate::stream::EventStream;

/// How long [`Bus::next`] waits for an event.
const NEXT_EVENT_TIMEOUT: Duration = Duration::from_secs(60);
/// How many records per partition, and how many dead letters per topic, a report lists.
const LISTED_MAX: usize = 5;

/// The stream of each type that [`Bus::next`] was called for.
#[derive(Debug, Default)]
pub(crate) struct Streams(Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>);

impl Streams {
    fn of<E: Event>(&self, bus: &Bus) -> Arc<tokio::sync::Mutex<EventStream<E>>> {
        let mut streams = self.0.lock();
        let stream = streams.entry(TypeId::of::<E>()).or_insert_with(|| {
            // Give the stream a bus of its own. `bus` owns the stream, so a clone of `bus` in the
            // stream would be a reference cycle.
            let stream_bus = Bus::new(bus.client().clone()).topic_prefix(&bus.prefix);
            let stream = stream_bus.stream::<E>(Start::Earliest);
            Arc::new(tokio::sync::Mutex::new(stream))
        });
        Arc::clone(stream).downcast().expect("the key is the type of the stream's events")
    }
}

impl Bus {
    /// Creates a bus on a new, empty [`MemoryBroker`], for tests. It works with
    /// `#[tokio::test(start_paused = true)]`, where pauses and retries take no time.
    ///
    /// For several services with their own names, create the broker yourself and pass
    /// [`MemoryBroker::client`] to [`Self::new`] for each of them.
    #[must_use]
    pub fn memory(service: &str) -> Self {
        Self::new(MemoryBroker::new().client(service))
    }

    /// Waits for the next event of type `E`, for tests. The first call returns the earliest event,
    /// even if it was published before the call. The clones of a bus share one position per type.
    /// The order is that of [`Self::stream`], and no group is affected.
    ///
    /// Cancel-safe: dropping the future loses no event.
    ///
    /// # Panics
    /// If the event cannot be read, or if there is none within 60 s. The message then lists the
    /// failed services of this bus, the last events of each topic, the open dead letters with their
    /// errors, the queues and the groups.
    pub async fn next<E: Event>(&self) -> E {
        let stream = self.streams.of::<E>(self);
        let next = async { stream.lock().await.next().await };
        let name = E::NAME;
        let topic = self.prefixed(E::TOPIC);
        if let Ok(Some(result)) = tokio::time::timeout(NEXT_EVENT_TIMEOUT, next).await {
            return result.unwrap_or_else(|error| panic!("cannot read the next {name}: {error}"));
        }

        let report = Box::pin(report(self.client()))
            .await
            .unwrap_or_else(|error| format!("the broker cannot be read: {error}"));
        let failures = self.members.failures();
        panic!(
            "no further {name} arrived in {topic} within {NEXT_EVENT_TIMEOUT:?}\n{failures}{report}"
        )
    }
}

/// Describes what the broker holds, one fact per line.
async fn report(client: &Client) -> quipu_client::Result<String> {
    let mut lines = describe_topics(client).await?;
    lines.extend(describe_readers(client).await?);
    Ok(lines.join("\n"))
}

/// Describes each topic with its last events, or with its first open dead letters.
async fn describe_topics(client: &Client) -> quipu_client::Result<Vec<String>> {
    let admin = client.admin();
    let dead_letters = DeadLetters::new(client);
    let letter_topics = dead_letters.topics().await?;

    let mut lines = Vec::new();
    for topic in admin.list_topics().await? {
        let name = &topic.name;
        if let Some(letter_topic) = letter_topics.iter().find(|it| it.topic == *name) {
            lines.push(format!("topic {name}: {} open dead letter(s)", letter_topic.open));
            let mut open = dead_letters.open(name).await?;
            for _ in 0..LISTED_MAX {
                let Some(letter) = open.next().await.transpose()? else { break };
                let error = letter.error.unwrap_or_default();
                lines.push(format!("  {}: {error}", describe(&letter.record)));
            }
            continue;
        }

        let count: u64 = topic.partitions.iter().filter_map(|it| it.high_watermark).sum();
        lines.push(format!("topic {name}: {count} event(s)"));
        let mut last = client.replay(name).from(Start::Last(LISTED_MAX as u64)).open().await?;
        while let Some(record) = last.next().await {
            lines.push(format!("  {}", describe(&record?)));
        }
    }
    Ok(lines)
}

/// Describes each queue and group.
async fn describe_readers(client: &Client) -> quipu_client::Result<Vec<String>> {
    let admin = client.admin();
    let mut groups = admin.list_groups().await?;
    groups.retain(|it| it.group != quipu_types::dead_letters::GROUP);
    let queues = client.queues().describe(None, None).await?;

    let mut lines = Vec::new();
    for description in &queues {
        let name = &description.queue.name;
        let topic = &description.queue.topic;
        let open = description.unsettled();
        let delayed = description.sum(|it| it.delayed);
        lines
            .push(format!("queue {name} of {topic}: {open} unsettled event(s), {delayed} delayed"));
    }
    if groups.is_empty() && queues.is_empty() {
        lines.push("there is no group: no service has started".to_owned());
    }

    for group in groups {
        let partitions = admin.describe_group(&group.group).await?.partitions;
        let lag: u64 = partitions.iter().filter_map(|it| it.lag).sum();
        let name = group.group;
        let members = group.members;
        lines.push(format!("group {name}: {members} member(s), {lag} unprocessed event(s)"));
    }
    Ok(lines)
}

fn describe(record: &Record) -> String {
    let event_type = match AnyEvent::read(record, None) {
        Ok(event) => event.meta().event_type.clone(),
        Err(error) => format!("({error})"),
    };
    format!("{}@{} {event_type}", record.partition, record.offset)
}

#[cfg(test)]
mod tests {
    use std::panic::AssertUnwindSafe;

    use futures::FutureExt;
    use quipu_worker::{Nack, Worker};
    use serde::{Deserialize, Serialize};
    use tokio::time::Instant;

    use super::*;

    #[derive(Debug, PartialEq, crate::Event, Serialize, Deserialize)]
    #[event(topic = "cases")]
    struct Filed {
        number: u32,
    }

    #[derive(Debug, PartialEq, crate::Event, Serialize, Deserialize)]
    #[event(topic = "cases")]
    struct Closed {
        number: u32,
    }

    #[tokio::test(start_paused = true)]
    async fn each_type_has_one_position_that_clones_share() {
        let bus = Bus::memory("court");
        assert!(tokio::time::timeout(Duration::from_secs(1), bus.next::<Filed>()).await.is_err());
        for number in [1, 2] {
            bus.publish(Filed { number }).await.unwrap();
            bus.publish(Closed { number }).await.unwrap();
        }
        let clone = bus.clone();
        assert_eq!(bus.next::<Filed>().await, Filed { number: 1 });
        assert_eq!(clone.next::<Filed>().await, Filed { number: 2 });
        assert_eq!(clone.next::<Closed>().await, Closed { number: 1 });
    }

    #[tokio::test(start_paused = true)]
    async fn a_missing_event_is_reported_after_a_minute_with_what_happened_instead() {
        let bus = Bus::memory("court");
        bus.publish(Filed { number: 1 }).await.unwrap();
        let worker = Worker::new(bus.client().subscribe(["cases"]).group("clerks"));
        let handler = |_| async { Err(Nack::dead_letter("the court is closed")) };
        let begun = Instant::now();
        let waited = tokio::select! {
            ended = Box::pin(worker.run_until(handler, std::future::pending::<()>())) => {
                panic!("the worker ended: {ended:?}")
            }
            waited = AssertUnwindSafe(bus.next::<Closed>()).catch_unwind() => waited,
        };
        assert_eq!(begun.elapsed().as_secs(), 60);
        assert_eq!(
            *waited.unwrap_err().downcast::<String>().unwrap(),
            "no further Closed arrived in cases within 60s\n\
             topic cases: 1 event(s)\n  0@0 Filed\n\
             topic cases.dlq: 1 open dead letter(s)\n  0@0 Filed: the court is closed\n\
             group clerks: 1 member(s), 0 unprocessed event(s)"
        );
    }
}
