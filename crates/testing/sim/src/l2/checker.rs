//! The checker's global view of batches, logs and groups.

mod delays;
mod groups;
mod members;
mod queues;
mod streams;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use quipu_client::Record;
use quipu_types::PartitionId;
use quipu_types::record::{Codec, ValidatedBatch};

use self::groups::GroupState;
pub(super) use self::groups::{CommitResponse, Stored};
use crate::l1::census::Event;
use crate::l1::run_context::RunContext;

/// Tolerance of the retention check, for wall clock skew and for the delay between a decision and
/// its effect. Unit: milliseconds.
const TOLERANCE_MS: i64 = 1_000;

/// The checker's state for one run.
pub(super) struct Checker {
    context: RunContext,
    partitions: BTreeMap<PartitionId, PartitionState>,
    sends: BTreeMap<u64, Send>,
    producer_ids: i64,
    groups: BTreeMap<String, GroupState>,
    commits: BTreeMap<u64, groups::Commit>,
    members: BTreeMap<String, members::MemberState>,
    queues: BTreeMap<queues::QueueKey, queues::QueueState>,
    streams: BTreeMap<String, streams::History>,
}

/// A record that a producer has enqueued. Its value is its number, and numbers increase in the
/// order of sending.
#[derive(Clone, Debug)]
struct Send {
    partition: PartitionId,
    producer: u64,
    /// The end offset of everything that was acknowledged before this record was sent.
    after: u64,
    found: Option<u64>,
    is_refused: bool,
}

#[derive(Debug, Default)]
struct PartitionState {
    /// The value of each record that was ever stored, by offset. The other offsets below `end` are
    /// the markers of queues.
    log: BTreeMap<u64, u64>,
    end: u64,
    delays: delays::Delays,
    /// The key of each record that has one and is not delayed, by offset.
    keys: BTreeMap<u64, Vec<u8>>,
    batches: VecDeque<Kept>,
    log_start: u64,
    acked_end: u64,
    /// The offset below which deletion was requested.
    asked_below: u64,
    age_ms: Option<u64>,
    bytes: Option<u64>,
    /// The number of the last stored record of each producer.
    last_of: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy, Debug)]
struct Kept {
    end: u64,
    max_timestamp: i64,
}

impl Checker {
    pub(super) fn new(context: RunContext) -> Self {
        Self {
            context,
            partitions: BTreeMap::new(),
            sends: BTreeMap::new(),
            producer_ids: 0,
            groups: BTreeMap::new(),
            commits: BTreeMap::new(),
            members: BTreeMap::new(),
            queues: BTreeMap::new(),
            streams: BTreeMap::new(),
        }
    }

    /// Registers a partition with its topic's retention limits.
    pub(super) fn open(&mut self, id: PartitionId, age_ms: Option<u64>, bytes: Option<u64>) {
        self.partitions.insert(id, PartitionState { age_ms, bytes, ..PartitionState::default() });
    }

    fn partition(&mut self, id: PartitionId) -> &mut PartitionState {
        self.partitions.get_mut(&id).expect("the set of partitions is fixed")
    }

    /// Allocates a new producer id.
    pub(super) fn next_producer_id(&mut self) -> i64 {
        self.producer_ids += 1;
        self.producer_ids
    }

    /// Registers a record that a producer is about to enqueue, and returns the record's number.
    pub(super) fn send(&mut self, partition: PartitionId, producer: u64) -> u64 {
        let number = u64::try_from(self.sends.len()).expect("the value is small") + 1;
        let after = self.partition(partition).acked_end;
        let send = Send { partition, producer, after, found: None, is_refused: false };
        self.sends.insert(number, send);
        number
    }

