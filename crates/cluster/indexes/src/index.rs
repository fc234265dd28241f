//! The rows of one kind in one partition, and how they follow its log. All calls block.

use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;

use quipu_kv::{Change, IndexTable, WriteBatch};
use quipu_partition::PartitionHandle;
use quipu_partition::archive::Location;
use quipu_types::{Offset, PartitionId, Progress};
use tokio::sync::watch;

use crate::delays::unstable::UnstableMarkers;
use crate::error::{IndexError, Result};
use crate::kind::Kind;
use crate::row::{self, Coverage, Row};
use crate::streams::labels::{self, CLOSED, OPEN, TALLY};

/// How many bytes of the log one step indexes. [`STEP_ROWS`] is the number of rows that one step
/// checks for deletion. Both are small, because calls for the partition wait during a step.
const STEP_BYTES: usize = 256 << 10;
const STEP_ROWS: usize = 2_000;

/// The role of this node's replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    Follower,
}

pub(crate) struct Index {
    pub(crate) table: Arc<IndexTable>,
    kind: Kind,
    pub(crate) id: PartitionId,
    /// The range of the log that is indexed. `None` if the partition has no rows.
    coverage: Option<Coverage>,
    /// Identifies, by its progress channel, the local copy of the partition against which
    /// `coverage` was verified. `None` if it is not verified.
    verified: Option<watch::Receiver<Progress>>,
    /// The log start and the high watermark at the last step.
    log: Progress,
    /// The range of the log that should be indexed, as of the last step.
    wanted: Range<Offset>,
    /// Where a new back-fill starts: at the local start, unless archived records are wanted.
    backfill_start: Offset,
    /// What a back-fill in progress has indexed below `coverage`. A restart repeats it.
    backfilled: Option<Range<Offset>>,
    /// The key at which the deletion of rows below the log start continues, if one is in progress.
    next_prune_key: Option<Vec<u8>>,
    pub(crate) unstable: UnstableMarkers,
}

impl Index {
    pub(crate) fn new(table: Arc<IndexTable>, kind: Kind, id: PartitionId) -> Self {
        Self {
            table,
            kind,
            id,
            coverage: None,
            verified: None,
            log: Progress::default(),
            wanted: Offset::ZERO..Offset::ZERO,
            backfill_start: Offset::ZERO,
            backfilled: None,
            next_prune_key: None,
            unstable: UnstableMarkers::default(),
        }
    }

    /// Indexes the next records, and returns how many remain. On a leader, 0 means that lookups see
    /// the whole log as it was at the call. A follower also gets 0 if its log is behind the index,
    /// and indexes nothing until the log has caught up.
    pub(crate) fn step(&mut self, handle: &PartitionHandle, role: Role) -> Result<u64> {
        let Some(start) = self.kind.start(handle) else { return Ok(0) };
        self.observe(handle, role, start)?;
        if self.verified.is_none() {
            return Ok(0);
        }
        let lag = self.step_toward(handle, &self.wanted.clone())?;
        self.note_archive(handle)?;
        Ok(lag)
    }

    /// Like [`Self::step`] on a leader, but only for the records in `needed`.
    pub(crate) fn step_for(
        &mut self,
        handle: &PartitionHandle,
        needed: &Range<Offset>,
    ) -> Result<u64> {
        let start = self.kind.start(handle).map_or(needed.start, |it| it.min(needed.start));
        self.observe(handle, Role::Leader, start)?;
        self.step_toward(handle, needed)
    }

    /// Notes the state of the log, and discards rows that cannot be continued.
    fn observe(&mut self, handle: &PartitionHandle, role: Role, start: Offset) -> Result<()> {
        self.log = handle.progress();
        let end = self.kind.end(handle).max(self.log_start());
        self.wanted = start.clamp(self.log_start(), end)..end;
        self.backfill_start = handle.local_start().min(self.wanted.start);

        self.verify(handle, role)?;
        // Labels are folded in the order of the log, so they allow no back-fill.
        let starts_too_late = self.kind == Kind::Streams && self.starts_above(start);
        if self.verified.is_some() && (starts_too_late || self.end() < self.log_start()) {
            self.clear()?;
        }
        Ok(())
    }

    fn step_toward(&mut self, handle: &PartitionHandle, needed: &Range<Offset>) -> Result<u64> {
        if self.end() < needed.end.min(self.wanted.end) {
            self.extend(handle)?;
        }
        if self.starts_above(needed.start) {
            self.backfill(handle)?;
        }
        Ok(self.missing(needed))
    }

    pub(crate) fn log_start(&self) -> Offset {
        self.log.log_start()
    }

