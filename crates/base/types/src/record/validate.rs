//! Batch validation. Code that receives a validated batch trusts its bytes.

use bytes::{Bytes, BytesMut};

use super::header::{
    BATCH_HAS_GAPS, BATCH_HAS_LOG_APPEND_TIME, BATCH_IS_TRANSACTIONAL, BatchHeader, CODEC_BITS,
    Codec, HEADER_BYTES, MAGIC, TimestampType, at,
};
use crate::{
    LeaderEpoch, Offset, OperationError, ProducerEpoch, ProducerId, Sequence, TimestampMs, limits,
};

const LENGTH_PREFIX: usize = BatchHeader::LENGTH_PREFIX_BYTES;
/// Size of the smallest record: length, attributes, two deltas, two null fields and no headers.
const RECORD_BYTES_MIN: usize = 7;
/// The defined attribute bits: codec, timestamp type, transactional, control, delete horizon and
/// gaps.
const KNOWN_ATTRIBUTES: i16 = 0x7F | BATCH_HAS_GAPS;
/// The attribute bits that producers must not set: all except the codec and transactional.
const SYSTEM_ATTRIBUTES: i16 = KNOWN_ATTRIBUTES & !(CODEC_BITS | BATCH_IS_TRANSACTIONAL);

/// A batch whose layout, counts and checksum were checked. The records inside are not decoded.
#[derive(Clone, Debug)]
pub struct ValidatedBatch {
    bytes: Bytes,
    header: BatchHeader,
}

/// The reason why bytes are not a valid record batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[non_exhaustive]
#[op(no_effect)]
pub enum InvalidBatch {
    /// Fewer bytes than a header.
    #[error("record batch has {actual} bytes, but the header alone needs {HEADER_BYTES}")]
    #[op(CorruptBatch, actual)]
    Short {
        /// The number of bytes received.
        actual: usize,
    },
    /// The length field does not match the actual size.
    #[error("batch length field declares {declared} bytes in total, but {actual} were received")]
    #[op(CorruptBatch, declared, actual)]
    Length {
        /// The total size that the length field declares, including the field itself.
        declared: i64,
        /// The number of bytes received.
        actual: usize,
    },
    /// Not format 2.
    #[error("batch format (magic) {found} is not supported; send format 2")]
    #[op(UnsupportedCodec, found)]
    Magic {
        /// The format byte.
        found: u8,
    },
    /// The checksum does not match.
    #[error("batch checksum is {found:#010x}, but the computed checksum is {expected:#010x}")]
    #[op(CorruptBatch, expected, found)]
    Checksum {
        /// The computed checksum.
        expected: u32,
        /// The checksum in the header.
        found: u32,
    },
    /// The codec is unknown.
    #[error("compression codec {bits} is unknown; use none, gzip, snappy, lz4 or zstd")]
    #[op(UnsupportedCodec, codec = bits)]
    UnknownCodec {
        /// Attribute bits 0–2.
        bits: i16,
    },
    /// Unknown attribute bits are set.
    #[error("attributes {attributes:#06x} have unknown bits set")]
    #[op(CorruptBatch, attributes)]
    Attributes {
        /// All attribute bits.
        attributes: i16,
    },
    /// Count and offset delta contradict each other, or the count is not positive.
    #[error("record count {count} and last offset delta {last_offset_delta} are inconsistent")]
    #[op(CorruptBatch, count, last_offset_delta)]
    Count {
        /// The count field.
        count: i32,
        /// The delta field.
        last_offset_delta: i32,
    },
    /// The record count exceeds the limit, or what the size of the batch allows.
    #[error("record count {count} is above the limit of {limit}")]
    #[op(CorruptBatch, actual = count, limit)]
    TooManyRecords {
        /// The count field.
        count: i32,
        /// The maximum count for this batch.
        limit: u32,
    },
    /// The timestamps are inconsistent or before 1970.
    #[error("timestamps are not valid: first {base}, largest {max}")]
    #[op(InvalidTimestamp)]
    Timestamps {
        /// Timestamp of the first record.
        base: TimestampMs,
        /// Largest timestamp.
        max: TimestampMs,
    },
    /// Producer id, epoch and sequence are not all set or all unset.
    #[error("producer id {id}, epoch {epoch} and sequence {sequence} must be set together")]
    #[op(CorruptBatch)]
    Producer {
        /// Producer id.
        id: i64,
        /// Producer epoch.
        epoch: i16,
        /// First sequence.
        sequence: i32,
    },
    /// A timestamp too far ahead of the leader's clock.
    #[error(
        "timestamp {max} is {} s later than the latest timestamp currently accepted, {latest}: \
         the producer's clock is ahead, the nodes' clocks are behind, or the time is not in \
         milliseconds",
        max.get().saturating_sub(latest.get()) / 1_000
    )]
    #[op(InvalidTimestamp, timestamp = max, latest)]
    FutureTimestamp {
        /// Largest timestamp of the batch.
        max: TimestampMs,
        /// The leader's clock plus the tolerance.
        latest: TimestampMs,
    },
    /// Attributes that only the system sets (control, log-append time, delete horizon, gaps), or a
    /// transactional batch without a producer id.
    #[error(
        "control, log-append-time, delete-horizon and compacted batches are not accepted from \
         producers, and a transactional batch needs a producer id"
    )]
    #[op(CorruptBatch)]
    NotAllowed,
}

