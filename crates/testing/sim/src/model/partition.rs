//! Models one partition as a list of batches.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_delivery::{Command, Queues};
use quipu_partition::archive::{ArchiveRefused, Section};
use quipu_partition::{AppendRefused, Appended, Floor, PartitionHandle, SlotCheck};
use quipu_shard::{Outcome, Ownership, Stage};
use quipu_types::limits::BATCH_PLAIN_BYTES_MAX;
use quipu_types::record::{BatchHeader, Record, ValidatedBatch};
use quipu_types::{LeaderEpoch, LogIndex, MoveId, Offset, OffsetGaps, Progress, QueueId, Term};

use super::producers::{KnownBatch, NextSequence, Producers};
use crate::stop::{Step, Stop, check};

/// Size of the batch prefix that is set when the batch is applied.
const PREFIX_BYTES: usize = 16;
/// Size of each read. It is small, so that reading a partition takes several calls.
const READ_BYTES: usize = 4 << 10;

/// A partition's state.
#[derive(Clone, Debug)]
pub(super) struct PartitionModel {
    opened: LogIndex,
    epoch_base: i32,
    log_start: u64,
    high_watermark: u64,
    /// The stored batches: base offset, end offset and bytes.
    batches: Vec<(u64, u64, Bytes)>,
    producers: Producers,
    queues: Queues,
    slots: BTreeMap<u32, u64>,
    archive: Section,
    pub(super) ownership: Ownership,
}

impl PartitionModel {
    pub(super) fn new(opened: LogIndex, epoch_base: i32) -> Self {
        Self {
            opened,
            epoch_base,
            log_start: 0,
            high_watermark: 0,
            batches: Vec::new(),
            producers: Producers::default(),
            queues: Queues::default(),
            slots: BTreeMap::new(),
            archive: Section::default(),
            ownership: Ownership::default(),
        }
    }

    pub(super) fn high_watermark(&self) -> u64 {
        self.high_watermark
    }

    pub(super) fn log_start(&self) -> u64 {
        self.log_start
    }

    pub(super) fn last_batch(&self) -> Option<Bytes> {
        self.batches.last().map(|(_, _, bytes)| bytes.clone())
    }

    pub(super) fn kept_bytes(&self) -> u64 {
        self.batches
            .iter()
            .map(|(_, _, bytes)| u64::try_from(bytes.len()).expect("the value is small"))
            .sum()
    }

    pub(super) fn next_sequence(&self, producer: i64) -> NextSequence {
        self.producers.next_sequence(producer)
    }

    pub(super) fn raise_epoch_base(&mut self, to: i32) {
        self.epoch_base = self.epoch_base.max(to);
    }

    pub(super) fn trim(&mut self, to: Offset) -> Progress {
        self.log_start = self.log_start.max(to.get().min(self.high_watermark));
        let start = self.log_start;
        self.batches.retain(|(_, end, _)| *end > start);
        self.queues.trim(Offset::new(start), &OffsetGaps::NONE);
        self.progress()
    }

    pub(super) fn trim_unless_held(
        &mut self,
        to: Offset,
        declared: &[(QueueId, Offset)],
    ) -> Outcome {
        match Floor::of(&self.queues, declared, self.progress()) {
            Some(floor) if floor.offset < to => Outcome::Held(floor),
            Some(_) | None => Outcome::Trimmed(self.trim(to)),
        }
    }

    pub(super) fn append(&mut self, term: Term, batch: &ValidatedBatch) -> Outcome {
        match self.producers.check(batch.header()) {
            Err(refused) => Outcome::Refused(refused),
            Ok(Some(known)) => Outcome::Appended(self.appended(known, true)),
            Ok(None) => {
                let base = self.high_watermark;
                let known = KnownBatch::new(batch.header(), base);
                self.producers.record(batch.header(), known);
                self.store(term, batch);
                Outcome::Appended(self.appended(known, false))
            }
        }
    }

    pub(super) fn append_if(
        &mut self,
        term: Term,
        check: SlotCheck,
        batch: &ValidatedBatch,
    ) -> Outcome {
        let (slot, checked_at) = (check.slot.get(), check.checked_at.get());
        if self.slots.get(&slot) > Some(&checked_at) || checked_at > self.high_watermark {
            return Outcome::Refused(AppendRefused::SlotChanged);
        }
        let outcome = self.append(term, batch);
        self.slots.insert(slot, self.high_watermark);
        outcome
    }

    pub(super) fn change_queues(&mut self, term: Term, command: &Command) -> Outcome {
        let applied = self.queues.apply(command, self.progress());
        if let Some(marker) = &applied.marker {
            self.store(term, &ValidatedBatch::queue_marker(marker.now, &marker.payload));
        }
        Outcome::Queue(applied.reply.encode().into())
    }

