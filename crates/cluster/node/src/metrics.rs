//! Per-topic metrics. The number of distinct values of the `topic` label is limited.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics::{Counter, counter, gauge};
use parking_lot::{Mutex, RwLock};
use quipu_metadata::{Image, TopicRecord};
use quipu_types::TopicId;
use quipu_types::record::ValidatedBatch;

const RECORDS_IN: &str = "quipu_topic_records_in_total";
const BYTES_IN: &str = "quipu_topic_in_bytes_total";
const BYTES_OUT: &str = "quipu_topic_out_bytes_total";
const BYTES_SAVED: &str = "quipu_topic_compression_saved_bytes_total";
const DUPLICATES: &str = "quipu_topic_duplicate_batches_total";
const RECORDS_EXPIRED: &str = "quipu_topic_records_expired_total";
const RECORDS_DELETED: &str = "quipu_topic_records_deleted_total";
const BYTES_DELETED: &str = "quipu_topic_bytes_deleted_total";
const TOPIC_SIZE: &str = "quipu_topic_size_bytes";
const TOPIC_PARTITIONS: &str = "quipu_topic_partitions";
const TOPIC_RETENTION: &str = "quipu_topic_retention_seconds";
const TOPIC_OLDEST: &str = "quipu_topic_oldest_record_age_seconds";

/// Maximum number of topics with their own counters; the rest share [`OTHER`]. This keeps a scrape
/// small no matter how many topics users create.
const TOPICS_MAX: usize = 2_000;
/// In a cluster with more topics than this, a topic gets its counters only when it has traffic. Idle
/// topics therefore never take more than half of [`TOPICS_MAX`].
const IDLE_TOPICS_MAX: usize = 1_000;
/// The label of the topics beyond the limit. It is not a valid name for a user's topic.
pub const OTHER: &str = "__other";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    use metrics::{Unit, describe_counter, describe_gauge};
    describe_counter!(
        RECORDS_IN,
        Unit::Count,
        "Records acknowledged, excluding duplicates, by topic."
    );
    describe_counter!(
        BYTES_IN,
        Unit::Bytes,
        "Bytes of batches acknowledged, excluding duplicates, by topic."
    );
    describe_counter!(
        BYTES_SAVED,
        Unit::Bytes,
        "Bytes that compression at the leader saved in one copy of the acknowledged batches, by \
         topic."
    );
    describe_counter!(BYTES_OUT, Unit::Bytes, "Bytes of batches read, by topic.");
    describe_counter!(DUPLICATES, Unit::Count, "Batches recognised as duplicates, by topic.");
    describe_counter!(
        RECORDS_EXPIRED,
        Unit::Count,
        "Records that were already older than their topic's retention time when they arrived, by \
         topic. Retention deletes them soon."
    );
    describe_counter!(
        RECORDS_DELETED,
        Unit::Count,
        "Records deleted, by topic and reason: age, size, request, compaction."
    );
    describe_counter!(
        BYTES_DELETED,
        Unit::Bytes,
        "Bytes of deleted records, by topic and reason. Bytes deleted on request are not known \
         and not counted."
    );
    describe_gauge!(
        TOPIC_SIZE,
        Unit::Bytes,
        "Bytes of the partitions that this node leads, by topic. The sum over all nodes is the \
         size of one copy of the topic."
    );
    describe_gauge!(TOPIC_PARTITIONS, Unit::Count, "Partitions on all nodes, by topic.");
    describe_gauge!(
        TOPIC_RETENTION,
        Unit::Seconds,
        "Minimum time for which records are kept, by topic. +Inf if records are not deleted by \
         age."
    );
    describe_gauge!(
        TOPIC_OLDEST,
        Unit::Seconds,
        "Age of the oldest record of the partitions that this node leads, by topic. 0 if there is \
         no record. It is an estimate if the record is only in the archive."
    );
}

/// Per-topic metric handles, looked up once per topic.
#[derive(Debug, Default)]
pub struct NodeMetrics {
    topics: RwLock<HashMap<TopicId, TopicMetrics>>,
    others: OnceLock<TopicMetrics>,
    /// The topics whose size and retention are exported. A gauge cannot be removed, so it must be
    /// updated from then on.
    topics_with_gauges: Mutex<HashSet<TopicId>>,
    all: Arc<AllTopics>,
}

/// One topic's metric handles.
#[derive(Clone, Debug)]
pub struct TopicMetrics {
    inner: Arc<Instruments>,
}

#[derive(Debug)]
struct Instruments {
    topic: String,
    records_in: Counter,
    bytes_in: Counter,
    bytes_out: Counter,
    bytes_saved: Counter,
    duplicates: Counter,
    expired: Counter,
    /// When this topic last logged the warning that records were already expired on arrival. The
    /// value is the hour on the monotonic clock, counted from 1, or 0 if the warning was never
    /// logged.
    expired_warning_hour: AtomicU64,
    all: Arc<AllTopics>,
}