    /// Notes that a record was acknowledged, and checks that it is stored at the acknowledged
    /// offset.
    pub(super) fn acknowledged(&mut self, number: u64, offset: Option<u64>) -> Result<(), String> {
        let send = self.sends.get(&number).expect("the record was sent").clone();
        let Some(found) = send.found else {
            return Err(format!(
                "record {number} was acknowledged but is not in the log: {send:?}"
            ));
        };
        if offset.is_some_and(|offset| offset != found) {
            return Err(format!(
                "record {number} is at offset {found}, but was acknowledged at {offset:?}"
            ));
        }
        let book = self.partition(send.partition);
        book.acked_end = book.acked_end.max(found + 1);
        Ok(())
    }

    /// Notes that a record was rejected without effect, and checks that it is not stored.
    pub(super) fn refused(&mut self, number: u64) -> Result<(), String> {
        let send = self.sends.get_mut(&number).expect("the record was sent");
        send.is_refused = true;
        match send.found {
            None => Ok(()),
            Some(found) => Err(format!(
                "record {number} was rejected but is stored at offset {found}: {send:?}"
            )),
        }
    }

    /// Notes that a batch was appended to the log for the first time, and checks its records.
    pub(super) fn appended(
        &mut self,
        partition: PartitionId,
        base: u64,
        batch: &ValidatedBatch,
    ) -> Result<(), String> {
        let end = self.end(partition);
        if base != end {
            return Err(format!(
                "partition {partition} appends at offset {base}, but its end offset is {end}"
            ));
        }
        let header = batch.header();
        if header.base_sequence.get() == 0 {
            let (id, epoch) = (header.producer_id, header.producer_epoch.get());
            self.note(
                Event::Identified,
                format_args!(
                    "producer {id}/{epoch} starts a new sequence at offset {base} of {partition}"
                ),
            );
        }
        if batch.codec() != Codec::None {
            self.note(
                Event::Compressed,
                format_args!("offset {base} of {partition} is compressed"),
            );
        }
        assert!(!header.has_gaps(), "a record's position gives its offset only without gaps");
        let records = quipu_compression::records(batch, usize::MAX);
        for (offset, record) in (base..).zip(records.map_err(|error| error.to_string())?) {
            let (_, record) = record.map_err(|error| error.to_string())?;
            self.stored(partition, offset, number(record.value.as_deref())?)?;
            self.partition(partition).delays.stored(offset, &record);
            if let (Some(key), None) = (&record.key, quipu_delivery::due(&record)) {
                self.partition(partition).keys.insert(offset, key.to_vec());
            }
        }
        let kept = Kept { end: self.end(partition), max_timestamp: header.max_timestamp.get() };
        self.partition(partition).batches.push_back(kept);
        Ok(())
    }

    /// Notes that a queue command appended a marker. Retention may delete it at any age.
    pub(super) fn marked(&mut self, partition: PartitionId) {
        let book = self.partition(partition);
        book.end += 1;
        book.batches.push_back(Kept { end: book.end, max_timestamp: 0 });
    }

