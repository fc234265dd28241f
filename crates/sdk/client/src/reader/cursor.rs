//! Iterates over the records of a chunk.

use std::sync::Arc;

use quipu_compression as compression;
use quipu_types::Offset;
use quipu_types::limits::DECOMPRESSED_BYTES_MAX;
use quipu_types::record::{self, RecordsIter, ValidatedBatch};

use super::output::Chunk;
use crate::error::Corrupt;
use crate::metrics::{self, SkipReason};
use crate::record::Record;

/// A chunk that is being read.
#[derive(Debug)]
pub(crate) struct Cursor {
    pub(crate) chunk: Chunk,
    records: Option<RecordsIter>,
    /// The next offset that is expected.
    next: u64,
    /// The offset after the batch that is being read.
    batch_end: u64,
}

/// Events that cannot be decoded although their bytes are exactly as they were sent. Servers reject
/// such batches, but stored data may predate that check or be too large for a reader.
#[derive(Clone, Debug)]
pub struct Undecodable {
    /// The offset of the first of these events, and the reason.
    pub corrupt: Arc<Corrupt>,
    /// The first offset after these events.
    pub next: u64,
}

impl Undecodable {
    /// Logs and counts the skipped events, so that they are never skipped silently.
    pub(crate) fn skipped(&self, service: &str) {
        let Corrupt { topic, partition, offset, reason, .. } = &*self.corrupt;
        let events = self.next.saturating_sub(*offset);
        tracing::warn!(%topic, partition, offset, events, %reason, "skipping events that cannot be decoded");
        metrics::skipped(service, topic, SkipReason::Undecodable, events);
    }
}

impl Cursor {
    pub(crate) fn new(chunk: Chunk) -> Self {
        Self { next: chunk.from, batch_end: chunk.from, chunk, records: None }
    }

    fn read(&mut self) -> Result<Option<Record>, Undecodable> {
        loop {
            let Some(records) = &mut self.records else {
                let Some(batch) = self.chunk.batches.pop_front() else { return Ok(None) };
                let end = batch.header().base_offset.plus(u64::from(batch.record_count()));
                self.batch_end = end.get();
                self.records = self.open(&batch)?;
                continue;
            };
            match records.next() {
                None => self.records = None,
                Some(Err(error)) => return Err(self.undecodable(&error.to_string())),
                Some(Ok((offset, _))) if offset.get() < self.chunk.from => {}
                Some(Ok((offset, _))) if self.chunk.end.is_some_and(|end| offset.get() >= end) => {
                    return Ok(None);
                }
                Some(Ok((offset, record))) => return Ok(Some(self.record(offset, record))),
            }
        }
    }

    /// The records of a batch, or `None` for a control batch.
    fn open(&mut self, batch: &ValidatedBatch) -> Result<Option<RecordsIter>, Undecodable> {
        if batch.header().is_control() {
            return Ok(None);
        }
        compression::records(batch, DECOMPRESSED_BYTES_MAX)
            .map(Some)
            .map_err(|error| self.undecodable(&error.to_string()))
    }

    fn record(&mut self, offset: Offset, record: record::Record) -> Record {
        self.next = offset.get() + 1;
        Record {
            topic: self.chunk.topic.clone(),
            partition: self.chunk.id.index.get(),
            offset: offset.get(),
            timestamp: record.timestamp,
            key: record.key,
            value: record.value,
            headers: record.headers,
        }
    }

    /// Reports that the rest of the batch cannot be read. The next call continues after it.
    fn undecodable(&mut self, reason: &str) -> Undecodable {
        self.records = None;
        let corrupt = Corrupt {
            topic: self.chunk.topic.clone(),
            partition: self.chunk.id.index.get(),
            offset: self.next,
            address: self.chunk.address.to_string(),
            reason: reason.to_owned(),
        };
        self.next = self.next.max(self.batch_end);
        Undecodable { corrupt: Arc::new(corrupt), next: self.next }
    }
}

impl Iterator for Cursor {
    type Item = Result<Record, Undecodable>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}
