//! The 61-byte batch header that precedes the records.

use std::fmt;

use crate::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, TimestampMs};

/// Size of the header. The records start at this position.
pub const HEADER_BYTES: usize = 61;

/// Value of the length field in a batch without records.
const EMPTY_BATCH_LENGTH: i32 = 49;

/// The position of each header field, as listed in `docs/formats/record-batch.md`.
pub(super) mod at {
    pub(in super::super) const BASE_OFFSET: usize = 0;
    pub(in super::super) const BATCH_LENGTH: usize = 8;
    pub(in super::super) const LEADER_EPOCH: usize = 12;
    pub(in super::super) const MAGIC: usize = 16;
    pub(in super::super) const CRC: usize = 17;
    pub(in super::super) const ATTRIBUTES: usize = 21;
    pub(in super::super) const LAST_OFFSET_DELTA: usize = 23;
    pub(in super::super) const BASE_TIMESTAMP: usize = 27;
    pub(in super::super) const MAX_TIMESTAMP: usize = 35;
    pub(in super::super) const PRODUCER_ID: usize = 43;
    pub(in super::super) const PRODUCER_EPOCH: usize = 51;
    pub(in super::super) const BASE_SEQUENCE: usize = 53;
    pub(in super::super) const RECORD_COUNT: usize = 57;
}

/// Attribute bits of the codec.
pub(super) const CODEC_BITS: i16 = 0x07;
/// Attribute bit of a batch whose timestamp type is log-append.
pub(super) const BATCH_HAS_LOG_APPEND_TIME: i16 = 0x08;
/// Attribute bit of a batch that belongs to a transaction.
pub(super) const BATCH_IS_TRANSACTIONAL: i16 = 0x10;
/// Attribute bit of a marker.
pub(super) const BATCH_IS_CONTROL: i16 = 0x20;
/// Attribute bit of a batch that may have gaps. Persisted; never reuse.
pub(super) const BATCH_HAS_GAPS: i16 = 0x80;

/// The format byte of this layout.
pub(super) const MAGIC: u8 = 2;

/// How the records of a batch are compressed (attribute bits 0–2). Persisted; never reuse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Codec {
    /// No compression.
    #[default]
    None,
    /// gzip.
    Gzip,
    /// Snappy, xerial-framed or raw.
    Snappy,
    /// LZ4 frame.
    Lz4,
    /// Zstandard.
    Zstd,
}

impl Codec {
    /// The codec of the attribute bits.
    #[must_use]
    pub const fn from_bits(bits: i16) -> Option<Self> {
        match bits & CODEC_BITS {
            0 => Some(Self::None),
            1 => Some(Self::Gzip),
            2 => Some(Self::Snappy),
            3 => Some(Self::Lz4),
            4 => Some(Self::Zstd),
            _ => None,
        }
    }

    /// The attribute bits of the codec.
    #[must_use]
    pub const fn bits(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }
}

impl fmt::Display for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        })
    }
}

/// The source of the timestamps (attribute bit 3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TimestampType {
    /// The producer.
    #[default]
    Create,
    /// The leader, on append: every record of the batch has `max_timestamp`.
    LogAppend,
}

/// The header's fields, decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// The number of bytes after the length field, which is the batch size minus 12.
    pub batch_length: i32,
    /// The epoch of the leader that appended the batch. Not covered by the checksum.
    pub leader_epoch: LeaderEpoch,
    /// CRC32C over everything from the attributes on.
    pub crc: u32,
    /// The attribute bits: codec, timestamp type, transactional, control, delete horizon and gaps.
    pub attributes: i16,
    /// Offset of the last record minus the base offset.
    pub last_offset_delta: i32,
    /// The producer's timestamp of the first record. Readers ignore it with log-append time.
    pub base_timestamp: TimestampMs,
    /// Largest timestamp of the batch. With log-append time, it is the timestamp of every record.
    pub max_timestamp: TimestampMs,
    /// Idempotent producer, −1 for none.
    pub producer_id: ProducerId,
    /// Its epoch, −1 for none.
    pub producer_epoch: ProducerEpoch,
    /// Sequence of the first record, −1 for none.
    pub base_sequence: Sequence,
    /// Number of records.
    pub record_count: i32,
}

impl BatchHeader {
    /// The number of bytes up to the end of the length field, which `batch_length` does not count.
    pub const LENGTH_PREFIX_BYTES: usize = 12;

    /// Attribute bits of a codec and a timestamp type, all others zero.
    #[must_use]
    pub const fn attributes(codec: Codec, timestamp_type: TimestampType) -> i16 {
        match timestamp_type {
            TimestampType::Create => codec.bits(),
            TimestampType::LogAppend => codec.bits() | BATCH_HAS_LOG_APPEND_TIME,
        }
    }

