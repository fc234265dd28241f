//! A producer's state for one topic: its buffers, and the partition for the next record without a
//! key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use quipu_types::queue::TICKET_HEADER;
use quipu_types::record::RecordHeader;
use quipu_types::{ErrorCode, TopicId, limits};

use super::buffer::Buffer;
use crate::cluster_view::Topic;
use crate::metrics::Publishing;
use crate::partition_for_key;
use crate::record::NewRecord;
use crate::{Error, Result, backoff, clock};

const DAY_MS: i64 = 24 * 3_600_000;

/// State shared by the buffers of a topic. It survives changes to the topic's settings.
#[derive(Debug)]
pub(crate) struct TopicInfo {
    pub(crate) name: Arc<str>,
    pub(crate) id: TopicId,
    pub(crate) metrics: Publishing,
    partitions: AtomicU32,
    /// Records without a key go to this partition until its batch is closed.
    sticky_partition: AtomicU32,
    /// See [`Self::claim_expiry_warning`].
    has_warned_of_expiry: AtomicBool,
}

/// One topic of one producer.
#[derive(Debug)]
pub(crate) struct TopicState {
    metadata: Arc<Topic>,
    info: Arc<TopicInfo>,
    buffers: Vec<Arc<Buffer>>,
}

impl TopicState {
    pub(crate) fn new(metadata: Arc<Topic>, service: &str) -> Self {
        let partitions = metadata.partitions();
        let info = Arc::new(TopicInfo {
            name: metadata.name.clone(),
            id: metadata.id,
            metrics: Publishing::new(service, &metadata.name),
            partitions: AtomicU32::new(partitions),
            sticky_partition: AtomicU32::new(random_below(partitions.max(1))),
            has_warned_of_expiry: AtomicBool::new(false),
        });
        let buffers = (0..partitions).map(|index| Arc::new(Buffer::new(info.clone(), index)));
        Self { metadata, buffers: buffers.collect(), info }
    }

    /// Returns the state for the same topic with changed settings or more partitions. Buffered
    /// records stay where they are. A partition always keeps the same buffer, because the sender
    /// drains that buffer in order. Stale metadata with fewer partitions therefore removes no
    /// buffers.
    pub(crate) fn with_metadata(&self, metadata: Arc<Topic>) -> Self {
        let mut buffers = self.buffers.clone();
        let new_indexes = self.partitions()..metadata.partitions();
        buffers.extend(new_indexes.map(|index| Arc::new(Buffer::new(self.info.clone(), index))));
        let renewed = Self { metadata, info: self.info.clone(), buffers };
        renewed.info.partitions.store(renewed.partitions(), Ordering::Relaxed);
        renewed
    }

    pub(crate) fn metadata(&self) -> &Arc<Topic> {
        &self.metadata
    }

    pub(crate) fn metrics(&self) -> &Publishing {
        &self.info.metrics
    }

    pub(crate) fn partitions(&self) -> u32 {
        u32::try_from(self.buffers.len()).expect("bounded by TOPIC_PARTITIONS_MAX")
    }

    /// Maximum size of a batch for this topic.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        self.metadata.batch_bytes_max
    }

    /// Checks that the topic accepts the record.
    pub(crate) fn check(&self, record: &NewRecord) -> Result<()> {
        let name = &self.info.name;
        if self.metadata.requires_keys && record.key.is_none() {
            let text = format!("topic {name:?} is compacted: its records need a key");
            return Err(Error::local(ErrorCode::KeyRequired, text));
        }

        let Some(timestamp) = record.timestamp else { return Ok(()) };
        if self.metadata.accepts_future_timestamps {
            return Ok(());
        }

        // Allow an extra day, because the leader's clock is authoritative and the local clock may
        // be behind it.
        let latest_ms = clock::wall().get().saturating_add(DAY_MS + limits::TIMESTAMP_AHEAD_MS_MAX);
        if timestamp.get() > latest_ms {
            let text = format!(
                "timestamp {timestamp} is more than a day in the future: topic {name:?} accepts \
                 milliseconds since 1970, at most one hour in the future"
            );
            return Err(Error::local(ErrorCode::InvalidTimestamp, text));
        }
        Ok(())
    }

    /// The buffer for a record. The partition is the record's explicit partition if it has one,
    /// otherwise the partition of its key, otherwise that of its ticket, otherwise
    /// the sticky partition.
    pub(crate) fn buffer_for(&self, record: &NewRecord) -> Result<&Arc<Buffer>> {
        let partitions = self.partitions();
        let header = record.headers.iter().find(|header| header.key() == TICKET_HEADER);
        let ticket = header.and_then(RecordHeader::value);
        // Added partitions must not lead a record away from its cancellation. See `Ticket::spread`.
        let choices = if ticket.is_some() { self.metadata.partitions_first } else { partitions };
        let partition = match (record.partition, record.key.as_ref().or(ticket)) {
            (Some(partition), _) => partition,
            (None, Some(key)) if choices > 0 => partition_for_key(key, choices),
            (None, _) => self.info.sticky_partition.load(Ordering::Relaxed),
        };

        let index = usize::try_from(partition).expect("u32 fits in usize");
        self.buffers.get(index).ok_or_else(|| {
            let name = &self.info.name;
            let text = format!(
                "topic {name:?} has {partitions} partition(s); partition {partition} does not \
                 exist"
            );
            Error::local(ErrorCode::UnknownPartition, text)
        })
    }
}

impl TopicInfo {
    /// Returns true only at the first call, whose caller warns that events older than the topic's
    /// retention were stored.
    pub(crate) fn claim_expiry_warning(&self) -> bool {
        !self.has_warned_of_expiry.swap(true, Ordering::Relaxed)
    }

