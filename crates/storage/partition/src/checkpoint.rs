//! A partition's state as bytes. Byte tables: `docs/formats/partition-checkpoint.md`.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_delivery::{Command, Queues};
use quipu_segment::LogEnd;
use quipu_types::limits::{PARTITION_BATCHES_KEPT, PARTITION_PRODUCERS_MAX};
use quipu_types::record::ValidatedBatch;
use quipu_types::transaction::{ParticipantCommand, TransactionKey, TransactionResult};
use quipu_types::{
    LeaderEpoch, Offset, OffsetGaps, ProducerEpoch, ProducerId, Progress, QueueId, Sequence,
    TimestampMs,
};

use crate::archive::Section;
use crate::floor::Floor;
use crate::producers::{KeptBatch, Producer, Producers, SequenceCheck};
use crate::slots::{SlotCheck, Slots};
use crate::transactions::{OpenTransaction, Outcome, Transactions};

/// The format version. Persisted; never reuse.
const VERSION: u8 = 1;
/// The kind of the section that holds the queues. Persisted; never reuse.
const QUEUES_SECTION: u8 = 1;
/// The kind of the section that holds the slots of streams. Persisted; never reuse.
const SLOTS_SECTION: u8 = 2;
/// The kind of the section that holds the transactions. Persisted; never reuse.
const TRANSACTIONS_SECTION: u8 = 3;
/// The kind of the section that holds the offset gaps. Persisted; never reuse.
const GAPS_SECTION: u8 = 4;
/// The kind of the section that lists the archived objects. Persisted; never reuse.
const ARCHIVE_SECTION: u8 = 5;
/// The kind of the section that holds the end of the released segments. Persisted; never reuse.
const RELEASED_SECTION: u8 = 6;
/// Size of the start and the end of an offset gap.
const GAP_BYTES: usize = 2 * size_of::<u64>();
/// Size of a section's kind and length.
const SECTION_HEADER_BYTES: usize = size_of::<u8>() + size_of::<u32>();
/// Size of the version and the three reserved bytes after it.
const PREAMBLE_BYTES: usize = 4;
/// Size of the log start and the high watermark.
const PROGRESS_BYTES: usize = 2 * size_of::<u64>();
/// Size of the fields of a [`LogEnd`].
const LOG_END_BYTES: usize = 3 * size_of::<u64>();
/// Size of the fixed part of a checkpoint. The `u32` is the number of producers.
const HEADER_BYTES: usize = PREAMBLE_BYTES + size_of::<u32>() + PROGRESS_BYTES + LOG_END_BYTES;
/// Size of a producer's id, epoch and number of batches.
const PRODUCER_BYTES: usize = size_of::<i64>() + size_of::<i16>() + size_of::<u16>();
/// Size of a kept batch's sequence, record count, offset and timestamp.
const BATCH_BYTES: usize =
    size_of::<i32>() + size_of::<u32>() + size_of::<u64>() + size_of::<i64>();
const CRC_BYTES: usize = 4;

/// A partition's state, from which the partition continues after a restart. A snapshot carries the
/// same state without the log end. The default value describes a new partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionCheckpoint {
    pub(crate) progress: Progress,
    /// Where the log ends on this replica. Segment boundaries differ between replicas.
    pub(crate) end: LogEnd,
    pub(crate) producers: Arc<Producers>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) slots: Slots,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) gaps: OffsetGaps,
    pub(crate) archive: Arc<Section>,
    /// The offset below which this replica relies on the archive.
    pub(crate) released_end: Offset,
}

impl Default for PartitionCheckpoint {
    /// The state of a new partition. All new partitions share its tables until they change them.
    fn default() -> Self {
        static EMPTY: LazyLock<PartitionCheckpoint> = LazyLock::new(|| PartitionCheckpoint {
            progress: Progress::default(),
            end: LogEnd::default(),
            producers: Arc::default(),
            queues: Arc::default(),
            slots: Slots::default(),
            transactions: Arc::default(),
            gaps: OffsetGaps::NONE,
            archive: Arc::default(),
            released_end: Offset::ZERO,
        });
        EMPTY.clone()
    }
}

