//! Parses encoded records with full bounds checking and without allocating.

use std::ops::Range;

use super::varint::{self, InvalidVarint};
use super::{BatchHeader, RecordError, RecordField, TimestampType};
use crate::limits::RECORD_HEADERS_MAX;
use crate::queue::{DUE_HEADER, TICKET_HEADER};

/// The attribute bit that marks a *gap*: a placeholder for a record that compaction removed.
/// Persisted; never reuse.
pub(super) const RECORD_IS_GAP: u8 = 0x01;
/// The attributes of a record that is not a gap.
pub(super) const RECORD_NO_ATTRIBUTES: u8 = 0;
/// The length of a key or a value that is null.
pub(super) const NULL_LENGTH: i32 = -1;

/// The positions of one record's fields, in bytes from the start of the first record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordLayout {
    pub(super) is_gap: bool,
    pub(super) offset_delta: i32,
    pub(super) timestamp_delta: i64,
    pub(super) key: Option<Range<usize>>,
    pub(super) value: Option<Range<usize>>,
    pub(super) header_count: usize,
    /// Where the headers start. Read them with [`RecordCursor::read_header`].
    pub(super) headers_start: usize,
    /// Whether a header is a due time or a ticket.
    pub(super) has_delay: bool,
}

/// A cursor within one record of a batch.
#[derive(Clone, Debug)]
pub(super) struct RecordCursor<'a> {
    bytes: &'a [u8],
    position: usize,
    /// The limit that no field may cross. Once the record's length has been read, this is the end
    /// of the record.
    end: usize,
}

impl<'a> RecordCursor<'a> {
    pub(super) const fn new(bytes: &'a [u8], position: usize) -> Self {
        Self { bytes, position, end: bytes.len() }
    }

    pub(super) const fn position(&self) -> usize {
        self.position
    }

    /// Reads the record at `index` in its batch, including its headers. Call this at most once per
    /// cursor.
    pub(super) fn read_record(
        &mut self,
        batch: &BatchHeader,
        index: i32,
    ) -> Result<RecordLayout, RecordError> {
        let start = self.position;
        let declared = self.read_length(RecordField::Length)?;
        let body_start = self.position;
        self.check_available(RecordField::Length, start, declared)?;
        self.end = body_start + declared;

        let is_gap = self.read_is_gap(batch)?;
        let timestamp_delta = self.read_timestamp_delta(batch)?;
        let offset_delta = self.read_offset_delta(index)?;
        let key = self.read_nullable(RecordField::Key)?;
        let value = self.read_nullable(RecordField::Value)?;
        let header_count = self.read_header_count()?;
        let headers_start = self.position;
        let mut has_delay = false;
        for _ in 0..header_count {
            let (name, _) = self.read_header()?;
            let name = &self.bytes[name];
            has_delay |= name == DUE_HEADER.as_bytes() || name == TICKET_HEADER.as_bytes();
        }

        let used = self.position - body_start;
        if used != declared {
            return Err(RecordError::RecordLength { position: start, declared, used });
        }
        Ok(RecordLayout {
            is_gap,
            offset_delta,
            timestamp_delta,
            key,
            value,
            header_count,
            headers_start,
            has_delay,
        })
    }

    /// Reads one header and returns the byte ranges of its key and value.
    pub(super) fn read_header(
        &mut self,
    ) -> Result<(Range<usize>, Option<Range<usize>>), RecordError> {
        let start = self.position;
        let length = self.read_length(RecordField::HeaderKey)?;
        let key = self.take(RecordField::HeaderKey, start, length)?;
        if std::str::from_utf8(&self.bytes[key.clone()]).is_err() {
            return Err(RecordError::HeaderKeyUtf8 { position: key.start });
        }
        Ok((key, self.read_nullable(RecordField::HeaderValue)?))
    }

    /// Reads the attributes and returns whether the record is a gap.
    fn read_is_gap(&mut self, batch: &BatchHeader) -> Result<bool, RecordError> {
        let position = self.position;
        self.take(RecordField::Attributes, position, 1)?;
        match self.bytes[position] {
            RECORD_NO_ATTRIBUTES => Ok(false),
            RECORD_IS_GAP if batch.has_gaps() => Ok(true),
            attributes => Err(RecordError::Attributes { position, attributes }),
        }
    }