impl ValidatedBatch {
    /// Checks that `bytes` are exactly one well-formed batch, checksum included.
    ///
    /// # Errors
    /// [`InvalidBatch`] names the field and what was expected.
    pub fn parse(bytes: Bytes) -> Result<Self, InvalidBatch> {
        let header =
            BatchHeader::decode(&bytes).ok_or(InvalidBatch::Short { actual: bytes.len() })?;
        check_frame(&bytes, &header)?;
        check_fields(&bytes, &header)?;

        let expected = crc32c::crc32c(&bytes[at::ATTRIBUTES..]);
        if expected != header.crc {
            return Err(InvalidBatch::Checksum { expected, found: header.crc });
        }
        Ok(Self { bytes, header })
    }

    /// Validates the first batch in `bytes` and splits it off, leaving the rest in `bytes`.
    ///
    /// # Errors
    /// As [`Self::parse`]; `bytes` is then unchanged.
    pub fn split_first(bytes: &mut Bytes) -> Result<Self, InvalidBatch> {
        let header =
            BatchHeader::decode(bytes).ok_or(InvalidBatch::Short { actual: bytes.len() })?;
        let declared = i64::from(header.batch_length) + LENGTH_PREFIX as i64;
        let length = usize::try_from(declared)
            .ok()
            .filter(|length| (HEADER_BYTES..=bytes.len()).contains(length))
            .ok_or(InvalidBatch::Length { declared, actual: bytes.len() })?;

        let batch = Self::parse(bytes.slice(..length))?;
        drop(bytes.split_to(length));
        Ok(batch)
    }

    /// Applies the additional checks for batches from producers: the batch must hold only user
    /// records, and no timestamp may be more than `ahead_ms` ahead of the leader's clock `now`.
    ///
    /// # Errors
    /// [`InvalidBatch::NotAllowed`], [`InvalidBatch::FutureTimestamp`].
    pub fn check_from_producer(&self, now: TimestampMs, ahead_ms: u64) -> Result<(), InvalidBatch> {
        let lacks_producer = self.header.is_transactional() && !self.header.is_idempotent();
        if self.header.attributes & SYSTEM_ATTRIBUTES != 0 || lacks_producer {
            return Err(InvalidBatch::NotAllowed);
        }

        let max = self.header.max_timestamp;
        let latest = TimestampMs::new(now.get().saturating_add_unsigned(ahead_ms));
        if max > latest { Err(InvalidBatch::FutureTimestamp { max, latest }) } else { Ok(()) }
    }

    /// The raw bytes of the batch.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The decoded header.
    #[must_use]
    pub const fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// How the records are compressed.
    #[must_use]
    pub fn codec(&self) -> Codec {
        self.header.codec().expect("validation checked that the codec is known")
    }

    /// Number of records, hence of offsets.
    #[must_use]
    pub fn record_count(&self) -> u32 {
        u32::try_from(self.header.record_count)
            .expect("validation checked that the count is positive")
    }

    /// Returns the first 16 bytes with the base offset and leader epoch set. They are the only
    /// bytes that change when the batch is applied; the rest of the stored batch is
    /// `bytes()[16..]`.
    #[must_use]
    pub fn stamped_prefix(&self, base: Offset, epoch: LeaderEpoch) -> [u8; 16] {
        let mut prefix = [0; 16];
        prefix[..at::BATCH_LENGTH].copy_from_slice(&base.get().to_be_bytes());
        prefix[at::BATCH_LENGTH..at::LEADER_EPOCH]
            .copy_from_slice(&self.bytes[at::BATCH_LENGTH..at::LEADER_EPOCH]);
        prefix[at::LEADER_EPOCH..].copy_from_slice(&epoch.get().to_be_bytes());
        prefix
    }