/// The bytes are not a valid checkpoint, or were written by a newer release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCheckpoint {
    /// Fewer bytes than the fixed part.
    #[error("checkpoint has {found} bytes, at least {needed} are needed")]
    Short {
        /// The number of bytes received.
        found: usize,
        /// The size of the smallest checkpoint.
        needed: usize,
    },
    /// Written by a newer release.
    #[error("checkpoint version {found} is not supported")]
    Version {
        /// The version byte.
        found: u8,
    },
    /// The checksum does not match.
    #[error("checkpoint checksum is {found:#010x}, but the computed checksum is {expected:#010x}")]
    Checksum {
        /// The checksum computed from the bytes.
        expected: u32,
        /// The checksum stored in the last four bytes.
        found: u32,
    },
    /// Fields contradict each other.
    #[error("checkpoint is inconsistent: {field}")]
    Inconsistent {
        /// The inconsistent field.
        field: &'static str,
    },
}

impl PartitionCheckpoint {
    /// The size of the largest encoded state.
    pub const BYTES_MAX: usize = HEADER_BYTES
        + PARTITION_PRODUCERS_MAX * PRODUCER_BYTES
        + 3 * PARTITION_BATCHES_KEPT * BATCH_BYTES
        + 6 * SECTION_HEADER_BYTES
        + Section::BYTES_MAX
        + size_of::<u64>()
        + OffsetGaps::RANGES_MAX * GAP_BYTES
        + Transactions::BYTES_MAX
        + Slots::BYTES_MAX
        + quipu_delivery::STATE_BYTES_MAX
        + CRC_BYTES;

    /// A state with no producers, queues or segment file. It describes a partition while its data
    /// is being copied from elsewhere.
    #[must_use]
    pub fn bare(progress: Progress) -> Self {
        Self { progress, end: end_without_file(progress), ..Self::default() }
    }

    /// Updates the state for a batch as [`crate::Partition::apply_append`] does, but without
    /// writing to the log. Used to compute how far the partition would advance.
    pub fn follow(&mut self, batch: &ValidatedBatch) {
        if self.transactions.check(batch.header()).is_err()
            || self.producers.check(batch.header()) != Ok(SequenceCheck::Append)
        {
            return;
        }

        let base = self.progress.high_watermark();
        self.transactions.record(batch.header(), base);
        Arc::make_mut(&mut self.producers).record(batch.header(), base);
        self.progress.advance_high_watermark_to(base.plus(batch.record_count().into()));
    }

    /// Like [`Self::follow`], for [`crate::Partition::apply_append_if`].
    pub fn follow_if(&mut self, check: SlotCheck, batch: &ValidatedBatch) {
        let end_before = self.progress.high_watermark();
        if !self.slots.satisfies(check, end_before) {
            return;
        }

        self.follow(batch);
        // A duplicate or refused batch is not appended, and leaves the slot unchanged.
        if self.progress.high_watermark() > end_before {
            self.slots.record(check.slot, self.progress.high_watermark());
        }
    }

    /// Like [`Self::follow`], for [`crate::Partition::apply_to_transactions`].
    pub fn follow_participant(&mut self, command: ParticipantCommand) {
        let end = self.progress.high_watermark();
        // The marker is only counted, so its time does not matter.
        let now = TimestampMs::default();
        let outcome = Arc::make_mut(&mut self.transactions).apply(command, end, now);
        if let Outcome::Marker(_) = outcome {
            self.progress.advance_high_watermark_to(end.plus(1));
        }
    }

    /// Like [`Self::follow`], for [`crate::Partition::apply_to_queues`].
    pub fn follow_queues(&mut self, command: &Command) {
        let applied = Arc::make_mut(&mut self.queues).apply(command, self.progress);
        if applied.marker.is_some() {
            self.progress.advance_high_watermark_to(self.progress.high_watermark().plus(1));
        }
    }

    /// See [`Floor::of`].
    #[must_use]
    pub fn floor(&self, declared: &[(QueueId, Offset)]) -> Option<Floor> {
        Floor::of(&self.queues, declared, self.progress)
    }

    /// Like [`Self::follow`], for [`crate::Partition::apply_trim`].
    pub fn follow_trim(&mut self, to: Offset) {
        self.progress.advance_log_start_to(to);
        Arc::make_mut(&mut self.queues).trim(self.progress.log_start(), &self.gaps);
    }

    /// Ends every open transaction. Returns their markers as stored batches, which must be appended
    /// to the log. The result names no segment file.
    pub fn end_transactions(
        &mut self,
        result: impl Fn(TransactionKey) -> TransactionResult,
        epoch: LeaderEpoch,
        now: TimestampMs,
    ) -> Vec<Bytes> {
        let mut markers = Vec::new();
        for OpenTransaction { enlistment, .. } in self.open_transactions() {
            let command = ParticipantCommand::End(enlistment.key, result(enlistment.key));
            let end = self.progress.high_watermark();
            let outcome = Arc::make_mut(&mut self.transactions).apply(command, end, now);
            if let Outcome::Marker(marker) = outcome {
                let prefix = marker.stamped_prefix(end, epoch);
                markers.push([&prefix[..], &marker.bytes()[prefix.len()..]].concat().into());
                self.skip_offsets(1);
            }
        }
        markers
    }