    /// Writes all fields, `crc` included, into the first 61 bytes of `out`.
    ///
    /// # Panics
    /// Panics if `out` is shorter than 61 bytes.
    pub fn encode_into(&self, out: &mut [u8]) {
        put(out, at::BASE_OFFSET, self.base_offset.get().to_be_bytes());
        put(out, at::BATCH_LENGTH, self.batch_length.to_be_bytes());
        put(out, at::LEADER_EPOCH, self.leader_epoch.get().to_be_bytes());
        put(out, at::MAGIC, [MAGIC]);
        put(out, at::CRC, self.crc.to_be_bytes());
        put(out, at::ATTRIBUTES, self.attributes.to_be_bytes());
        put(out, at::LAST_OFFSET_DELTA, self.last_offset_delta.to_be_bytes());
        put(out, at::BASE_TIMESTAMP, self.base_timestamp.get().to_be_bytes());
        put(out, at::MAX_TIMESTAMP, self.max_timestamp.get().to_be_bytes());
        put(out, at::PRODUCER_ID, self.producer_id.get().to_be_bytes());
        put(out, at::PRODUCER_EPOCH, self.producer_epoch.get().to_be_bytes());
        put(out, at::BASE_SEQUENCE, self.base_sequence.get().to_be_bytes());
        put(out, at::RECORD_COUNT, self.record_count.to_be_bytes());
    }

    /// Writes this header and a new checksum into a whole batch, and returns the header as written.
    ///
    /// # Panics
    /// Panics if `batch` is shorter than a header.
    pub fn seal(self, batch: &mut [u8]) -> Self {
        self.encode_into(batch);
        Self { crc: Self::seal_checksum(batch), ..self }
    }

    /// Computes the checksum of a whole batch, writes it into its field and returns it.
    ///
    /// # Panics
    /// Panics if `batch` is shorter than a header.
    pub fn seal_checksum(batch: &mut [u8]) -> u32 {
        let crc = crc32c::crc32c(&batch[at::ATTRIBUTES..]);
        put(batch, at::CRC, crc.to_be_bytes());
        crc
    }

    /// Decodes the first 61 bytes. Checks only that there are enough bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..HEADER_BYTES)?;
        Some(Self {
            base_offset: Offset::new(u64::from_be_bytes(field(bytes, at::BASE_OFFSET))),
            batch_length: i32::from_be_bytes(field(bytes, at::BATCH_LENGTH)),
            leader_epoch: LeaderEpoch::new(i32::from_be_bytes(field(bytes, at::LEADER_EPOCH))),
            crc: u32::from_be_bytes(field(bytes, at::CRC)),
            attributes: i16::from_be_bytes(field(bytes, at::ATTRIBUTES)),
            last_offset_delta: i32::from_be_bytes(field(bytes, at::LAST_OFFSET_DELTA)),
            base_timestamp: TimestampMs::new(i64::from_be_bytes(field(bytes, at::BASE_TIMESTAMP))),
            max_timestamp: TimestampMs::new(i64::from_be_bytes(field(bytes, at::MAX_TIMESTAMP))),
            producer_id: ProducerId::new(i64::from_be_bytes(field(bytes, at::PRODUCER_ID))),
            producer_epoch: ProducerEpoch::new(i16::from_be_bytes(field(
                bytes,
                at::PRODUCER_EPOCH,
            ))),
            base_sequence: Sequence::new(i32::from_be_bytes(field(bytes, at::BASE_SEQUENCE))),
            record_count: i32::from_be_bytes(field(bytes, at::RECORD_COUNT)),
        })
    }

    /// The offset after the last record. A negative count, which validation rejects, counts as
    /// zero.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.base_offset.plus(u64::try_from(self.record_count).unwrap_or(0))
    }

    /// The compression codec, or `None` if the codec bits are unknown.
    #[must_use]
    pub const fn codec(&self) -> Option<Codec> {
        Codec::from_bits(self.attributes)
    }

    /// The source of the timestamps.
    #[must_use]
    pub const fn timestamp_type(&self) -> TimestampType {
        if self.attributes & BATCH_HAS_LOG_APPEND_TIME == 0 {
            TimestampType::Create
        } else {
            TimestampType::LogAppend
        }
    }

    /// Whether the batch belongs to a transaction.
    #[must_use]
    pub const fn is_transactional(&self) -> bool {
        self.attributes & BATCH_IS_TRANSACTIONAL != 0
    }

    /// Whether this is a control batch, which holds a system marker instead of user records.
    #[must_use]
    pub const fn is_control(&self) -> bool {
        self.attributes & BATCH_IS_CONTROL != 0
    }

    /// Whether this marker stores a withdrawal or a postponement, instead of ending a transaction.
    #[must_use]
    pub const fn is_queue_marker(&self) -> bool {
        self.is_control() && !self.is_transactional()
    }

    /// Whether the batch may contain gaps left by compaction.
    #[must_use]
    pub const fn has_gaps(&self) -> bool {
        self.attributes & BATCH_HAS_GAPS != 0
    }

    /// Whether the batch consists of a header only, because all its records were removed.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.has_gaps()
            && matches!(self.codec(), Some(Codec::None))
            && self.batch_length == EMPTY_BATCH_LENGTH
    }

    /// Whether the batch has records of a producer: it is neither empty nor a marker.
    #[must_use]
    pub const fn has_records(&self) -> bool {
        !self.is_empty() && !self.is_control()
    }

    /// Whether the producer is idempotent.
    #[must_use]
    pub const fn is_idempotent(&self) -> bool {
        self.producer_id.get() >= 0
    }
}

const _: () = assert!(
    EMPTY_BATCH_LENGTH as usize == HEADER_BYTES - BatchHeader::LENGTH_PREFIX_BYTES,
    "the length field counts the bytes that follow it"
);

fn put<const N: usize>(out: &mut [u8], at: usize, bytes: [u8; N]) {
    out[at..at + N].copy_from_slice(&bytes);
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("the slice has N bytes")
}