/// Byte totals of all topics since startup, for clients that do not use Prometheus.
#[derive(Debug, Default)]
struct AllTopics {
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
}

impl NodeMetrics {
    /// The metric handles of a topic.
    pub fn topic(&self, topic: &TopicRecord) -> TopicMetrics {
        self.register_counters(topic.id, topic.name.as_str())
    }

    fn register_counters(&self, id: TopicId, name: &str) -> TopicMetrics {
        let topics = self.topics.read();
        if let Some(metrics) = topics.get(&id) {
            return metrics.clone();
        }
        let is_below_limit = topics.len() < TOPICS_MAX;
        drop(topics);

        if !is_below_limit {
            return self
                .others
                .get_or_init(|| TopicMetrics::new(OTHER, Arc::clone(&self.all)))
                .clone();
        }

        let metrics = TopicMetrics::new(name, Arc::clone(&self.all));
        self.topics.write().insert(id, metrics.clone());
        metrics
    }

    /// Sets a topic's gauges. Its size and its retention time are not subject to the limit on
    /// topics: a sum over nodes needs every size that is not 0, and an alert compares the lag of a
    /// group with the retention time.
    pub fn show(&self, topic: &TopicRecord, values: &TopicGauges) {
        let name = topic.name.as_str();
        let gauges = self.register_gauges(topic.id, name, values);
        if gauges != Gauges::None {
            gauge!(TOPIC_SIZE, "topic" => name.to_owned()).set(values.bytes_led);
            gauge!(TOPIC_RETENTION, "topic" => name.to_owned()).set(values.retention_seconds);
        }
        if gauges == Gauges::All {
            gauge!(TOPIC_PARTITIONS, "topic" => name.to_owned()).set(values.partitions);
            gauge!(TOPIC_OLDEST, "topic" => name.to_owned()).set(values.oldest_age_seconds);
        }
    }

    /// Decides which gauges a topic gets, and records the decision for later scrapes.
    fn register_gauges(&self, id: TopicId, name: &str, values: &TopicGauges) -> Gauges {
        if values.topics_in_cluster <= IDLE_TOPICS_MAX {
            self.register_counters(id, name);
        }
        if self.topics.read().contains_key(&id) {
            return Gauges::All;
        }

        let mut topics_with_gauges = self.topics_with_gauges.lock();
        if values.bytes_led > 0.0 || values.has_group {
            topics_with_gauges.insert(id);
        }
        if topics_with_gauges.contains(&id) { Gauges::SizeAndRetention } else { Gauges::None }
    }

    /// Bytes that clients produced and fetched since startup.
    pub fn bytes(&self) -> (u64, u64) {
        (self.all.bytes_in.load(Ordering::Relaxed), self.all.bytes_out.load(Ordering::Relaxed))
    }

    /// Releases the instruments of deleted topics. The broker omits their series from the metrics
    /// page.
    pub fn retain(&self, image: &Image) {
        self.topics.write().retain(|topic, _| image.topic_by_id(topic).is_some());
        self.topics_with_gauges.lock().retain(|topic| image.topic_by_id(topic).is_some());
    }
}

/// The gauges that are exported for a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gauges {
    None,
    SizeAndRetention,
    All,
}

impl TopicMetrics {
    fn new(topic: &str, all: Arc<AllTopics>) -> Self {
        let topic = topic.to_owned();
        // Create the series now, so that their rate is 0 instead of missing.
        for reason in DeletionReason::ALL {
            count_deleted(&topic, reason, 0, 0);
        }
        Self {
            inner: Arc::new(Instruments {
                records_in: counter!(RECORDS_IN, "topic" => topic.clone()),
                bytes_in: counter!(BYTES_IN, "topic" => topic.clone()),
                bytes_out: counter!(BYTES_OUT, "topic" => topic.clone()),
                bytes_saved: counter!(BYTES_SAVED, "topic" => topic.clone()),
                duplicates: counter!(DUPLICATES, "topic" => topic.clone()),
                expired: counter!(RECORDS_EXPIRED, "topic" => topic.clone()),
                expired_warning_hour: AtomicU64::new(0),
                topic,
                all,
            }),
        }
    }

    /// Counts records that were already expired on arrival. `now` is monotonic. Returns whether to
    /// log a warning, which happens at most once an hour.
    pub fn count_expired(&self, records: u32, now: Duration) -> bool {
        self.inner.expired.increment(records.into());
        let hour = 1 + now.as_secs() / 3_600;
        let last_warning_hour = self.inner.expired_warning_hour.swap(hour, Ordering::Relaxed);
        last_warning_hour != hour
    }

