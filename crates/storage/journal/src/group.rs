//! The in-memory state of one Raft group. Appended entries are readable immediately, whether or not
//! they are durable.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quipu_types::{EntryId, LogIndex, ShardId};

use crate::index::{Index, Slot};
use crate::ledger::RaftGroupLedger;
use crate::width::{to_u64, to_usize};
use crate::{JournalEntry, JournalPosition, Payload};

/// Payload bytes held in memory by all Raft groups.
pub(crate) type TailBytes = Arc<AtomicUsize>;

pub(crate) struct RaftGroup {
    pub(crate) shard: ShardId,
    state: Mutex<RaftGroupInner>,
}

/// The contents of a Raft group. Entry positions are filled in once the writer has written them.
pub(crate) struct RaftGroupInner {
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<Bytes>,
    pub(crate) purged: Option<EntryId>,
    pub(crate) index: Index,
    /// Payloads of the newest entries.
    tail: VecDeque<Payload>,
    tail_bytes: usize,
    all_tail_bytes: TailBytes,
    /// Entries before this index are written. Later ones are still queued.
    written_end: u64,
    /// Entries before this index are durable.
    durable_end: u64,
    /// Entries before this index have been applied, or `None` if the caller has not reported any.
    /// Later entries will be read again soon.
    applied_end: Option<u64>,
    /// For each truncation that the writer has not processed yet, the first index that the
    /// truncation discards. The writer may still write queued entries at or after such an index.
    /// Those entries have already been discarded, and their indexes may now belong to other
    /// entries, so their positions must not be recorded.
    truncations: VecDeque<u64>,
    /// See [`crate::RaftGroupState::doubted`].
    pub(crate) doubted: Option<EntryId>,
    pub(crate) is_removed: bool,
}

/// Which durable payloads may be evicted from memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evictable {
    /// Only the applied payloads. If the Raft group has not reported any apply, all payloads.
    Applied,
    All,
}

/// Where to find one entry.
pub(crate) enum EntryLocation {
    Memory(JournalEntry),
    Disk { id: EntryId, position: JournalPosition, payload_bytes: usize },
}

impl RaftGroup {
    pub(crate) fn new(shard: ShardId, all_tail_bytes: TailBytes) -> Self {
        Self::recovered(shard, &RaftGroupLedger::default(), Index::default(), all_tail_bytes)
    }

    pub(crate) fn recovered(
        shard: ShardId,
        ledger: &RaftGroupLedger,
        index: Index,
        all_tail_bytes: TailBytes,
    ) -> Self {
        let purged_end = ledger.purged.map_or(0, |purged| purged.index.next().get());
        let end = if index.is_empty() { purged_end } else { index.end() };
        let state = Mutex::new(RaftGroupInner {
            vote: ledger.vote.clone(),
            committed: ledger.committed.clone(),
            purged: ledger.purged,
            index,
            tail: VecDeque::new(),
            tail_bytes: 0,
            all_tail_bytes,
            written_end: end,
            durable_end: end,
            applied_end: None,
            truncations: VecDeque::new(),
            doubted: None,
            is_removed: false,
        });
        Self { shard, state }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, RaftGroupInner> {
        self.state.lock()
    }
}

impl RaftGroupInner {
    pub(crate) fn last(&self) -> Option<EntryId> {
        self.index.last_id().or(self.purged)
    }

    pub(crate) fn durable_index(&self) -> Option<LogIndex> {
        self.durable_end.checked_sub(1).map(LogIndex::new)
    }

    pub(crate) fn tail_bytes(&self) -> usize {
        self.tail_bytes
    }

    /// Adds entries after the last.
    pub(crate) fn append(&mut self, entries: &[JournalEntry]) {
        for JournalEntry { id, payload } in entries {
            if let Some(last) = self.last() {
                assert_eq!(
                    id.index,
                    last.index.next(),
                    "entry {id} does not follow {last}: truncate first"
                );
                assert!(id.term >= last.term, "the term of entry {id} is below that of {last}");
            }
            self.index.push(id.index, Slot::new(id.term, payload.len()));
            self.tail.push_back(payload.clone());
            self.tail_bytes += payload.len();
            self.all_tail_bytes.fetch_add(payload.len(), Ordering::Relaxed);
        }
    }

    /// Drops the entries after `last_kept`. Returns whether there were any.
    pub(crate) fn truncate_after(&mut self, last_kept: Option<LogIndex>) -> bool {
        let purged_end = self.purged.map_or(0, |purged| purged.index.next().get());
        let end = last_kept.map_or(0, |last| last.next().get()).max(purged_end);
        if self.index.is_empty() || end >= self.index.end() {
            return false;
        }

        let entries_before = self.index.len();
        self.index.truncate(end);
        for _ in self.index.len()..entries_before {
            // Older entries may already be evicted from memory.
            if let Some(payload) = self.tail.pop_back() {
                self.release_memory(&payload);
            }
        }

        self.written_end = self.written_end.min(end);
        self.durable_end = self.durable_end.min(end);
        self.truncations.push_back(end);
        true
    }