    pub(super) fn import(&mut self, log_start: Offset, batch: &ValidatedBatch) -> Outcome {
        let (base, end) = (batch.header().base_offset.get(), batch.header().end_offset().get());
        if end > self.high_watermark {
            if !(self.high_watermark..=self.high_watermark.max(log_start.get())).contains(&base) {
                return Outcome::Misplaced;
            }
            self.batches.push((base, end, batch.bytes().clone()));
            self.high_watermark = end;
            self.trim(log_start);
        }
        Outcome::Imported(self.progress())
    }

    pub(super) fn change_archive(
        &mut self,
        arrived_by: Option<MoveId>,
        proposed: &Section,
    ) -> Result<u64, ArchiveRefused> {
        let is_sealed = matches!(self.ownership.stage, Stage::Sealed(_));
        if is_sealed || self.ownership.arrived_by != arrived_by {
            return Err(ArchiveRefused::NotOwner);
        }

        self.archive = self.archive.for_copy(arrived_by).successor(proposed, self.progress())?;
        Ok(self.archive.version())
    }

    pub(super) fn import_start(&mut self, log_start: Offset, archive: &Section) -> Outcome {
        if archive.end().get() > self.high_watermark {
            self.archive = archive.clone();
            self.batches.clear();
            self.high_watermark = archive.end().get();
            self.trim(log_start);
        }
        Outcome::Imported(self.progress())
    }

    /// The state that a seal returns. Layout: `docs/formats/partition-checkpoint.md`.
    pub(super) fn state(&self) -> Bytes {
        let (end, has_queues) = (self.high_watermark, self.queues != Queues::default());
        let mut bytes = vec![1, 0, 0, 0];
        bytes.put_uint(self.producers.count() as u64, 4);
        bytes.extend([self.log_start, end, end, 0, end].map(u64::to_be_bytes).concat());
        self.producers.encode(&mut bytes);
        if has_queues {
            let queues = self.queues.encode();
            bytes.put_u8(1);
            bytes.put_uint(queues.len() as u64, 4);
            bytes.extend(queues);
        }
        if !self.slots.is_empty() {
            bytes.put_u8(2);
            bytes.put_uint(12 * self.slots.len() as u64, 4);
            for (slot, end) in &self.slots {
                bytes.put_u32(*slot);
                bytes.put_u64(*end);
            }
        }
        if self.archive != Section::default() {
            let archive = self.archive.encode();
            bytes.put_u8(5);
            bytes.put_uint(archive.len() as u64, 4);
            bytes.extend(archive);
        }
        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes.into()
    }

    /// Continues from the [`Self::state`] of another shard.
    pub(super) fn adopt(&mut self, term: Term, after: LeaderEpoch, state: &[u8]) -> Outcome {
        if self.ownership.stage != Stage::Receiving {
            return Outcome::Opened { is_new: false };
        }
        let mut fields = &state[4..state.len() - 4];
        let producers = fields.get_u32();
        let [start, end, _, _, _] = std::array::from_fn(|_| fields.get_u64());
        let is_behind = self.high_watermark < end && start != end;
        // After a cancellation, the copy may have followed its source beyond the seal.
        let is_ahead = self.high_watermark > end || self.log_start > start;
        if is_behind || is_ahead {
            return Outcome::Misplaced;
        }
        self.high_watermark = end;
        let log = self.trim(Offset::new(start));
        self.producers = Producers::decode(producers, &mut fields);
        while let (Ok(kind), Ok(length)) = (fields.try_get_u8(), fields.try_get_u32()) {
            let mut section = fields.copy_to_bytes(length as usize);
            if kind == 1 {
                self.queues = Queues::decode(&section, log).expect("a model returned this state");
            } else if kind == 5 {
                let archive = Section::decode(&section).expect("a model returned this state");
                if archive.version() >= self.archive.version() {
                    self.archive = archive;
                }
            } else {
                let slots = (0..length / 12).map(|_| (section.get_u32(), section.get_u64()));
                self.slots = slots.collect();
            }
        }
        self.epoch_base += (after.get() + 1 - self.epoch(term).get()).max(0);
        self.ownership.stage = Stage::Open;
        Outcome::Opened { is_new: true }
    }

    pub(super) fn epoch(&self, term: Term) -> LeaderEpoch {
        let term = i32::try_from(term.get()).expect("the term fits in an i32");
        LeaderEpoch::new(self.epoch_base + term)
    }

