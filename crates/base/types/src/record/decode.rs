//! Decodes the records of a batch without copying: keys, values and headers are slices of the
//! batch's bytes.

use std::iter::FusedIterator;
use std::ops::Range;

use bytes::Bytes;

use super::walk::{RecordCursor, RecordLayout};
use super::{BatchHeader, Codec, Record, RecordError, RecordHeader, TimestampType, ValidatedBatch};
use crate::{Offset, TimestampMs};

/// Iterates over the records of one batch and their offsets, in order. Gaps are skipped.
///
/// Iteration ends after the last record or the first error. Every kind of malformed input is
/// reported, including trailing bytes after the last record and a record count that is too high.
#[derive(Clone, Debug)]
pub struct RecordsIter {
    header: BatchHeader,
    /// The records, decompressed.
    section: Bytes,
    position: usize,
    index: i32,
    is_done: bool,
}

impl RecordsIter {
    /// Creates an iterator over the records in `section`, which holds the decompressed bytes that
    /// follow the batch's `header`.
    #[must_use]
    pub const fn new(header: BatchHeader, section: Bytes) -> Self {
        Self { header, section, position: 0, index: 0, is_done: false }
    }

    fn read(&mut self) -> Result<Option<(Offset, Record)>, RecordError> {
        let layout = loop {
            let next = next_layout(&self.header, &self.section, self.position, self.index)?;
            let Some((layout, end)) = next else { return Ok(None) };
            self.position = end;
            self.index += 1;
            if !layout.is_gap {
                break layout;
            }
        };

        let record = self.record(&layout)?;
        let delta = u64::try_from(layout.offset_delta)
            .expect("the offset delta was checked to equal the record's index");
        Ok(Some((self.header.base_offset.plus(delta), record)))
    }

    fn record(&self, layout: &RecordLayout) -> Result<Record, RecordError> {
        let slice = |range: &Range<usize>| self.section.slice(range.clone());
        let mut cursor = RecordCursor::new(&self.section, layout.headers_start);
        let mut headers = Vec::with_capacity(layout.header_count);
        for _ in 0..layout.header_count {
            let (key, value) = cursor.read_header()?;
            let header = RecordHeader::from_stored(slice(&key), value.as_ref().map(slice));
            headers.push(header.ok_or(RecordError::HeaderKeyUtf8 { position: key.start })?);
        }

        Ok(Record {
            timestamp: timestamp(&self.header, layout.timestamp_delta),
            key: layout.key.as_ref().map(slice),
            value: layout.value.as_ref().map(slice),
            headers,
        })
    }
}

impl Iterator for RecordsIter {
    type Item = Result<(Offset, Record), RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_done {
            return None;
        }
        let item = self.read().transpose();
        self.is_done = !matches!(item, Some(Ok(_)));
        item
    }
}

impl FusedIterator for RecordsIter {}

/// The records of one batch, by offset. It needs 4 bytes per record in addition to the batch, while
/// a list of decoded records can need thirty times the batch's size.
#[derive(Debug)]
pub struct IndexedRecords {
    header: BatchHeader,
    section: Bytes,
    /// Where each record ends, up to the first malformed one.
    ends: Box<[u32]>,
}

impl IndexedRecords {
    /// Indexes the decompressed `section` of a batch.
    #[must_use]
    pub fn new(header: BatchHeader, section: Bytes) -> Self {
        let mut position = 0;
        let mut ends = Vec::new();
        for index in 0..header.record_count {
            let Ok(Some((_, end))) = next_layout(&header, &section, position, index) else { break };
            let Ok(stored_end) = u32::try_from(end) else { break };
            ends.push(stored_end);
            position = end;
        }
        Self { header, section, ends: ends.into_boxed_slice() }
    }

    /// The offsets that the batch covers.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.header.base_offset..self.header.end_offset()
    }

    /// The memory that this value holds.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.section.len() + size_of_val(&*self.ends)
    }

    /// Whether all of its records were removed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.header.is_empty()
    }

    /// Whether the record at `offset` was removed.
    #[must_use]
    pub fn is_gap(&self, offset: Offset) -> bool {
        if !self.header.has_gaps() || !self.offsets().contains(&offset) {
            return false;
        }
        let is_indexed = offset < self.header.base_offset.plus(self.ends.len() as u64);
        self.header.is_empty() || (is_indexed && self.get(offset).is_none())
    }

    /// Decodes one record from a copy of its bytes, so that it does not keep the batch in memory.
    /// Returns `None` outside the batch, for a gap, and from the first malformed record on.
    #[must_use]
    pub fn get(&self, offset: Offset) -> Option<Record> {
        let offset_delta = offset.get().checked_sub(self.header.base_offset.get())?;
        let index = usize::try_from(offset_delta).ok()?;
        let end = *self.ends.get(index)? as usize;
        let start = if index == 0 { 0 } else { self.ends[index - 1] as usize };

        let bytes = Bytes::copy_from_slice(&self.section[start..end]);
        let mut records = RecordsIter::new(self.header, bytes);
        records.index = i32::try_from(index).ok()?;
        // The record was validated when it was indexed, so reading fails only if it is a gap: the
        // iterator skips the gap, and finds no further record in the copy.
        let Ok(Some((_, record))) = records.read() else { return None };
        Some(record)
    }
}