    /// Reads the timestamp delta and checks its range. With log-append time the producer's deltas
    /// are unused, so their range is not checked.
    fn read_timestamp_delta(&mut self, batch: &BatchHeader) -> Result<i64, RecordError> {
        let position = self.position;
        let delta =
            self.read_varint(RecordField::TimestampDelta, varint::get_i64, varint::BYTES_MAX_I64)?;
        let base = batch.base_timestamp.get();
        let max = batch.max_timestamp;
        let is_within =
            base.checked_add(delta).is_some_and(|timestamp| (0..=max.get()).contains(&timestamp));
        if is_within || batch.timestamp_type() == TimestampType::LogAppend {
            Ok(delta)
        } else {
            Err(RecordError::Timestamp { position, delta, max })
        }
    }

    fn read_offset_delta(&mut self, expected: i32) -> Result<i32, RecordError> {
        let position = self.position;
        let found = self.read_i32(RecordField::OffsetDelta)?;
        if found == expected {
            Ok(found)
        } else {
            Err(RecordError::OffsetDelta { position, expected, found })
        }
    }

    fn read_header_count(&mut self) -> Result<usize, RecordError> {
        let position = self.position;
        let count = self.read_length(RecordField::HeaderCount)?;
        if count > RECORD_HEADERS_MAX {
            return Err(RecordError::TooManyHeaders { position, count, limit: RECORD_HEADERS_MAX });
        }
        Ok(count)
    }

    /// A length or count that must not be negative.
    fn read_length(&mut self, field: RecordField) -> Result<usize, RecordError> {
        let position = self.position;
        let length = self.read_i32(field)?;
        usize::try_from(length).map_err(|_| RecordError::NegativeLength { position, field, length })
    }

    /// Reads a length-prefixed field, where a length of −1 means null.
    fn read_nullable(&mut self, field: RecordField) -> Result<Option<Range<usize>>, RecordError> {
        let position = self.position;
        let length = self.read_i32(field)?;
        if length == NULL_LENGTH {
            return Ok(None);
        }
        let Ok(field_bytes) = usize::try_from(length) else {
            return Err(RecordError::NegativeLength { position, field, length });
        };
        self.take(field, position, field_bytes).map(Some)
    }

    fn read_i32(&mut self, field: RecordField) -> Result<i32, RecordError> {
        self.read_varint(field, varint::get_i32, varint::BYTES_MAX_I32)
    }

    fn read_varint<T>(
        &mut self,
        field: RecordField,
        get: impl FnOnce(&[u8]) -> Result<(T, usize), InvalidVarint>,
        bytes_max: usize,
    ) -> Result<T, RecordError> {
        let position = self.position;
        let available = self.end - position;
        match get(&self.bytes[position..self.end]) {
            Ok((value, length)) => {
                self.position += length;
                Ok(value)
            }
            Err(InvalidVarint::Truncated) => {
                let needed = available + 1;
                Err(RecordError::Truncated { position, field, needed, available })
            }
            Err(InvalidVarint::TooLong) => {
                Err(RecordError::VarintTooLong { position, field, bytes_max })
            }
            Err(InvalidVarint::Overflow) => Err(RecordError::VarintOverflow { position, field }),
        }
    }

    /// Advances over `length` bytes of a field that started at `start`.
    fn take(
        &mut self,
        field: RecordField,
        start: usize,
        length: usize,
    ) -> Result<Range<usize>, RecordError> {
        self.check_available(field, start, length)?;
        let from = self.position;
        self.position += length;
        Ok(from..self.position)
    }

    /// Checks that `needed` bytes are left.
    fn check_available(
        &self,
        field: RecordField,
        position: usize,
        needed: usize,
    ) -> Result<(), RecordError> {
        let available = self.end - self.position;
        if needed <= available {
            Ok(())
        } else {
            Err(RecordError::Truncated { position, field, needed, available })
        }
    }
}