    fn store(&mut self, term: Term, batch: &ValidatedBatch) {
        let base = self.high_watermark;
        let epoch = self.epoch(term);
        let mut bytes = BytesMut::from(&batch.stamped_prefix(Offset::new(base), epoch)[..]);
        bytes.extend_from_slice(&batch.bytes()[PREFIX_BYTES..]);
        self.high_watermark += u64::from(batch.record_count());
        self.batches.push((base, self.high_watermark, bytes.freeze()));
    }

    fn appended(&self, batch: KnownBatch, is_duplicate: bool) -> Appended {
        Appended {
            base_offset: Offset::new(batch.base_offset),
            log_start: Offset::new(self.log_start),
            high_watermark_after: Offset::new(self.high_watermark),
            is_duplicate,
            max_timestamp: batch.max_timestamp,
        }
    }

    pub(super) fn progress(&self) -> Progress {
        Progress::new(Offset::new(self.log_start), Offset::new(self.high_watermark))
    }

    pub(super) fn check_follows(&self, before: &Self) -> Result<(), String> {
        let is_same_life = self.opened == before.opened;
        let has_fallen = self.log_start < before.log_start
            || self.high_watermark < before.high_watermark
            || self.epoch_base < before.epoch_base;
        if is_same_life && has_fallen {
            let (now, before) = (self.progress(), before.progress());
            return Err(format!("regressed from {before:?} to {now:?}"));
        }
        Ok(())
    }

    pub(super) fn compare(
        &self,
        handle: &PartitionHandle,
        epoch_base: Option<i32>,
        refused: &dyn Fn(String) -> Stop,
    ) -> Step {
        let (found, expected, base) = (handle.progress(), self.progress(), self.epoch_base);
        let id = handle.id();
        check(found == expected && epoch_base == Some(base), || {
            format!(
                "partition {id} is at {found:?}, epoch base {epoch_base:?}; should be at \
                 {expected:?}, {base}"
            )
        })?;
        check(**handle.queues().borrow() == self.queues, || {
            format!("the queues of partition {id} differ from the model")
        })?;
        check(*handle.archive() == self.archive, || {
            format!("the archive of partition {id} differs from the model")
        })?;

        let local_start = handle.local_start();
        check(local_start <= self.archive.end().max(found.log_start()), || {
            format!("partition {id} has released unarchived records below {local_start}")
        })?;

        let mut expected = self.batches.iter().filter(|(_, end, _)| *end > local_start.get());
        let mut next = local_start;
        while next < found.high_watermark() {
            let read = handle
                .read(next, READ_BYTES)
                .map_err(|error| refused(format!("partition {id} at {next}: {error}")))?;
            check(!read.is_empty(), || {
                format!("a read of partition {id} returns nothing at offset {next}")
            })?;
            for stored in read {
                let Some((base, end, bytes)) = expected.next() else {
                    let extra = format!(
                        "partition {id} has a batch at offset {next} that was never appended"
                    );
                    return Err(Stop::Violation(extra));
                };
                check(is_same_batch(&stored, bytes, found.log_start()), || {
                    format!(
                        "the batch at offsets {base} to {end} of partition {id} differs from the \
                         model"
                    )
                })?;
                next = Offset::new(*end);
            }
        }
        Ok(())
    }
}

/// A replica erases the records below the log start at a time of its choice. This decodes the
/// batches, so that it shares no mistake with the code that erases or compares them.
pub(crate) fn is_same_batch(stored: &Bytes, expected: &Bytes, log_start: Offset) -> bool {
    if stored == expected {
        return true;
    }
    let Some((header, records)) = retained(stored, log_start) else { return false };
    let Some((expected_header, expected_records)) = retained(expected, log_start) else {
        return false;
    };

    let place = |it: BatchHeader| (it.base_offset, it.last_offset_delta, it.leader_epoch);
    let producer = |it: BatchHeader| {
        (it.producer_id, it.producer_epoch, it.base_sequence, it.is_transactional())
    };
    header.base_offset < log_start
        && place(header) == place(expected_header)
        && producer(header) == producer(expected_header)
        && records == expected_records
}

/// The header of a batch and its records from the log start on, if it can be decoded.
fn retained(bytes: &Bytes, log_start: Offset) -> Option<(BatchHeader, Vec<(Offset, Record)>)> {
    let batch = ValidatedBatch::parse(bytes.clone()).ok()?;
    let decoded = quipu_compression::records(&batch, BATCH_PLAIN_BYTES_MAX).ok()?;
    let mut records = decoded.collect::<Result<Vec<_>, _>>().ok()?;
    records.retain(|(offset, _)| *offset >= log_start);
    Some((*batch.header(), records))
}