    /// The transactions that have not ended in the partition.
    #[must_use]
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.transactions.open()
    }

    /// The offset below which every transaction has ended.
    #[must_use]
    pub fn last_stable(&self) -> Offset {
        self.transactions.last_stable(self.progress)
    }

    /// The state from which [`crate::AbortedBatches`] finds the aborted batches of the log.
    #[must_use]
    pub fn aborted(&self) -> Arc<Transactions> {
        Arc::clone(&self.transactions)
    }

    /// See [`Queues::rename`] and [`Queues::mark_restored`].
    pub fn restore_queues(&mut self, new_id: impl Fn(QueueId) -> QueueId) {
        let queues = Arc::make_mut(&mut self.queues);
        queues.rename(new_id);
        queues.mark_restored(self.progress);
    }

    /// Moves the end past `count` offsets without records. The result names no segment file.
    pub fn skip_offsets(&mut self, count: u64) {
        self.progress.advance_high_watermark_to(self.progress.high_watermark().plus(count));
        self.end = end_without_file(self.progress);
    }

    /// Like [`Self::skip_offsets`], and records the offsets as a gap.
    pub fn leave_gap(&mut self, count: u64) {
        let start = self.progress.high_watermark();
        self.skip_offsets(count);
        self.gaps.push(start.get()..self.progress.high_watermark().get());
    }

    /// The offsets that restores have left unused.
    #[must_use]
    pub fn gaps(&self) -> &OffsetGaps {
        &self.gaps
    }

    /// The archived objects.
    #[must_use]
    pub fn archive(&self) -> &Arc<Section> {
        &self.archive
    }

    /// The first offset that the replica's segments must have.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        self.progress.log_start().max(self.released_end)
    }

    /// Removes every reference to the archive, for a copy that gets all the partition's batches.
    pub fn forget_archive(&mut self) {
        self.archive = Arc::default();
        self.released_end = Offset::ZERO;
    }

    /// Clears the producer table.
    pub fn forget_producers(&mut self) {
        self.producers = Arc::default();
    }

    /// The log start and high watermark at the checkpoint.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// Where the log ended.
    #[must_use]
    pub fn log_end(&self) -> LogEnd {
        self.end
    }

    /// The number of producers in the producer table.
    #[must_use]
    pub fn producer_count(&self) -> usize {
        self.producers.iter().len()
    }

    /// Encodes the state.
    ///
    /// # Panics
    /// Never, because the size of the producer table is bounded.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let Self {
            progress,
            end,
            producers,
            queues,
            slots,
            transactions,
            gaps,
            archive,
            released_end,
        } = self;

        let count = u32::try_from(self.producer_count()).expect("PARTITION_PRODUCERS_MAX fits");
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + CRC_BYTES);
        bytes.put_u8(VERSION);
        bytes.put_bytes(0, 3);
        bytes.put_u32(count);
        bytes.put_u64(progress.log_start().get());
        bytes.put_u64(progress.high_watermark().get());
        bytes.put_u64(end.segment.get());
        bytes.put_u64(end.bytes);
        bytes.put_u64(end.next.get());

        for (id, producer) in producers.iter() {
            put_producer(&mut bytes, id, producer);
        }

        if **queues != Queues::default() {
            put_section(&mut bytes, QUEUES_SECTION, &queues.encode());
        }
        if let Some(slots) = slots.encode() {
            put_section(&mut bytes, SLOTS_SECTION, &slots);
        }
        if let Some(transactions) = transactions.encode() {
            put_section(&mut bytes, TRANSACTIONS_SECTION, &transactions);
        }
        if !gaps.ranges().is_empty() {
            put_section(&mut bytes, GAPS_SECTION, &encode_gaps(gaps));
        }
        if **archive != Section::default() {
            put_section(&mut bytes, ARCHIVE_SECTION, &archive.encode());
        }
        if *released_end > Offset::ZERO {
            put_section(&mut bytes, RELEASED_SECTION, &released_end.get().to_be_bytes());
        }

        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes.freeze()
    }

    /// Decodes a state.
    ///
    /// # Errors
    /// [`InvalidCheckpoint`]. Arbitrary bytes are rejected without a panic.
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidCheckpoint> {
        let mut fields = unseal(bytes)?;
        fields.advance(PREAMBLE_BYTES);
        let producer_count = fields.get_u32();
        let log_start = fields.get_u64();
        let high_watermark = fields.get_u64();
        let end = LogEnd {
            segment: Offset::new(fields.get_u64()),
            bytes: fields.get_u64(),
            next: Offset::new(fields.get_u64()),
        };

        check_end(&end)?;
        if log_start > high_watermark || high_watermark != end.next.get() {
            return Err(inconsistent("progress"));
        }
        let progress = Progress::new(Offset::new(log_start), Offset::new(high_watermark));

        let producers = get_producers(&mut fields, producer_count, end.next)?;
        let queues = get_queues(&mut fields, progress)?;
        let slots = get_slots(&mut fields, end.next)?;
        let transactions = get_transactions(&mut fields, end.next)?;
        let gaps = get_gaps(&mut fields, end.next)?;
        let archive = get_archive(&mut fields, progress)?;
        let released_end = get_released_end(&mut fields, archive.end())?;

        if fields.has_remaining() {
            return Err(inconsistent("length"));
        }
        Ok(Self {
            progress,
            end,
            producers: Arc::new(producers),
            queues: Arc::new(queues),
            slots,
            transactions: Arc::new(transactions),
            gaps,
            archive: Arc::new(archive),
            released_end,
        })
    }
}