    /// The offsets whose rows are all present.
    pub(crate) fn covered(&self) -> Range<Offset> {
        match self.coverage {
            Some(coverage) => coverage.start..coverage.end,
            None => self.wanted.start..self.wanted.start,
        }
    }

    pub(crate) fn end(&self) -> Offset {
        self.covered().end
    }

    pub(crate) fn lag(&self) -> u64 {
        self.missing(&self.wanted)
    }

    /// How many records must be indexed before `needed` is covered.
    fn missing(&self, needed: &Range<Offset>) -> u64 {
        let mut missing = needed.end.get().saturating_sub(self.end().get());
        if self.starts_above(needed.start) {
            missing += self.covered().start.get() - self.backfilled().end.get();
        }
        missing
    }

    /// Whether the log has records from `offset` on that lie below the coverage.
    fn starts_above(&self, offset: Offset) -> bool {
        offset.max(self.log_start()) < self.covered().start
    }

    /// A back-fill starts again if a trim overtakes it.
    fn backfilled(&self) -> Range<Offset> {
        match &self.backfilled {
            Some(done) if done.end >= self.log_start() => done.clone(),
            Some(_) | None => self.backfill_start..self.backfill_start,
        }
    }

    /// Discards the rows if they are those of another log: `quipu recover` and a relaxed
    /// `journal.flush` can assign offsets again. `verified` is `None` afterwards if that cannot be
    /// decided yet, because the log is behind or the last indexed batch must be loaded.
    fn verify(&mut self, handle: &PartitionHandle, role: Role) -> Result<()> {
        let copy = handle.watch();
        if self.verified.as_ref().is_some_and(|it| it.same_channel(&copy)) {
            return Ok(());
        }

        self.verified = None;
        self.unstable = UnstableMarkers::default();
        self.backfilled = None;
        self.next_prune_key = None;
        self.coverage = self.get(&self.kind.keys().coverage(self.id))?;
        if let Some(coverage) = self.coverage {
            let end = coverage.end;
            let is_behind = self.wanted.end < end;
            if is_behind && role == Role::Follower {
                return Ok(());
            }
            if is_behind || !has_last_batch(handle, coverage)? {
                tracing::info!(partition = %self.id, kind = ?self.kind, %end, "the log lacks the last indexed batch; indexing it again");
                self.clear()?;
            }
        }

        self.verified = Some(copy);
        Ok(())
    }

    /// Keeps [`Coverage::archived_in`] current.
    fn note_archive(&mut self, handle: &PartitionHandle) -> Result<()> {
        let Some(coverage) = self.coverage else { return Ok(()) };
        let archived_in = archived_in(handle, coverage.end);
        if archived_in == coverage.archived_in {
            return Ok(());
        }
        self.write(WriteBatch::new(), Some(Coverage { archived_in, ..coverage }))
    }

    fn extend(&mut self, handle: &PartitionHandle) -> Result<()> {
        let from = self.end();
        let derived = self.kind.derive(handle, from..self.wanted.end, STEP_BYTES)?;

        let mut rows = WriteBatch::new();
        for (key, value) in derived.rows {
            rows.push(Change::Put(key, value));
        }

        let start = self.coverage.map_or(from, |it| it.start);
        labels::fold(&self.table, handle, start, &derived.events, &mut rows)?;
        let coverage =
            Coverage { start, end: derived.end, checksum: derived.checksum, archived_in: None };
        self.write(rows, Some(coverage))?;
        self.unstable.drop_below(derived.end);
        Ok(())
    }

    /// Indexes some records below the coverage, which stays usable meanwhile.
    fn backfill(&mut self, handle: &PartitionHandle) -> Result<()> {
        let mut coverage = self.coverage.expect("without rows, it starts where it is needed");
        let done = self.backfilled();
        let derived = self.kind.derive(handle, done.end..coverage.start, STEP_BYTES)?;

        let mut rows = WriteBatch::new();
        for (key, value) in derived.rows {
            if !self.has_later_row(&key, &value)? {
                rows.push(Change::Put(key, value));
            }
        }

        // A pass of pruning would delete the new rows.
        self.next_prune_key = None;
        let is_complete = derived.end >= coverage.start;
        if is_complete {
            coverage.start = done.start;
        }
        self.write(rows, Some(coverage))?;
        self.backfilled = (!is_complete).then_some(done.start..derived.end);
        Ok(())
    }

    fn has_later_row(&self, key: &[u8], value: &[u8]) -> Result<bool> {
        let Some(stored) = self.table.get(key)? else { return Ok(false) };
        Ok(self.kind.offset_of(&stored)? > self.kind.offset_of(value)?)
    }