    /// Notes that a record is in the log. Checks that it is there only once, that it is in its
    /// producer's order, and that it was not rejected earlier.
    fn stored(&mut self, partition: PartitionId, offset: u64, number: u64) -> Result<(), String> {
        let wrong = |why: String| {
            Err(format!("record {number} is at offset {offset} of {partition}, {why}"))
        };
        let Some(send) = self.sends.get_mut(&number).filter(|send| send.partition == partition)
        else {
            return wrong("but no producer sent it to that partition".to_owned());
        };
        if let Some(before) = send.found.replace(offset) {
            return wrong(format!("and also at offset {before}"));
        }
        if send.is_refused {
            return wrong("but it was rejected".to_owned());
        }
        if offset < send.after {
            return wrong(format!(
                "but the offsets below {} were acknowledged before it was sent",
                send.after
            ));
        }
        let producer = send.producer;
        let book = self.partition(partition);
        book.log.insert(offset, number);
        book.end = offset + 1;
        match book.last_of.insert(producer, number) {
            Some(last) if last > number => {
                wrong(format!("after the later record {last} of producer {producer}"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Records a request to delete everything below an offset.
    pub(super) fn ask_to_delete(&mut self, partition: PartitionId, below: u64) {
        let book = self.partition(partition);
        book.asked_below = book.asked_below.max(below);
    }

    /// Notes that the log start moved to `to` and that `kept` bytes are left. Checks that the
    /// deleted records were eligible for deletion.
    pub(super) fn trimmed(
        &mut self,
        partition: PartitionId,
        to: u64,
        kept: u64,
    ) -> Result<(), String> {
        let now = self.context.wall_ms();
        let book = self.partition(partition);
        let from = std::mem::replace(&mut book.log_start, to);
        if to < from {
            return Err(format!(
                "the log start of partition {partition} moves back from {from} to {to}"
            ));
        }
        let is_small = book.bytes.is_some_and(|limit| kept >= limit);
        let (mut is_by_policy, mut reached) = (false, from);
        while let Some(batch) = book.batches.front().copied() {
            if batch.end > to {
                break;
            }
            book.batches.pop_front();
            reached = batch.end;
            if batch.end <= book.asked_below {
                continue;
            }
            is_by_policy = true;
            let age = now - batch.max_timestamp + TOLERANCE_MS;
            let is_old = book.age_ms.is_some_and(|limit| u64::try_from(age).unwrap_or(0) >= limit);
            if !is_old && !is_small {
                return Err(format!(
                    "partition {partition} deleted all records below {to} too early: the batch \
                     that ends at {} is {} ms old, {kept} bytes are left, and the limits are {:?} \
                     ms and {:?} bytes",
                    batch.end,
                    now - batch.max_timestamp,
                    book.age_ms,
                    book.bytes
                ));
            }
        }
        if to > book.asked_below && reached != to {
            return Err(format!(
                "the log start of partition {partition} is inside a batch, at {to}"
            ));
        }
        if to > from {
            let event = if is_by_policy { Event::Retired } else { Event::Deleted };
            self.context
                .count(event, format_args!("the log start of partition {partition} moves to {to}"));
        }
        Ok(())
    }

    /// The log start of a partition.
    pub(super) fn log_start(&self, partition: PartitionId) -> u64 {
        self.partitions.get(&partition).map_or(0, |book| book.log_start)
    }

    /// The end offset of a partition.
    pub(super) fn end(&self, partition: PartitionId) -> u64 {
        self.partitions.get(&partition).map_or(0, |book| book.end)
    }

    /// The offset of the first retained record from `from` on, or else the end offset.
    pub(super) fn next_record(&self, partition: PartitionId, from: u64) -> u64 {
        let book = &self.partitions[&partition];
        book.log.range(from.max(book.log_start)..).next().map_or(book.end, |(offset, _)| *offset)
    }

    /// The end offset of the acknowledged records of a partition.
    pub(super) fn acked_end(&self, partition: PartitionId) -> u64 {
        self.partitions.get(&partition).map_or(0, |book| book.acked_end)
    }

    /// Checks a record that was read. Its offset must be in the range `expected`; a higher offset
    /// is allowed only after deleted records and markers. Its value must match the log.
    pub(super) fn read(
        &self,
        partition: PartitionId,
        expected: RangeInclusive<u64>,
        record: &Record,
    ) -> Result<(), String> {
        let (book, offset) = (&self.partitions[&partition], record.offset);
        if !(*expected.start()..=self.next_record(partition, *expected.end())).contains(&offset) {
            return Err(format!(
                "a read of {partition} returns offset {offset}, expected {expected:?}"
            ));
        }
        let (value, stored) = (number(record.value.as_deref())?, book.log.get(&offset));
        if stored != Some(&value) {
            return Err(format!(
                "a read of {partition} returns {value} at offset {offset}, but the log has \
                 {stored:?}"
            ));
        }
        Ok(())
    }

    fn note(&self, event: Event, what: std::fmt::Arguments<'_>) {
        self.context.count(event, what);
    }
}

/// The number in a record's value.
fn number(value: Option<&[u8]>) -> Result<u64, String> {
    let value = value.unwrap_or_default();
    let number = value.try_into().map(u64::from_be_bytes);
    number.map_err(|_| format!("a record's value has {} bytes, expected 8", value.len()))
}