    /// Starts tracking a batch that is being appended, and that arrived with `sent_bytes`.
    pub fn appending(self, batch: &ValidatedBatch, sent_bytes: usize) -> Appending {
        Appending {
            topic: self,
            records: u64::from(batch.record_count()),
            bytes: sent_bytes as u64,
            saved_bytes: sent_bytes.saturating_sub(batch.bytes().len()) as u64,
        }
    }

    /// Counts deleted records.
    pub fn count_deleted(&self, reason: DeletionReason, records: u64, bytes: u64) {
        if records == 0 {
            return;
        }
        count_deleted(&self.inner.topic, reason, records, bytes);
    }

    /// Counts fetched bytes.
    pub fn count_fetched(&self, bytes: usize) {
        self.inner.bytes_out.increment(bytes as u64);
        self.inner.all.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

fn count_deleted(topic: &str, reason: DeletionReason, records: u64, bytes: u64) {
    let labels = [("topic", topic.to_owned()), ("reason", reason.name().to_owned())];
    counter!(RECORDS_DELETED, &labels).increment(records);
    counter!(BYTES_DELETED, &labels).increment(bytes);
}

/// The reason why records were deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionReason {
    /// The records exceeded the retention time.
    Age,
    /// The partition exceeded the retention size.
    Size,
    /// A user requested the deletion.
    Request,
    /// A newer record has the same key, or a tombstone expired.
    Compaction,
}

impl DeletionReason {
    const ALL: [Self; 4] = [Self::Age, Self::Size, Self::Request, Self::Compaction];

    const fn name(self) -> &'static str {
        match self {
            Self::Age => "age",
            Self::Size => "size",
            Self::Request => "request",
            Self::Compaction => "compaction",
        }
    }
}

/// A batch that is being appended. It is counted when it is acknowledged.
#[derive(Debug)]
pub struct Appending {
    topic: TopicMetrics,
    records: u64,
    bytes: u64,
    saved_bytes: u64,
}

impl Appending {
    /// Counts the batch once it has been acknowledged.
    pub fn done(&self, is_duplicate: bool) {
        let instruments = &self.topic.inner;
        if is_duplicate {
            instruments.duplicates.increment(1);
        } else {
            instruments.records_in.increment(self.records);
            instruments.bytes_in.increment(self.bytes);
            instruments.bytes_saved.increment(self.saved_bytes);
            instruments.all.bytes_in.fetch_add(self.bytes, Ordering::Relaxed);
        }
    }
}

/// The values of a topic's size and retention gauges.
pub struct TopicGauges {
    /// Bytes of the partitions that this node leads.
    pub bytes_led: f64,
    /// Partitions on all nodes.
    pub partitions: f64,
    /// Infinite if records are not deleted by age.
    pub retention_seconds: f64,
    /// Age of the oldest record of the partitions that this node leads.
    pub oldest_age_seconds: f64,
    /// Whether this node exports the lag of a group in the topic.
    pub has_group: bool,
    /// The number of all topics.
    pub topics_in_cluster: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> TopicId {
        TopicId::from_bytes((number as u128).to_be_bytes())
    }

    fn idle(topics_in_cluster: usize) -> TopicGauges {
        TopicGauges {
            bytes_led: 0.0,
            partitions: 1.0,
            retention_seconds: 60.0,
            oldest_age_seconds: 0.0,
            has_group: false,
            topics_in_cluster,
        }
    }

    #[test]
    fn idle_topics_do_not_displace_topics_with_traffic() {
        let metrics = NodeMetrics::default();
        for number in 1..=2 * TOPICS_MAX {
            let expected = if number <= IDLE_TOPICS_MAX { Gauges::All } else { Gauges::None };
            assert_eq!(metrics.register_gauges(id(number), "idle", &idle(number)), expected);
        }
        assert_eq!(metrics.register_counters(id(0), "busy").inner.topic, "busy");
        assert_eq!(metrics.register_gauges(id(0), "busy", &idle(9_999)), Gauges::All);
    }

    #[test]
    fn size_and_retention_are_exported_beyond_the_limit_if_a_sum_or_an_alert_needs_them() {
        let metrics = NodeMetrics::default();
        (10..10 + TOPICS_MAX)
            .for_each(|number| drop(metrics.register_counters(id(number), "busy")));
        assert_eq!(metrics.register_counters(id(1), "late").inner.topic, OTHER);
        let stored = TopicGauges { bytes_led: 7.0, ..idle(9_999) };
        let read = TopicGauges { has_group: true, ..idle(9_999) };
        for (number, values) in [(1, stored), (2, read), (1, idle(9_999))] {
            assert_eq!(
                metrics.register_gauges(id(number), "late", &values),
                Gauges::SizeAndRetention
            );
        }
    }
}