    /// Deletes some rows below the log start, and returns whether more may remain. A pass reads all
    /// rows, so it starts only when a quarter of them can be deleted.
    pub(crate) fn prune(&mut self, handle: &PartitionHandle) -> Result<bool> {
        let Some(mut coverage) = self.coverage else { return Ok(false) };
        if self.verified.is_none() {
            return Ok(false);
        }

        let new_start = self.kind.prune_below(handle, self.log_start());
        let trimmed_records = new_start.get().saturating_sub(coverage.start.get());
        let covered_records = coverage.end.get() - coverage.start.get();
        if self.next_prune_key.is_none() && trimmed_records <= covered_records / 4 {
            return Ok(false);
        }

        let keys = self.kind.keys().all_rows(self.id);
        let mut deletions = WriteBatch::new();
        if self.next_prune_key.is_none() {
            // A new pass starts.
            coverage.start = new_start;
            self.backfilled = None;
        }
        let from = self.next_prune_key.take().unwrap_or(keys.start);

        let page = self.table.range(&from, keys.end, STEP_ROWS)?;
        self.next_prune_key = page.get(STEP_ROWS - 1).map(|(key, _)| key.to_vec());
        for (key, value) in page {
            if self.kind.offset_of(&value)? < coverage.start {
                deletions.push(Change::Delete(key.into()));
            }
        }

        self.write(deletions, Some(coverage))?;
        Ok(self.next_prune_key.is_some())
    }

    /// Deletes some rows of erased records, from the key `from` on. Returns where to continue.
    pub(crate) fn remove(
        &mut self,
        from: &[u8],
        is_erased: impl Fn(Offset) -> bool,
    ) -> Result<Option<Vec<u8>>> {
        let page = self.table.range(from, self.kind.keys().all_rows(self.id).end, STEP_ROWS)?;
        let next_key = page.get(STEP_ROWS - 1).map(|(key, _)| key.to_vec());

        let mut deletions = WriteBatch::new();
        for (key, value) in page {
            let id = self.id;
            let is_in = |section| labels::is_in_section(&key, id, section);
            if !is_erased(self.kind.offset_of(&value)?) || is_in(TALLY) {
                continue;
            }
            // The index was behind and has missed the stream's deletion, so its tallies may be wrong.
            if is_in(OPEN) || is_in(CLOSED) {
                self.clear()?;
                return Ok(None);
            }
            deletions.push(Change::Delete(key.into()));
        }

        self.table.write(deletions)?;
        Ok(next_key)
    }

    pub(crate) fn clear(&mut self) -> Result<()> {
        self.unstable = UnstableMarkers::default();
        self.backfilled = None;
        self.next_prune_key = None;

        let mut rows = WriteBatch::new();
        rows.push(Change::DeleteRange(self.kind.keys().all_rows(self.id)));
        self.write(rows, None)
    }

    fn write(&mut self, mut rows: WriteBatch, coverage: Option<Coverage>) -> Result<()> {
        let key = self.kind.keys().coverage(self.id);
        rows.push(match coverage {
            Some(coverage) => Change::Put(key, coverage.encode()),
            None => Change::Delete(key),
        });
        self.table.write(rows)?;
        self.coverage = coverage;
        Ok(())
    }

    /// Whether the database has rows of this index, verified or not.
    pub(crate) fn is_stored(&self) -> Result<bool> {
        Ok(self.table.get(&self.kind.keys().coverage(self.id))?.is_some())
    }

    pub(crate) fn get<T: Row>(&self, key: &[u8]) -> Result<Option<T>> {
        self.table.get(key)?.as_deref().map(row::decode).transpose()
    }
}

/// Whether the log has the batch with which a coverage ends.
fn has_last_batch(handle: &PartitionHandle, coverage: Coverage) -> Result<bool> {
    let end = coverage.end;
    if coverage.archived_in.is_some() && coverage.archived_in == archived_in(handle, end) {
        return Ok(true);
    }
    let checksum = handle.checksum_before(end).map_err(|error| IndexError::of_log(end, &error))?;
    Ok(checksum == Some(coverage.checksum))
}

/// The start of the digest of the object or the catalog that has the offset before `end`.
fn archived_in(handle: &PartitionHandle, end: Offset) -> Option<NonZeroU64> {
    let last = Offset::new(end.get().checked_sub(1)?);
    let digest = match handle.archive().locate(last)? {
        Location::Object(entry) => entry.digest,
        Location::Catalog(catalog) => catalog.digest,
    };
    NonZeroU64::new(u64::from_be_bytes(*digest.first_chunk()?))
}
