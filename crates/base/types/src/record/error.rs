//! Errors from encoding and decoding records.

use std::fmt;

use super::Codec;
use crate::{OperationError, TimestampMs};

/// A part of a record, named in errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordField {
    /// Length of the whole record.
    Length,
    /// Record attributes.
    Attributes,
    /// Timestamp minus the batch's base timestamp.
    TimestampDelta,
    /// Offset minus the batch's base offset.
    OffsetDelta,
    /// The key or its length.
    Key,
    /// The value or its length.
    Value,
    /// Number of headers.
    HeaderCount,
    /// A header's key or its length.
    HeaderKey,
    /// A header's value or its length.
    HeaderValue,
}

impl fmt::Display for RecordField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Length => "record length",
            Self::Attributes => "record attributes",
            Self::TimestampDelta => "timestamp delta",
            Self::OffsetDelta => "offset delta",
            Self::Key => "key",
            Self::Value => "value",
            Self::HeaderCount => "header count",
            Self::HeaderKey => "header key",
            Self::HeaderValue => "header value",
        })
    }
}

/// The reason why the records of a batch cannot be decoded. `position` is a byte offset from the
/// start of the first record, after decompression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[non_exhaustive]
#[op(no_effect)]
pub enum RecordError {
    /// The records must be decompressed first.
    #[error("records are compressed with {codec}; decompress them first")]
    #[op(UnsupportedCodec)]
    Compressed {
        /// The batch's codec.
        codec: Codec,
    },
    /// The data ends in the middle of a field.
    #[error("{field} at byte {position} needs {needed} bytes, {available} are left")]
    #[op(CorruptBatch)]
    Truncated {
        /// Where the field starts.
        position: usize,
        /// The field.
        field: RecordField,
        /// The number of bytes that the field needs.
        needed: usize,
        /// The number of bytes remaining in the record or the batch.
        available: usize,
    },
    /// A varint exceeds its maximum length.
    #[error("varint of {field} at byte {position} is longer than {bytes_max} bytes")]
    #[op(CorruptBatch)]
    VarintTooLong {
        /// Where the varint starts.
        position: usize,
        /// The field.
        field: RecordField,
        /// The maximum length of a varint in this field.
        bytes_max: usize,
    },
    /// A varint has more bits than its field.
    #[error("varint of {field} at byte {position} overflows")]
    #[op(CorruptBatch)]
    VarintOverflow {
        /// Where the varint starts.
        position: usize,
        /// The field.
        field: RecordField,
    },
    /// A length or count below zero (below −1 where null is allowed).
    #[error("{field} at byte {position} has the negative length {length}")]
    #[op(CorruptBatch)]
    NegativeLength {
        /// Where the length starts.
        position: usize,
        /// The field.
        field: RecordField,
        /// The length.
        length: i32,
    },
    /// A record has bytes after its last header.
    #[error("record at byte {position} declares {declared} bytes but uses {used}")]
    #[op(CorruptBatch)]
    RecordLength {
        /// Where the record starts.
        position: usize,
        /// The size declared in the record's length field.
        declared: usize,
        /// The actual size of the record's fields.
        used: usize,
    },
    /// Offset deltas are not 0, 1, 2, …
    #[error("offset delta at byte {position} is {found}, expected {expected}")]
    #[op(CorruptBatch)]
    OffsetDelta {
        /// Where the delta starts.
        position: usize,
        /// The record's index in its batch.
        expected: i32,
        /// The delta found.
        found: i32,
    },
    /// A timestamp is before 1970 or after the batch's maximum timestamp.
    #[error(
        "timestamp delta {delta} at byte {position} gives a timestamp outside the range 0 to {max}"
    )]
    #[op(InvalidTimestamp)]
    Timestamp {
        /// Where the delta starts.
        position: usize,
        /// The delta found.
        delta: i64,
        /// Largest timestamp of the batch.
        max: TimestampMs,
    },
    /// A record has unknown attribute bits set.
    #[error("record attributes {attributes:#04x} at byte {position} have unknown bits set")]
    #[op(CorruptBatch)]
    Attributes {
        /// Where the attributes are.
        position: usize,
        /// The byte found.
        attributes: u8,
    },
    /// More headers than the limit.
    #[error("{count} headers at byte {position} are above the limit of {limit}")]
    #[op(CorruptBatch)]
    TooManyHeaders {
        /// Where the count starts.
        position: usize,
        /// The count found.
        count: usize,
        /// The limit.
        limit: usize,
    },
    /// A header's key is not UTF-8.
    #[error("header key at byte {position} is not UTF-8")]
    #[op(CorruptBatch)]
    HeaderKeyUtf8 {
        /// Where the key starts.
        position: usize,
    },
    /// The batch has trailing bytes after its last record.
    #[error("{count} records end at byte {position}, {trailing} bytes follow")]
    #[op(CorruptBatch)]
    TrailingBytes {
        /// Where the last record ends.
        position: usize,
        /// The batch's record count.
        count: i32,
        /// Bytes that follow.
        trailing: usize,
    },
    /// The batch has fewer records than its header declares.
    #[error("records end at byte {position} after {found} of {count}")]
    #[op(CorruptBatch)]
    TooFewRecords {
        /// Where the bytes end.
        position: usize,
        /// The batch's record count.
        count: i32,
        /// Records found.
        found: i32,
    },
}

/// The reason why a record cannot be added to a batch. The batch is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[non_exhaustive]
#[op(no_effect)]
pub enum PushError {
    /// The batch would hold more bytes than a reader accepts.
    #[error("batch would have {actual} bytes, the limit is {limit}")]
    #[op(RecordTooLarge)]
    TooLarge {
        /// The size of the batch including the record.
        actual: usize,
        /// The limit.
        limit: usize,
    },
    /// The batch already has the maximum number of records.
    #[error("batch has {limit} records, which is the limit")]
    #[op(RecordTooLarge)]
    TooManyRecords {
        /// The limit.
        limit: u32,
    },
    /// The record has too many headers.
    #[error("record has {actual} headers, the limit is {limit}")]
    #[op(RecordTooLarge)]
    TooManyHeaders {
        /// Headers of the record.
        actual: usize,
        /// The limit.
        limit: usize,
    },
    /// The record's timestamp is before 1970.
    #[error("timestamp {timestamp} is before 1970")]
    #[op(InvalidTimestamp)]
    Timestamp {
        /// The record's timestamp.
        timestamp: TimestampMs,
    },
}
