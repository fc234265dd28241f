//! One partition: its batches, and the sequences of its idempotent producers.

mod jobs;

use std::collections::{BTreeMap, VecDeque};

use quipu_delivery::{Command, MemoryIndex, Queues, Renewal, Reply, Waiting};
use quipu_types::record::{BatchHeader, Record, ValidatedBatch};
use quipu_types::stream::{Hold, Labelled};
use quipu_types::{
    ErrorCode, LeaderEpoch, Offset, OffsetGaps, ProducerId, QueueId, Sequence, TimestampMs, limits,
};

pub(crate) use self::jobs::subject;
use crate::refusal::{Refusal, Result};

#[derive(Debug, Default)]
pub(crate) struct Partition {
    /// The retained batches, in offset order. The first may start below the log start.
    batches: Vec<ValidatedBatch>,
    log_start: u64,
    high_watermark: u64,
    /// The headers of each producer's most recent batches, all of one producer epoch.
    producers: BTreeMap<ProducerId, VecDeque<BatchHeader>>,
    pub(crate) queues: Queues,
    /// It catches up with the log before each job, and is never pruned.
    index: MemoryIndex,
    /// The result of the last census.
    waiting: BTreeMap<QueueId, Waiting>,
    /// The records of each stream of a store, including those below the log start.
    pub(crate) streams: BTreeMap<String, Vec<(Offset, Record)>>,
}

/// The header with which a batch is stored.
pub(crate) struct Appended {
    pub(crate) header: BatchHeader,
    pub(crate) is_duplicate: bool,
}

impl Partition {
    pub(crate) const fn log_start(&self) -> u64 {
        self.log_start
    }

    pub(crate) const fn high_watermark(&self) -> u64 {
        self.high_watermark
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.batches.iter().map(|batch| batch.bytes().len() as u64).sum()
    }

    /// Appends a batch, unless its producer has sent it before.
    pub(crate) fn append(&mut self, batch: &ValidatedBatch) -> Result<Appended> {
        if let Some(header) = self.check_sequence(batch.header())? {
            let stored = self
                .batches
                .get(self.batches_below(header.base_offset.get()))
                .filter(|it| it.header().base_offset == header.base_offset);
            if stored.is_some_and(|stored| !quipu_compression::is_retry_of(batch, stored)) {
                let sequence = header.base_sequence;
                let message = format!("sequence {sequence} is already stored with other records");
                let refusal = Refusal::new(ErrorCode::OutOfOrderSequence, message);
                return Err(refusal.field("found", sequence).field("offset", header.base_offset));
            }
            return Ok(Appended { header, is_duplicate: true });
        }

        let header = self.store(batch);
        if header.is_idempotent() {
            let recent_headers = self.producers.entry(header.producer_id).or_default();
            recent_headers.retain(|earlier| earlier.producer_epoch == header.producer_epoch);
            if recent_headers.len() == limits::PRODUCER_BATCHES_KEPT {
                recent_headers.pop_front();
            }
            recent_headers.push_back(header);
        }
        Ok(Appended { header, is_duplicate: false })
    }

    /// Stores a batch at the high watermark, and returns its header there.
    fn store(&mut self, batch: &ValidatedBatch) -> BatchHeader {
        let prefix = batch.stamped_prefix(Offset::new(self.high_watermark), LeaderEpoch::new(1));
        let bytes = [&prefix[..], &batch.bytes()[prefix.len()..]].concat();
        let stored = ValidatedBatch::parse(bytes.into()).expect("the checksum omits the prefix");
        let header = *stored.header();

        self.high_watermark = header.end_offset().get();
        self.batches.push(stored);
        header
    }

    /// Applies the rules of `quipu-partition`. Returns the header of the stored batch if `new` is a
    /// duplicate.
    fn check_sequence(&self, new: &BatchHeader) -> Result<Option<BatchHeader>> {
        let sequence = new.base_sequence;
        let first_sequence = Sequence::new(0);
        let recent_headers = self.producers.get(&new.producer_id);
        let Some(last) = recent_headers.and_then(VecDeque::back) else {
            if new.is_idempotent() && sequence != first_sequence {
                let message =
                    format!("the producer is unknown, and its sequence is {sequence}, not 0");
                return Err(Refusal::new(ErrorCode::UnknownProducer, message));
            }
            return Ok(None);
        };

        let current_epoch = last.producer_epoch;
        if new.producer_epoch < current_epoch {
            let message = format!("producer is fenced: its current epoch is {current_epoch}");
            return Err(
                Refusal::new(ErrorCode::ProducerFenced, message).field("current", current_epoch)
            );
        }

        let end_sequence =
            |header: &BatchHeader| header.base_sequence.advance(header.record_count.unsigned_abs());
        let has_same_sequences = |header: &&BatchHeader| {
            header.base_sequence == sequence && end_sequence(header) == end_sequence(new)
        };
        let expected = if new.producer_epoch == current_epoch {
            if let Some(stored) = recent_headers.into_iter().flatten().find(has_same_sequences) {
                return Ok(Some(*stored));
            }
            end_sequence(last)
        } else {
            first_sequence
        };

        if sequence == expected {
            return Ok(None);
        }
        if sequence < expected && end_sequence(new) <= expected {
            let message = "batch was already appended, but its offset is no longer known";
            return Err(Refusal::new(ErrorCode::DuplicateSequence, message));
        }
        let message = format!("sequence {sequence} is out of order, expected {expected}");
        let refusal = Refusal::new(ErrorCode::OutOfOrderSequence, message);
        Err(refusal.field("expected", expected).field("found", sequence))
    }