    /// Drops the entries up to `upto`. Returns whether the purge point moved.
    pub(crate) fn purge(&mut self, upto: EntryId) -> bool {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return false;
        }

        let first = upto.index.next().get();
        self.purged = Some(upto);
        self.index.drop_before(first);
        self.trim_tail();
        self.written_end = self.written_end.max(first);
        self.durable_end = self.durable_end.max(first);
        true
    }

    /// Permanently drops all state.
    pub(crate) fn remove(&mut self) {
        self.is_removed = true;
        self.vote = None;
        self.committed = None;
        self.purged = None;
        self.index = Index::default();
        self.trim_tail();
        self.written_end = 0;
        self.durable_end = 0;
    }

    /// Records the positions at which the writer wrote the entries from `first` on.
    pub(crate) fn mark_written(&mut self, first: LogIndex, positions: &[JournalPosition]) {
        if self.is_removed {
            return;
        }

        let live_end = self.truncations.iter().copied().fold(self.index.end(), u64::min);
        for (index, position) in (first.get()..live_end).zip(positions) {
            if let Some(slot) = self.index.get_mut(LogIndex::new(index)) {
                slot.set_position(*position);
            }
        }

        let end = (first.get() + to_u64(positions.len())).min(live_end);
        self.written_end = self.written_end.max(end);
    }

    /// Records that the writer has written the oldest truncation.
    pub(crate) fn mark_truncation_written(&mut self) {
        self.truncations.pop_front();
    }

    /// Records that everything written is durable.
    pub(crate) fn mark_flushed(&mut self) {
        self.durable_end = self.durable_end.max(self.written_end);
    }

    pub(crate) fn mark_applied(&mut self, upto: LogIndex) {
        let end = upto.next().get();
        self.applied_end = Some(self.applied_end.map_or(end, |previous_end| previous_end.max(end)));
    }

    /// Evicts about `bytes` bytes of durable payloads from memory, oldest first.
    pub(crate) fn evict(&mut self, bytes: usize, evictable: Evictable) {
        let mut end = self.durable_end;
        if evictable == Evictable::Applied
            && let Some(applied_end) = self.applied_end
        {
            end = end.min(applied_end);
        }

        let mut remaining_bytes = bytes;
        while remaining_bytes > 0 && self.tail_start() < end {
            let Some(evicted) = self.tail.pop_front() else { break };
            remaining_bytes = remaining_bytes.saturating_sub(evicted.len().max(1));
            self.release_memory(&evicted);
        }
    }

    /// Finds consecutive entries from the start of `range`, up to `bytes_max` payload bytes.
    /// Returns at least one entry if the first entry of the range is live (neither purged nor
    /// truncated).
    pub(crate) fn locate(&self, range: Range<u64>, bytes_max: usize) -> Vec<EntryLocation> {
        let tail_start = self.tail_start();
        let mut locations = Vec::new();
        let mut bytes = 0_usize;
        if range.start < self.index.range().start {
            return locations;
        }

        for at in range.start..range.end.min(self.index.end()) {
            let index = LogIndex::new(at);
            let slot = self.index.get(index).expect("within the live range");
            bytes = bytes.saturating_add(slot.payload_bytes());
            if bytes > bytes_max && !locations.is_empty() {
                break;
            }

            let id = EntryId::new(slot.term(), index);
            locations.push(match at.checked_sub(tail_start) {
                Some(offset) => {
                    let payload = self.tail[to_usize(offset)].clone();
                    EntryLocation::Memory(JournalEntry { id, payload })
                }
                None => EntryLocation::Disk {
                    id,
                    position: slot
                        .position()
                        .expect("only written entries are evicted from memory"),
                    payload_bytes: slot.payload_bytes(),
                },
            });
        }
        locations
    }

    /// Index of the first entry that is in memory.
    pub(crate) fn tail_start(&self) -> u64 {
        self.index.end() - to_u64(self.tail.len())
    }

    fn trim_tail(&mut self) {
        while self.tail.len() > self.index.len()
            && let Some(payload) = self.tail.pop_front()
        {
            self.release_memory(&payload);
        }
    }

    fn release_memory(&mut self, payload: &Payload) {
        let bytes = payload.len();
        self.tail_bytes -= bytes;
        self.all_tail_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for RaftGroupInner {
    fn drop(&mut self) {
        self.all_tail_bytes.fetch_sub(self.tail_bytes, Ordering::Relaxed);
    }
}