    /// Called when the batch of `partition` is closed. Records without a key then move to another
    /// partition.
    pub(crate) fn on_batch_closed(&self, partition: u32) {
        let partitions = self.partitions.load(Ordering::Relaxed);
        if partitions < 2 {
            return;
        }

        // Choose uniformly among the other partitions.
        let step = 1 + random_below(partitions - 1);
        let next = (u64::from(partition) + u64::from(step)) % u64::from(partitions);
        let next = u32::try_from(next).expect("below the number of partitions");
        // The exchange fails if `partition` was not the sticky partition.
        let _ = self.sticky_partition.compare_exchange(
            partition,
            next,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }
}

fn random_below(bound: u32) -> u32 {
    u32::try_from(backoff::random() % u64::from(bound))
        .expect("the remainder is less than a u32 bound")
}

#[cfg(test)]
mod tests {
    use quipu_types::TimestampMs;

    use super::*;

    fn state(partitions: usize) -> TopicState {
        let topic = Topic {
            name: "fees".into(),
            id: TopicId::from_bytes([1; 16]),
            leaders: vec![None; partitions],
            partitions_first: u32::try_from(partitions).unwrap(),
            batch_bytes_max: 1 << 20,
            requires_keys: false,
            requires_schemas: false,
            is_store: false,
            accepts_future_timestamps: false,
            unknown_reports: 0,
        };
        TopicState::new(Arc::new(topic), "test")
    }

    fn chosen(state: &TopicState, record: &NewRecord) -> u32 {
        state.buffer_for(record).expect("the partition exists").partition
    }

    #[test]
    fn records_without_a_key_stay_until_their_batch_is_closed() {
        let state = state(4);
        let record = NewRecord::new("fees", "x");
        let first = chosen(&state, &record);
        assert_eq!(chosen(&state, &record), first);
        state.info.on_batch_closed((first + 1) % 4);
        assert_eq!(chosen(&state, &record), first, "another batch was closed");
        state.info.on_batch_closed(first);
        assert_ne!(chosen(&state, &record), first);
    }

    #[test]
    fn keys_and_named_partitions_are_respected() {
        let state = state(4);
        let keyed = NewRecord::new("fees", "x").key("T-1");
        assert_eq!(chosen(&state, &keyed), partition_for_key(b"T-1", 4));
        assert_eq!(chosen(&state, &keyed.partition(3)), 3);
        let refused = state.buffer_for(&NewRecord::new("fees", "x").partition(4)).unwrap_err();
        assert_eq!(refused.code(), Some(ErrorCode::UnknownPartition));
    }

    #[test]
    fn a_delayed_record_is_placed_as_its_ticket_says() {
        let state = state(97);
        let fee = || NewRecord::new("fees", "x");
        for record in [fee(), fee().key("T-1"), fee().key("T-1").partition(3)] {
            let ticket = crate::queue::Ticket::new(&record, clock::wall());
            assert_eq!(chosen(&state, &ticket.attach(record).unwrap()), ticket.partition(97));
        }
    }

    #[test]
    fn what_the_leader_would_refuse_does_not_get_into_a_batch() {
        let state = state(1);
        let with = |requires_keys, accepts_future_timestamps| {
            let metadata = Topic::clone(&state.metadata);
            state.with_metadata(Arc::new(Topic {
                requires_keys,
                accepts_future_timestamps,
                ..metadata
            }))
        };
        let code = |state: &TopicState, record: &NewRecord| {
            state.check(record).err().and_then(|error| error.code())
        };
        let plain = NewRecord::new("fees", "x");
        assert_eq!(code(&with(false, false), &plain), None);
        assert_eq!(code(&with(true, false), &plain), Some(ErrorCode::KeyRequired));
        assert_eq!(code(&with(true, false), &plain.clone().key("T-1")), None);
        let now = clock::wall().get();
        let in_microseconds = plain.clone().timestamp(TimestampMs::new(now * 1_000));
        assert_eq!(code(&with(false, false), &in_microseconds), Some(ErrorCode::InvalidTimestamp));
        assert_eq!(code(&with(false, true), &in_microseconds), None);
        assert_eq!(code(&with(false, false), &plain.timestamp(TimestampMs::new(now))), None);
    }

    #[test]
    fn adding_partitions_keeps_the_existing_buffers() {
        let state = state(1);
        let record = NewRecord::new("fees", "x").partition(0);
        let before = state.buffer_for(&record).unwrap().clone();
        let metadata = Topic { leaders: vec![None; 3], ..Topic::clone(&state.metadata) };
        let renewed = state.with_metadata(Arc::new(metadata));
        assert!(Arc::ptr_eq(&before, renewed.buffer_for(&record).unwrap()));
        assert_eq!(chosen(&renewed, &record.partition(2)), 2);
    }

    #[test]
    fn keys_use_the_new_partition_count_and_stale_metadata_removes_no_buffer() {
        let state = state(2);
        let metadata =
            |count| Topic { leaders: vec![None; count], ..Topic::clone(&state.metadata) };
        let grown = state.with_metadata(Arc::new(metadata(9)));
        let record = NewRecord::new("fees", "x").partition(7);
        let buffer = grown.buffer_for(&record).unwrap().clone();
        let older = grown.with_metadata(Arc::new(metadata(2)));
        assert!(Arc::ptr_eq(&buffer, older.buffer_for(&record).unwrap()));
        let keyed = NewRecord::new("fees", "x").key("T-1");
        for state in [&grown, &older] {
            assert_eq!(chosen(state, &keyed), partition_for_key(b"T-1", 9));
        }
    }
}