    /// The batch with the leader's time in every record (timestamp type log-append).
    #[must_use]
    pub fn with_log_append_time(&self, now: TimestampMs) -> Self {
        let attributes = self.header.attributes | BATCH_HAS_LOG_APPEND_TIME;
        let mut batch = self.clone();
        batch.rewrite(BatchHeader { attributes, max_timestamp: now, ..self.header });
        batch
    }

    /// Sets the fields of the idempotent producer. A client does this once, when it first sends the
    /// batch, so that a retry sends the same bytes. −1 in all three fields means no producer.
    ///
    /// Copies the batch only when its bytes are shared.
    ///
    /// # Errors
    /// [`InvalidBatch::Producer`] unless the three are all set or all unset.
    pub fn set_producer(
        &mut self,
        id: ProducerId,
        epoch: ProducerEpoch,
        base_sequence: Sequence,
    ) -> Result<(), InvalidBatch> {
        let header =
            BatchHeader { producer_id: id, producer_epoch: epoch, base_sequence, ..self.header };
        check_producer(&header)?;
        self.rewrite(header);
        Ok(())
    }

    /// Wraps a batch that was built in this crate and is valid by construction.
    pub(super) fn built(bytes: Bytes, header: BatchHeader) -> Self {
        debug_assert_eq!(
            Self::parse(bytes.clone()).map(|batch| batch.header),
            Ok(header),
            "a batch built by this crate must pass validation"
        );
        Self { bytes, header }
    }

    /// Replaces the header, with a fresh checksum.
    pub(super) fn rewrite(&mut self, header: BatchHeader) {
        let mut bytes = std::mem::take(&mut self.bytes)
            .try_into_mut()
            .unwrap_or_else(|shared| BytesMut::from(&shared[..]));
        self.header = header.seal(&mut bytes);
        self.bytes = bytes.freeze();
    }
}

fn check_frame(bytes: &Bytes, header: &BatchHeader) -> Result<(), InvalidBatch> {
    if bytes[at::MAGIC] != MAGIC {
        return Err(InvalidBatch::Magic { found: bytes[at::MAGIC] });
    }
    let declared = i64::from(header.batch_length) + LENGTH_PREFIX as i64;
    if i64::try_from(bytes.len()) != Ok(declared) {
        return Err(InvalidBatch::Length { declared, actual: bytes.len() });
    }
    Ok(())
}

fn check_fields(bytes: &Bytes, header: &BatchHeader) -> Result<(), InvalidBatch> {
    let BatchHeader { attributes, record_count, last_offset_delta, .. } = *header;
    let Some(codec) = Codec::from_bits(attributes) else {
        return Err(InvalidBatch::UnknownCodec { bits: attributes & CODEC_BITS });
    };
    if attributes & !KNOWN_ATTRIBUTES != 0 {
        return Err(InvalidBatch::Attributes { attributes });
    }
    if record_count < 1 || last_offset_delta != record_count - 1 {
        return Err(InvalidBatch::Count { count: record_count, last_offset_delta });
    }
    if !header.is_empty() {
        check_record_count(bytes.len(), codec, record_count)?;
    }

    let base = header.base_timestamp;
    let max = header.max_timestamp;
    let is_create = header.timestamp_type() == TimestampType::Create;
    if max.get() < 0 || (is_create && (base.get() < 0 || base > max)) {
        return Err(InvalidBatch::Timestamps { base, max });
    }
    check_producer(header)
}

/// Checks the declared record count against the limit and against the size of the batch. An
/// uncompressed record takes at least 7 bytes, which bounds the count.
fn check_record_count(bytes: usize, codec: Codec, count: i32) -> Result<(), InvalidBatch> {
    let limit_by_size = match codec {
        Codec::None => u32::try_from((bytes - HEADER_BYTES) / RECORD_BYTES_MIN).unwrap_or(u32::MAX),
        Codec::Gzip | Codec::Snappy | Codec::Lz4 | Codec::Zstd => u32::MAX,
    };
    let limit = limits::BATCH_RECORDS_MAX.min(limit_by_size);
    if u32::try_from(count).is_ok_and(|count| count <= limit) {
        Ok(())
    } else {
        Err(InvalidBatch::TooManyRecords { count, limit })
    }
}

fn check_producer(header: &BatchHeader) -> Result<(), InvalidBatch> {
    let id = header.producer_id.get();
    let epoch = header.producer_epoch.get();
    let sequence = header.base_sequence.get();
    let is_unset = id == -1 && epoch == -1 && sequence == -1;
    let is_set = id >= 0 && epoch >= 0 && sequence >= 0;
    if is_unset || is_set { Ok(()) } else { Err(InvalidBatch::Producer { id, epoch, sequence }) }
}
