//! The whole history of a partition, across its moves between shards.

use bytes::Bytes;
use quipu_partition::archive::{CatalogRef, Entry, ObjectName};
use quipu_types::Offset;
use quipu_types::record::{BatchHeader, HEADER_BYTES};

use crate::archive::plan::RETENTION_MS;
use crate::model::is_same_batch;

/// The largest error of a comparison of clocks.
const CLOCK_ERROR_MS: i64 = 2_000;

#[derive(Default)]
pub(crate) struct Log {
    /// Includes the trimmed ones.
    batches: Vec<Bytes>,
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// The highest log start that the operator has requested.
    pub(super) requested_start: Offset,
    /// Those of the catalog, and then those of the section.
    pub(super) entries: Vec<Entry>,
    pub(super) catalog: Option<CatalogRef>,
    /// Whether the deletion of the topic was requested.
    pub(super) may_be_deleted: bool,
}

impl Log {
    pub(super) fn append(&mut self, stored: Bytes) -> Result<(), String> {
        let header = header(&stored);
        if header.base_offset != self.end {
            return Err(format!("a batch gets offset {}, not {}", header.base_offset, self.end));
        }

        self.end = header.end_offset();
        self.batches.push(stored);
        Ok(())
    }

    /// Returns whether the trim deletes records because of their age.
    pub(super) fn trim(&mut self, to: Offset, now_ms: i64) -> Result<bool, String> {
        let unrequested = self.start.max(self.requested_start)..to;
        let expired_ms = (now_ms + CLOCK_ERROR_MS).saturating_sub_unsigned(RETENTION_MS);

        let mut next = unrequested.start;
        while next < to {
            let header = header(self.batch_at(next)?);
            if header.max_timestamp.get() > expired_ms {
                return Err(format!("a trim to {to} deletes offset {next}, which has not expired"));
            }
            next = header.end_offset();
        }

        self.start = self.start.max(to);
        Ok(!unrequested.is_empty())
    }

    pub(crate) fn check_acknowledged(&self, at: Offset, sent: &[u8]) -> Result<(), String> {
        let stored = self.batch_at(at)?;
        if header(stored).base_offset == at && stored[HEADER_BYTES..] == sent[HEADER_BYTES..] {
            return Ok(());
        }
        Err(format!("a batch was acknowledged at offset {at}, where the log has another"))
    }

    /// Checks that these are the log's batches from the one with `from` on. Returns their end.
    pub(crate) fn check_batches(&self, from: Offset, batches: &[Bytes]) -> Result<Offset, String> {
        if batches.is_empty() {
            return Err(format!("no batch has offset {from}"));
        }

        let mut next = from;
        for batch in batches {
            // Trimmed batches may have been erased.
            let end = header(batch).end_offset();
            if end > self.start {
                let retained = next.max(self.start);
                if !is_same_batch(batch, self.batch_at(retained)?, self.start) {
                    return Err(format!("the batch with offset {retained} differs from the log"));
                }
            }
            next = end;
        }
        Ok(next)
    }

    pub(super) fn retained_entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.end > self.start)
    }

    pub(super) fn needs(&self, name: ObjectName) -> bool {
        let is_catalog = self.catalog.is_some_and(|catalog| catalog.name() == name);
        let is_retained = self.retained_entries().any(|entry| entry.name() == name);
        (is_catalog || is_retained) && !self.may_be_deleted
    }

    /// Checks that the entries have every retained offset below the archive end.
    pub(super) fn check_covered(&self, archive_end: Offset) -> Result<(), String> {
        let mut next = self.start;
        for entry in self.retained_entries() {
            if entry.start <= next {
                next = entry.end;
            }
        }

        if next < archive_end {
            return Err(format!("the archive ends at {archive_end}, but lacks offset {next}"));
        }
        Ok(())
    }

    fn batch_at(&self, offset: Offset) -> Result<&Bytes, String> {
        let index = self.batches.partition_point(|batch| header(batch).end_offset() <= offset);
        self.batches.get(index).ok_or_else(|| format!("offset {offset} was never appended"))
    }
}

fn header(batch: &[u8]) -> BatchHeader {
    BatchHeader::decode(batch).expect("a stored batch has a header")
}
