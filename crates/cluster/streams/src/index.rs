//! The rows of one partition: how they follow its log, and how they are searched. All calls block.

use std::sync::Arc;

use bytes::Bytes;
use quipu_kv::{Change, IndexTable, WriteBatch};
use quipu_partition::PartitionHandle;
use quipu_types::record::{BatchHeader, Codec, HEADER_BYTES, RecordsIter};
use quipu_types::stream::{Entry, Head, StreamError};
use quipu_types::{Offset, PartitionId, Progress};
use tokio::sync::watch;

use crate::error::StreamsError;
use crate::row::{self, Coverage, EventRow, Row};

#[cfg(test)]
mod tests;

/// How many bytes of the log one step indexes. [`STEP_ROWS`] is the number of rows that one step
/// checks for deletion. Both are small, because calls for the partition wait during a step.
const STEP_BYTES: usize = 256 << 10;
const STEP_ROWS: usize = 2_000;

type Result<T> = std::result::Result<T, StreamsError>;

/// The role of this node's replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    Follower,
}

pub(crate) struct Index {
    table: Arc<IndexTable>,
    id: PartitionId,
    /// The range of the log that is indexed. `None` if the partition has no rows.
    coverage: Option<Coverage>,
    /// Identifies, by its progress channel, the local copy of the partition against which
    /// `coverage` was verified. `None` if it is not verified.
    verified: Option<watch::Receiver<Progress>>,
    /// The log start and the high watermark at the last step. Lookups ignore rows below that start.
    log: Progress,
    /// The key at which the deletion of rows below the log start continues, if one is in progress.
    next_prune_key: Option<Vec<u8>>,
}

impl Index {
    pub(crate) fn new(table: Arc<IndexTable>, id: PartitionId) -> Self {
        Self {
            table,
            id,
            coverage: None,
            verified: None,
            log: Progress::default(),
            next_prune_key: None,
        }
    }

    /// Indexes the next records, and returns how many remain. On a leader, 0 means that lookups see
    /// the whole log as it was at the call. A follower also gets 0 if its log is behind the index,
    /// and indexes nothing until the log has caught up.
    pub(crate) fn step(&mut self, handle: &PartitionHandle, role: Role) -> Result<u64> {
        self.log = handle.progress();
        self.verify(handle, role)?;
        if self.verified.is_none() {
            return Ok(0);
        }

        if self.end() < self.log.log_start() {
            self.clear()?;
        }
        if self.lag() > 0 {
            self.extend(handle)?;
        }
        Ok(self.lag())
    }

    pub(crate) fn end(&self) -> Offset {
        self.coverage.map_or_else(|| self.log.log_start(), |it| it.end)
    }

    pub(crate) fn lag(&self) -> u64 {
        self.log.high_watermark().get().saturating_sub(self.end().get())
    }

    /// Discards the rows if they are those of another log: `quipu recover` and a relaxed
    /// `journal.flush` can assign offsets again. `verified` is `None` afterwards if that cannot be
    /// decided yet.
    fn verify(&mut self, handle: &PartitionHandle, role: Role) -> Result<()> {
        let copy = handle.watch();
        if self.verified.as_ref().is_some_and(|it| it.same_channel(&copy)) {
            return Ok(());
        }

        self.verified = None;
        self.next_prune_key = None;
        self.coverage = self.get(&row::coverage_key(self.id))?;
        if let Some(Coverage { start, end, checksum }) = self.coverage {
            let is_behind = self.log.high_watermark() < end || self.log.log_start() < start;
            if is_behind && role == Role::Follower {
                return Ok(());
            }
            if is_behind || handle.checksum_before(end) != Some(checksum) {
                tracing::info!(partition = %self.id, %end, "the log lacks the last indexed batch; indexing its streams again");
                self.clear()?;
            }
        }

        self.verified = Some(copy);
        Ok(())
    }

    fn extend(&mut self, handle: &PartitionHandle) -> Result<()> {
        let from = self.end();
        let mut rows = WriteBatch::new();
        let mut coverage =
            self.coverage.unwrap_or(Coverage { start: from, end: from, checksum: 0 });

        for (header, section) in read_batches(handle, from, STEP_BYTES)? {
            if header.base_offset >= self.log.high_watermark() {
                break;
            }

            coverage.end = header.end_offset();
            coverage.checksum = header.crc;
            // Skip compressed batches. The leader never compresses the events of a stream, so a
            // compressed batch has only redriven copies.
            if header.codec() != Some(Codec::None) {
                continue;
            }
            for (offset, record) in RecordsIter::new(header, section).flatten() {
                let Some(Entry { stream, id, head }) = Entry::of(&record) else { break };
                let value = EventRow { offset, head }.encode();
                let mut put = |key| rows.push(Change::Put(key, value.clone()));
                put(row::revision_key(self.id, stream, head.revision));
                put(row::id_key(self.id, stream, id));
                // The events of a batch belong to one stream, so the last one is its head.
                if offset.plus(1) == coverage.end {
                    put(row::head_key(self.id, stream));
                }
            }
        }

        self.write(rows, Some(coverage))
    }