/// The result of scanning all records of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The index of the first record without a key.
    pub first_without_key: Option<i32>,
    /// Whether a record has the header of a due time or of a ticket.
    pub has_delays: bool,
}

impl ValidatedBatch {
    /// The bytes after the header, as stored: compressed with the header's codec.
    #[must_use]
    pub fn section(&self) -> Bytes {
        self.bytes().slice(super::HEADER_BYTES..)
    }

    /// Iterates over the records of an uncompressed batch.
    ///
    /// # Errors
    /// [`RecordError::Compressed`]: decompress [`Self::section`] and pass the result to
    /// [`Self::records_of`].
    pub fn records(&self) -> Result<RecordsIter, RecordError> {
        self.plain_section().map(|section| self.records_of(section))
    }

    /// The records of this batch, given its decompressed section.
    #[must_use]
    pub fn records_of(&self, section: Bytes) -> RecordsIter {
        RecordsIter::new(*self.header(), section)
    }

    /// Validates every record of an uncompressed batch without decoding or allocating. It rejects
    /// exactly what [`Self::records`] would reject.
    ///
    /// # Errors
    /// The same errors as when decoding the records, or [`RecordError::Compressed`] if the batch is
    /// compressed.
    pub fn check_records(&self) -> Result<(), RecordError> {
        self.check_records_of(&self.plain_section()?)
    }

    /// As [`Self::check_records`], given the decompressed section.
    ///
    /// # Errors
    /// The same errors as when decoding the records.
    pub fn check_records_of(&self, section: &[u8]) -> Result<(), RecordError> {
        inspect(self.header(), section).map(drop)
    }

    /// Like [`Self::check_records_of`], for a batch that will be stored with the timestamp type
    /// `timestamps`. The producer's timestamps are not validated if the leader's time will replace
    /// them.
    ///
    /// # Errors
    /// The same errors as when decoding the records.
    pub fn inspect(
        &self,
        section: &[u8],
        timestamps: TimestampType,
    ) -> Result<Inspection, RecordError> {
        let attributes =
            self.header().attributes | BatchHeader::attributes(self.codec(), timestamps);
        inspect(&BatchHeader { attributes, ..*self.header() }, section)
    }

    fn plain_section(&self) -> Result<Bytes, RecordError> {
        match self.codec() {
            Codec::None => Ok(self.section()),
            codec @ (Codec::Gzip | Codec::Snappy | Codec::Lz4 | Codec::Zstd) => {
                Err(RecordError::Compressed { codec })
            }
        }
    }
}

/// Scans all records without allocating.
fn inspect(header: &BatchHeader, section: &[u8]) -> Result<Inspection, RecordError> {
    let mut position = 0;
    let mut index = 0;
    let mut first_without_key = None;
    let mut has_delays = false;
    while let Some((layout, end)) = next_layout(header, section, position, index)? {
        if layout.key.is_none() && first_without_key.is_none() {
            first_without_key = Some(index);
        }
        has_delays |= layout.has_delay;
        position = end;
        index += 1;
    }
    Ok(Inspection { first_without_key, has_delays })
}

/// Reads the record at `position` and returns its layout and end position, or `None` after the last
/// record.
pub(super) fn next_layout(
    header: &BatchHeader,
    section: &[u8],
    position: usize,
    index: i32,
) -> Result<Option<(RecordLayout, usize)>, RecordError> {
    let count = header.record_count;
    let trailing = section.len() - position;
    if index >= count {
        if trailing > 0 {
            return Err(RecordError::TrailingBytes { position, count, trailing });
        }
        return Ok(None);
    }
    if trailing == 0 {
        // The count of an empty batch is the number of offsets that it covers.
        if header.is_empty() {
            return Ok(None);
        }
        return Err(RecordError::TooFewRecords { position, count, found: index });
    }

    let mut cursor = RecordCursor::new(section, position);
    let layout = cursor.read_record(header, index)?;
    Ok(Some((layout, cursor.position())))
}

fn timestamp(header: &BatchHeader, delta: i64) -> TimestampMs {
    match header.timestamp_type() {
        TimestampType::LogAppend => header.max_timestamp,
        TimestampType::Create => TimestampMs::new(header.base_timestamp.get() + delta),
    }
}