fn end_without_file(progress: Progress) -> LogEnd {
    let next = progress.high_watermark();
    LogEnd { segment: next, bytes: 0, next }
}

/// Verifies the length, the checksum and the version. Returns the bytes without the checksum.
fn unseal(bytes: &[u8]) -> Result<&[u8], InvalidCheckpoint> {
    let needed = HEADER_BYTES + CRC_BYTES;
    if bytes.len() < needed {
        return Err(InvalidCheckpoint::Short { found: bytes.len(), needed });
    }

    let (fields, mut crc) = bytes.split_at(bytes.len() - CRC_BYTES);
    let expected = crc32c::crc32c(fields);
    let found = crc.get_u32();
    if expected != found {
        return Err(InvalidCheckpoint::Checksum { expected, found });
    }

    if fields[0] != VERSION {
        return Err(InvalidCheckpoint::Version { found: fields[0] });
    }
    Ok(fields)
}

fn check_end(end: &LogEnd) -> Result<(), InvalidCheckpoint> {
    let is_empty = end.segment == end.next;
    if end.segment <= end.next && is_empty == (end.bytes == 0) {
        Ok(())
    } else {
        Err(inconsistent("log end"))
    }
}

fn inconsistent(field: &'static str) -> InvalidCheckpoint {
    InvalidCheckpoint::Inconsistent { field }
}

fn put_section(bytes: &mut BytesMut, kind: u8, body: &[u8]) {
    bytes.put_u8(kind);
    bytes.put_u32(u32::try_from(body.len()).expect("BYTES_MAX fits"));
    bytes.put_slice(body);
}

fn get_producers(
    bytes: &mut &[u8],
    count: u32,
    high_watermark: Offset,
) -> Result<Producers, InvalidCheckpoint> {
    let mut producers = Producers::default();
    for _ in 0..count {
        let (id, producer) = get_producer(bytes).ok_or_else(|| inconsistent("producer row"))?;
        let is_within_log = producer
            .batches
            .iter()
            .all(|batch| batch.base_offset.plus(batch.record_count.into()) <= high_watermark);
        if !is_within_log {
            return Err(inconsistent("producer table"));
        }
        producers.restore(id, producer).ok_or_else(|| inconsistent("producer table"))?;
    }
    Ok(producers)
}

fn get_queues(bytes: &mut &[u8], progress: Progress) -> Result<Queues, InvalidCheckpoint> {
    let Some(section) = get_section(bytes, QUEUES_SECTION) else { return Ok(Queues::default()) };
    let queues = Queues::decode(section, progress).map_err(|_| inconsistent("queues"))?;
    // The encoder omits the section for the default state, so that each state has one encoding.
    if queues == Queues::default() {
        return Err(inconsistent("queues"));
    }
    Ok(queues)
}

fn get_slots(bytes: &mut &[u8], high_watermark: Offset) -> Result<Slots, InvalidCheckpoint> {
    let Some(section) = get_section(bytes, SLOTS_SECTION) else { return Ok(Slots::default()) };
    Slots::decode(section, high_watermark).ok_or_else(|| inconsistent("slots"))
}