    /// Deletes some rows below the log start, and returns whether more may remain. A pass reads all
    /// rows, so it starts only when a quarter of them can be deleted.
    pub(crate) fn prune(&mut self) -> Result<bool> {
        let Some(mut coverage) = self.coverage else { return Ok(false) };
        if self.verified.is_none() {
            return Ok(false);
        }

        let log_start = self.log.log_start();
        let trimmed_records = log_start.get().saturating_sub(coverage.start.get());
        let covered_records = coverage.end.get() - coverage.start.get();
        if self.next_prune_key.is_none() && trimmed_records <= covered_records / 4 {
            return Ok(false);
        }

        let keys = row::event_keys(self.id);
        let mut deletions = WriteBatch::new();
        if self.next_prune_key.is_none() {
            // A new pass starts.
            coverage.start = log_start;
        }
        let from = self.next_prune_key.take().unwrap_or(keys.start);

        let page = self.table.range(&from, keys.end, STEP_ROWS)?;
        self.next_prune_key = page.get(STEP_ROWS - 1).map(|(key, _)| key.to_vec());
        for (key, value) in page {
            if decode::<EventRow>(value)?.offset < coverage.start {
                deletions.push(Change::Delete(key.into()));
            }
        }

        self.write(deletions, Some(coverage))?;
        Ok(self.next_prune_key.is_some())
    }

    /// Deletes some rows of erased events, from the key `from` on. Returns where to continue.
    pub(crate) fn remove(
        &self,
        from: &[u8],
        is_erased: impl Fn(Offset) -> bool,
    ) -> Result<Option<Vec<u8>>> {
        let page = self.table.range(from, row::event_keys(self.id).end, STEP_ROWS)?;
        let next_key = page.get(STEP_ROWS - 1).map(|(key, _)| key.to_vec());

        let mut deletions = WriteBatch::new();
        for (key, value) in page {
            if is_erased(decode::<EventRow>(value)?.offset) {
                deletions.push(Change::Delete(key.into()));
            }
        }

        self.table.write(deletions)?;
        Ok(next_key)
    }

    pub(crate) fn clear(&mut self) -> Result<()> {
        let mut rows = WriteBatch::new();
        rows.push(Change::DeleteRange(row::event_keys(self.id)));
        self.write(rows, None)
    }

    fn write(&mut self, mut rows: WriteBatch, coverage: Option<Coverage>) -> Result<()> {
        let key = row::coverage_key(self.id);
        rows.push(match coverage {
            Some(coverage) => Change::Put(key, coverage.encode()),
            None => Change::Delete(key),
        });
        self.table.write(rows)?;
        self.coverage = coverage;
        Ok(())
    }

    fn get<T: Row>(&self, key: &[u8]) -> Result<Option<T>> {
        self.table.get(key)?.map(decode).transpose()
    }

    fn retained(&self, key: &[u8]) -> Result<Option<EventRow>> {
        Ok(self.get(key)?.filter(|row: &EventRow| row.offset >= self.log.log_start()))
    }

    pub(crate) fn head(&self, stream: &str) -> Result<Head> {
        let row = self.retained(&row::head_key(self.id, stream.as_bytes()))?;
        Ok(row.map(|row| row.head).unwrap_or_default())
    }

    /// The revision and offset of the event with an id.
    pub(crate) fn find(&self, stream: &str, id: &[u8]) -> Result<Option<(u64, Offset)>> {
        let row = self.retained(&row::id_key(self.id, stream.as_bytes(), id))?;
        Ok(row.map(|row| (row.head.revision, row.offset)))
    }

    /// The offset of a revision that is not above the head.
    pub(crate) fn offset(&self, stream: &str, revision: u64) -> Result<Offset> {
        let row_of =
            |revision| self.retained(&row::revision_key(self.id, stream.as_bytes(), revision));
        if let Some(row) = row_of(revision)? {
            return Ok(row.offset);
        }

        // The event was trimmed. Bisect for the first revision that is retained, to report it.
        let mut missing = revision;
        let mut first = self.head(stream)?.revision;
        while missing + 1 < first {
            let middle = missing.midpoint(first);
            if row_of(middle)?.is_some() {
                first = middle;
            } else {
                missing = middle;
            }
        }
        Err(StreamError::Truncated { stream: stream.to_owned(), first }.into())
    }
}

fn decode<T: Row>(bytes: Bytes) -> Result<T> {
    T::decode(&bytes).ok_or_else(|| StreamsError::damaged_index("a row is malformed"))
}

/// The headers and the records of stored batches, from the one that contains `from`.
pub(crate) fn read_batches(
    handle: &PartitionHandle,
    from: Offset,
    bytes_max: usize,
) -> Result<impl Iterator<Item = (BatchHeader, Bytes)>> {
    let stored =
        handle.read(from, bytes_max).map_err(|error| StreamsError::of_log(from, &error))?;
    Ok(stored.into_iter().map(|batch| {
        let header = BatchHeader::decode(&batch).expect("the log has verified it");
        (header, batch.slice(HEADER_BYTES..))
    }))
}
