//! Searches one page: skips the offsets that the index rules out, and reads and indexes the others.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use quipu_node::FetchError;
use quipu_partition::ReadError;
use quipu_partition::archive::Miss;
use quipu_types::limits::DECOMPRESSED_BYTES_MAX;
use quipu_types::record::{BatchHeader, Record, ValidatedBatch};
use quipu_types::{Offset, PartitionId};

use crate::attributes::{self, Attributes};
use crate::index::{IdHash, Index};
use crate::{FoundEvent, SearchKey, SearchPage};

/// A page ends with the batch at which its work, in decompressed bytes, reaches this limit.
const PAGE_WORK_BYTES: usize = 8 << 20;
/// The work for a record in addition to its bytes, so that a page of tiny records is also short.
const RECORD_WORK_BYTES: usize = 64;
/// A page ends with the event at which its response reaches this size.
const PAGE_FOUND_BYTES: usize = 256 << 10;
/// The size of a read. It is small, because the index may rule out the following batches.
const READ_BYTES: usize = 256 << 10;

/// The result of a scan.
#[derive(Debug)]
pub(crate) struct Scanned {
    pub(crate) page: SearchPage,
    /// What the page's next offset needs from the archive, if that ended the page.
    pub(crate) miss: Option<Miss>,
}

/// A page in progress.
pub(crate) struct Scan<'a> {
    partition: PartitionId,
    /// The text `topic/partition@`. A record without an id of its own has this text and its offset
    /// as its id.
    position_prefix: String,
    key: &'a SearchKey,
    hash: IdHash,
    /// The offset that the key names, if the key is a position in this partition. Such ids are not
    /// in the index.
    key_offset: Option<u64>,
    page: SearchPage,
    work_bytes: usize,
    bytes_max: usize,
    found_bytes: usize,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(
        topic: &str,
        partition: PartitionId,
        key: &'a SearchKey,
        Range { start, end }: Range<Offset>,
        bytes_max: usize,
    ) -> Self {
        let position_prefix = format!("{topic}/{}@", partition.index);
        let key_offset = key.text().strip_prefix(&position_prefix).and_then(parse_offset);
        let page = SearchPage { start, next: start, end, ..SearchPage::default() };
        let hash = IdHash::of(key.text());
        Self {
            partition,
            position_prefix,
            key,
            hash,
            key_offset,
            page,
            work_bytes: 0,
            bytes_max,
            found_bytes: 0,
        }
    }

    /// Searches until the page is full or the end is reached, or until the next batch must be
    /// loaded from the archive. `read` is [`quipu_partition::PartitionHandle::read_committed`].
    pub(crate) fn run(
        mut self,
        index: &mut Index,
        read: impl Fn(Offset, usize) -> Result<Vec<Bytes>, ReadError>,
    ) -> Result<Scanned, FetchError> {
        self.skip_ruled_out(index);
        while !self.is_done() {
            let from = self.page.next;
            let batches = match read(from, READ_BYTES) {
                Ok(batches) => batches,
                // Retention deleted the records in the meantime.
                Err(ReadError::OffsetOutOfRange { log_start, .. }) if log_start > from => {
                    self.page.next = log_start.min(self.page.end);
                    continue;
                }
                Err(ReadError::Cold(miss)) => {
                    return Ok(Scanned { page: self.page, miss: Some(miss) });
                }
                Err(error) => return Err(FetchError::from_read(&error, from)),
            };

            for batch in batches {
                self.work_bytes += batch.len();
                self.page.bytes_read += batch.len() as u64;
                self.search_batch(index, batch);
                self.skip_ruled_out(index);
                if self.is_done() {
                    break;
                }
            }

            if self.page.next == from {
                return Err(FetchError::Io { cause: format!("no batch contains offset {from}") });
            }
        }
        Ok(Scanned { page: self.page, miss: None })
    }

    fn is_done(&self) -> bool {
        self.page.next >= self.page.end
            || self.work_bytes >= PAGE_WORK_BYTES.min(self.bytes_max)
            || self.found_bytes >= PAGE_FOUND_BYTES
    }

    fn skip_ruled_out(&mut self, index: &Index) {
        let next = self.page.next.get();
        let end = self.page.end.get();
        // The record that the key names by its position must be read, whatever the index says.
        let stop = self.key_offset.filter(|offset| (next..end).contains(offset)).unwrap_or(end);
        self.page.next = Offset::new(index.first_candidate(self.partition, next..stop, self.hash));
    }

    /// Searches the records from the page's next offset to the end of the batch or of the page.
    fn search_batch(&mut self, index: &mut Index, batch: Bytes) {
        let start = self.page.next;
        let Some(header) = BatchHeader::decode(&batch) else { return };
        let end = header.end_offset().min(self.page.end);
        if end <= start {
            return;
        }

        self.page.next = end;
        match self.search_records(batch, start) {
            Some(ids) => index.add(self.partition, start.get()..self.page.next.get(), &ids),
            // The batch is not indexed, so every search reports it.
            None => {
                self.page.undecodable_batches += 1;
                // The failed attempt may have been expensive, so it ends the page.
                self.work_bytes += PAGE_WORK_BYTES;
            }
        }
    }

    /// Searches the records from `start` to the page's next offset, which it lowers if the page
    /// becomes full. Returns their ids, or `None` if the batch cannot be decoded.
    fn search_records(&mut self, batch: Bytes, start: Offset) -> Option<Vec<(u64, IdHash)>> {
        let batch = ValidatedBatch::parse(batch).ok()?;
        if batch.header().is_control() {
            return Some(Vec::new());
        }

        let stored = batch.section();
        let section =
            quipu_compression::decompress(batch.codec(), &stored, DECOMPRESSED_BYTES_MAX).ok()?;
        self.work_bytes += section.len().saturating_sub(stored.len());

        let mut ids = Vec::new();
        for record in batch.records_of(section) {
            let (offset, record) = record.ok()?;
            self.work_bytes += RECORD_WORK_BYTES;
            if offset >= self.page.next {
                break;
            } else if offset < start {
                continue;
            }

            self.page.records_read += 1;
            let value = record.value.as_deref().unwrap_or_default();
            let attributes = Attributes::of(&record.headers, value);
            for id in [&attributes.id, &attributes.correlation_id].into_iter().flatten() {
                ids.push((offset.get(), IdHash::of(id)));
            }

            if self.matches(offset, &attributes) {
                self.add_event(offset, &record, attributes);
                if self.found_bytes >= PAGE_FOUND_BYTES {
                    self.page.next = offset.plus(1);
                }
            }
        }
        Some(ids)
    }

    fn matches(&self, offset: Offset, attributes: &Attributes<'_>) -> bool {
        let stated_id = match self.key {
            SearchKey::EventId(_) => attributes.id.as_deref(),
            SearchKey::CorrelationId(_) => {
                attributes.correlation_id.as_deref().or(attributes.id.as_deref())
            }
        };
        match stated_id {
            Some(id) => id == self.key.text(),
            None => self.key_offset == Some(offset.get()),
        }
    }

    fn add_event(&mut self, offset: Offset, record: &Record, attributes: Attributes<'_>) {
        let id = match attributes.id {
            Some(id) => id.into_owned(),
            None => format!("{}{offset}", self.position_prefix),
        };
        let event_type = match attributes.event_type {
            Some(event_type) => Some(event_type.into_owned()),
            None => record.value.as_deref().and_then(attributes::type_in),
        };
        let event = FoundEvent {
            offset,
            timestamp: record.timestamp,
            correlation_id: attributes.correlation_id.map_or_else(|| id.clone(), Cow::into_owned),
            id,
            causation_id: attributes.causation_id.map(Cow::into_owned),
            source: attributes.source.map(Cow::into_owned),
            event_type,
            headers: attributes::quipu_headers(&record.headers),
        };

        self.found_bytes += event_bytes(&event);
        self.page.events.push(event);
    }
}

/// Parses an offset only in the form in which a position has it: without a sign or leading zeros.
fn parse_offset(digits: &str) -> Option<u64> {
    let offset: u64 = digits.parse().ok()?;
    if offset.to_string() == digits { Some(offset) } else { None }
}

/// The estimated size of an event in a response.
fn event_bytes(event: &FoundEvent) -> usize {
    let text_bytes: usize = [&event.causation_id, &event.source, &event.event_type]
        .into_iter()
        .flatten()
        .chain([&event.id, &event.correlation_id])
        .chain(event.headers.keys())
        .chain(event.headers.values())
        .map(String::len)
        .sum();
    size_of::<FoundEvent>() + text_bytes
}