fn get_transactions(
    bytes: &mut &[u8],
    high_watermark: Offset,
) -> Result<Transactions, InvalidCheckpoint> {
    let Some(section) = get_section(bytes, TRANSACTIONS_SECTION) else {
        return Ok(Transactions::default());
    };
    Transactions::decode(section, high_watermark).ok_or_else(|| inconsistent("transactions"))
}

fn encode_gaps(gaps: &OffsetGaps) -> Vec<u8> {
    gaps.ranges().iter().flat_map(|gap| [gap.start, gap.end]).flat_map(u64::to_be_bytes).collect()
}

fn get_gaps(bytes: &mut &[u8], high_watermark: Offset) -> Result<OffsetGaps, InvalidCheckpoint> {
    let Some(section) = get_section(bytes, GAPS_SECTION) else { return Ok(OffsetGaps::NONE) };
    let mut gaps = OffsetGaps::default();
    let mut rest = section;
    while rest.len() >= GAP_BYTES {
        let start = rest.get_u64();
        let end = rest.get_u64();
        gaps.push(start..end);
    }

    let is_within_log = gaps.ranges().last().is_some_and(|gap| gap.end <= high_watermark.get());
    // Ranges that are empty, out of order or too many do not encode to the same bytes.
    if !is_within_log || encode_gaps(&gaps) != section {
        return Err(inconsistent("offset gaps"));
    }
    Ok(gaps)
}

fn get_archive(bytes: &mut &[u8], progress: Progress) -> Result<Section, InvalidCheckpoint> {
    let Some(section) = get_section(bytes, ARCHIVE_SECTION) else { return Ok(Section::default()) };
    let archive = Section::decode(section).ok_or_else(|| inconsistent("archive"))?;
    if archive == Section::default() || !archive.fits(progress) {
        return Err(inconsistent("archive"));
    }
    Ok(archive)
}

fn get_released_end(bytes: &mut &[u8], archive_end: Offset) -> Result<Offset, InvalidCheckpoint> {
    let Some(section) = get_section(bytes, RELEASED_SECTION) else { return Ok(Offset::ZERO) };
    let field = section.try_into().map_err(|_| inconsistent("local start"))?;
    let released_end = Offset::new(u64::from_be_bytes(field));
    if released_end == Offset::ZERO || released_end > archive_end {
        return Err(inconsistent("local start"));
    }
    Ok(released_end)
}

/// Consumes the next section if it is complete and of this kind. A truncated, unknown or misplaced
/// section is never consumed, so the decoder rejects it as trailing bytes.
fn get_section<'a>(bytes: &mut &'a [u8], kind: u8) -> Option<&'a [u8]> {
    let mut rest = bytes.strip_prefix(&[kind])?;
    let length = usize::try_from(rest.try_get_u32().ok()?).ok()?;
    let body = rest.split_off(..length)?;
    *bytes = rest;
    Some(body)
}

fn put_producer(bytes: &mut BytesMut, id: ProducerId, producer: &Producer) {
    bytes.put_i64(id.get());
    bytes.put_i16(producer.epoch.get());
    bytes.put_u16(
        u16::try_from(producer.batches.len()).expect("only a few batches are kept per producer"),
    );
    for batch in &producer.batches {
        bytes.put_i32(batch.base_sequence.get());
        bytes.put_u32(batch.record_count);
        bytes.put_u64(batch.base_offset.get());
        bytes.put_i64(batch.max_timestamp.get());
    }
}

fn get_producer(bytes: &mut &[u8]) -> Option<(ProducerId, Producer)> {
    if bytes.len() < PRODUCER_BYTES {
        return None;
    }

    let id = ProducerId::new(bytes.get_i64());
    let epoch = ProducerEpoch::new(bytes.get_i16());
    let count = usize::from(bytes.get_u16());
    if bytes.len() < count * BATCH_BYTES {
        return None;
    }

    let batches: VecDeque<KeptBatch> = (0..count).map(|_| get_batch(bytes)).collect();
    let has_negative_sequence = batches.iter().any(|batch| batch.base_sequence.get() < 0);
    if id.get() < 0 || epoch.get() < 0 || has_negative_sequence {
        return None;
    }
    Some((id, Producer { epoch, batches }))
}

fn get_batch(bytes: &mut &[u8]) -> KeptBatch {
    KeptBatch {
        base_sequence: Sequence::new(bytes.get_i32()),
        record_count: bytes.get_u32(),
        base_offset: Offset::new(bytes.get_u64()),
        max_timestamp: TimestampMs::new(bytes.get_i64()),
    }
}

#[cfg(test)]
mod tests;