    /// The batch that contains `offset`, and all later batches.
    pub(crate) fn read(&self, offset: u64) -> Result<&[ValidatedBatch]> {
        if !(self.log_start..=self.high_watermark).contains(&offset) {
            return Err(self.out_of_range(offset));
        }
        Ok(&self.batches[self.batches_below(offset)..])
    }

    /// The offset and the timestamp of the first record from `offset` on whose timestamp is at
    /// least `time`.
    pub(crate) fn find(&self, offset: u64, time: TimestampMs) -> Option<(u64, TimestampMs)> {
        self.records(Offset::new(offset))
            .find(|(_, record)| record.timestamp >= time)
            .map(|(at, record)| (at.get(), record.timestamp))
    }

    /// The retained records from `offset` on.
    pub(crate) fn records(&self, offset: Offset) -> impl Iterator<Item = (Offset, Record)> {
        let offset = offset.get().max(self.log_start);
        let batches = self.batches[self.batches_below(offset)..].iter();
        let records = batches.filter(|batch| batch.header().has_records()).flat_map(|batch| {
            let records = quipu_compression::records(batch, limits::BATCH_PLAIN_BYTES_MAX);
            records.expect("the batch was decompressed before it was stored").flatten()
        });
        records.skip_while(move |(at, _)| at.get() < offset)
    }

    /// The retained records of a stream.
    pub(crate) fn stream(&self, name: &str) -> &[(Offset, Record)] {
        let records = self.streams.get(name).map_or(&[][..], Vec::as_slice);
        &records[records.partition_point(|(offset, _)| offset.get() < self.log_start)..]
    }

    /// The labelled streams with their first events, in the order of the log.
    pub(crate) fn labelled_streams(&self) -> Vec<(Labelled, &Record)> {
        let mut streams = Vec::new();
        for events in self.streams.keys().map(|name| self.stream(name)) {
            if let Some(stream) = Labelled::fold(events) {
                streams.push((stream, &events[0].1));
            }
        }
        streams.sort_by_key(|(stream, _)| stream.first_offset);
        streams
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Reply {
        let log = self.progress();
        let applied = self.queues.apply(command, log);
        if let Some(marker) = &applied.marker {
            self.store(&ValidatedBatch::queue_marker(marker.now, &marker.payload));
        }
        applied.reply
    }

    /// The lowest floor and its queue, if [`Self::trim`] would pass it.
    pub(crate) fn floor_below(&self, before: Option<u64>) -> Option<(Offset, QueueId)> {
        let before = before.unwrap_or(self.high_watermark);
        self.queues
            .floor()
            .filter(|(floor, _)| floor.get() < before && before <= self.high_watermark)
    }

    /// The first offset of the oldest held stream, if [`Self::trim`] would pass it.
    pub(crate) fn held_stream_below(&self, before: Option<u64>, hold: Hold) -> Option<u64> {
        let before = before.unwrap_or(self.high_watermark);
        let (held, _) = self.labelled_streams().into_iter().find(|(it, _)| hold.covers(it))?;
        let floor = held.first_offset.get();
        (floor < before && before <= self.high_watermark).then_some(floor)
    }

    /// Deletes the records below `before`, or all records. Returns the new log start.
    pub(crate) fn trim(&mut self, before: Option<u64>) -> Result<u64> {
        let before = before.unwrap_or(self.high_watermark);
        if before > self.high_watermark {
            return Err(self.out_of_range(before));
        }

        self.renew_cancellations(before);
        self.log_start = self.log_start.max(before);
        self.batches.drain(..self.batches_below(before));
        self.queues.trim(Offset::new(self.log_start), &OffsetGaps::NONE);
        Ok(self.log_start)
    }

    /// Each marker keeps its time, so this broker forgets no cancellation, and no ticket expires.
    fn renew_cancellations(&mut self, before: u64) {
        let trimmed = self.batches[..self.batches_below(before)].to_vec();
        for batch in trimmed {
            let Some(payload) = batch.queue_payload() else { continue };
            let BatchHeader { base_offset: offset, max_timestamp: time, .. } = *batch.header();
            let mut renewal = Renewal::new(time, offset..offset.plus(1));
            renewal.read(offset, time, &payload).expect("this broker has written the marker");
            self.apply(&Command::Renew(Box::new(renewal)));
        }
    }

    fn batches_below(&self, offset: u64) -> usize {
        self.batches.partition_point(|batch| batch.header().end_offset().get() <= offset)
    }

    pub(crate) fn out_of_range(&self, offset: u64) -> Refusal {
        let start = self.log_start;
        let end = self.high_watermark;
        let message = format!("offset {offset} is outside of {start} to {end}");
        Refusal::new(ErrorCode::OffsetOutOfRange, message)
            .field("offset", offset)
            .field("log_start", start)
            .field("high_watermark", end)
    }
}
