//! A shard's handle to the journal.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quipu_types::{EntryId, LogIndex, ShardId};

use crate::frame::{Frame, HEADER_BYTES, Kind};
use crate::group::{EntryLocation, RaftGroup, RaftGroupInner};
use crate::queue::Op;
use crate::shared::{Expiry, Shared};
use crate::{Damage, FlushFailed, JournalPosition, Payload, ReadError};

/// One Raft entry. Its payload is opaque to the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalEntry {
    /// Term and index.
    pub id: EntryId,
    /// Its bytes.
    pub payload: Payload,
}

/// The callback that reports the result of a flush. It is called once, on the writer's thread, or
/// on the caller's thread if the journal is closed. It must be short and must not block.
pub type FlushCallback = Box<dyn FnOnce(Result<(), FlushFailed>) + Send>;

/// The current state of a Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftGroupState {
    /// The last vote saved.
    pub vote: Option<Bytes>,
    /// The committed log id that was saved last. It is written lazily, so after a crash it may be
    /// older than the id that was last saved before the crash.
    pub committed: Option<Bytes>,
    /// Entries up to here were purged.
    pub purged: Option<EntryId>,
    /// The last entry, or `purged` when there is none.
    pub last: Option<EntryId>,
    /// The first live entry, that is, the first entry that has not been purged.
    pub first: Option<LogIndex>,
    /// An entry that recovery truncated at the last start, although it may once have been complete
    /// and acknowledged. It becomes `None` once the log reaches that entry again.
    pub doubted: Option<EntryId>,
}

/// One Raft group's part of the journal.
///
/// - Order: the operations of one Raft group take effect in call order, in memory and on disk.
///   Callbacks fire in call order across all Raft groups.
/// - No call blocks except [`Self::read`], which may read from disk.
/// - The in-memory state changes immediately, before it is durable, so a caller must acknowledge
///   only from the callback.
#[derive(Clone)]
pub struct RaftGroupJournal {
    shared: Arc<Shared>,
    group: Arc<RaftGroup>,
}

impl RaftGroupJournal {
    pub(crate) fn new(shared: Arc<Shared>, group: Arc<RaftGroup>) -> Self {
        Self { shared, group }
    }

    /// The Raft group's shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.group.shard
    }

    /// The Raft group's current state. Right after a start, this is the recovered state.
    #[must_use]
    pub fn state(&self) -> RaftGroupState {
        let inner = self.group.lock();
        RaftGroupState {
            vote: inner.vote.clone(),
            committed: inner.committed.clone(),
            purged: inner.purged,
            last: inner.last(),
            first: inner.index.first_index(),
            doubted: inner.doubted.filter(|doubted| inner.last() < Some(*doubted)),
        }
    }

    /// Clears `doubted`, the entry that recovery may have lost. It is called when no leader has
    /// sent that entry in time, so that the replica can vote again.
    pub fn clear_possibly_lost(&self) {
        self.group.lock().doubted = None;
    }

    /// Appends entries after the last one. They are readable immediately, and durable when the
    /// callback fires.
    ///
    /// # Panics
    /// If an entry does not follow the last one. Truncate before overwriting.
    pub fn append(&self, entries: Vec<JournalEntry>, on_flushed: FlushCallback) {
        self.change(|inner| {
            if inner.is_removed {
                return Some(refuse(on_flushed));
            }
            inner.append(&entries);
            Some(Op::Append { group: Arc::clone(&self.group), entries, on_flushed })
        });
    }

    /// Replaces the vote. It is flushed immediately under every flush policy.
    pub fn save_vote(&self, vote: Bytes, on_flushed: FlushCallback) {
        self.change(|inner| {
            if inner.is_removed {
                return Some(refuse(on_flushed));
            }
            inner.vote = Some(vote.clone());
            Some(Op::Vote { shard: self.group.shard, vote, on_flushed })
        });
    }

    /// Replaces the committed id. It is written with the next write of any Raft group, or when the
    /// journal closes.
    pub fn save_committed(&self, committed: Bytes) {
        let mut inner = self.group.lock();
        if !inner.is_removed {
            inner.committed = Some(committed.clone());
            self.shared.queue.defer_committed(self.group.shard, committed);
        }
    }

    /// Drops the entries after `last_kept`, or all entries for `None`. The truncation is durable no
    /// later than the next append.
    ///
    /// # Panics
    /// When that would drop purged entries.
    pub fn truncate_after(&self, last_kept: Option<LogIndex>) {
        self.change(|inner| {
            if let (Some(purged), Some(last_kept)) = (inner.purged, last_kept) {
                assert!(last_kept >= purged.index, "truncate after {last_kept}, purged {purged}");
            }

            let has_truncated = inner.truncate_after(last_kept);
            if !has_truncated {
                return None;
            }
            Some(Op::Truncate { group: Arc::clone(&self.group), last_kept })
        });
    }

    /// Returns this Raft group's last entry in an old file. A file is old if it is followed by at
    /// least `bytes` of full files, or if its entries may be older than
    /// [`Config::age_max`](crate::Config::age_max). All Raft groups share the files, so a Raft
    /// group that writes little must purge up to this entry. Otherwise its few entries would keep
    /// files on disk whose other entries were purged long ago.
    #[must_use]
    pub fn last_in_old_files(&self, bytes: u64) -> Option<LogIndex> {
        let newest_old = self.shared.files.newest_old(bytes, self.shared.file_age_max);
        let mut end = newest_old.map(|file| file.next());
        if let Expiry::Before(file) = *self.shared.expiry.lock() {
            end = end.max(Some(file));
        }
        self.group.lock().index.last_before(end?.get())
    }

    /// Makes all current files of the journal old, for every Raft group. Once they are purged, they
    /// are removed or overwritten with zeros. A restart cancels the request.
    pub fn expire_files(&self) {
        *self.shared.expiry.lock() = Expiry::Requested;
    }

    /// Whether no file has anything left that was written before [`Self::expire_files`]. Call it
    /// repeatedly, because it also wakes an idle writer for its next step.
    #[must_use]
    pub fn poll_expired(&self) -> bool {
        self.barrier(Box::new(drop));
        *self.shared.expiry.lock() == Expiry::Done
    }

    /// Drops the entries up to `upto`. After a snapshot was installed, `upto` may be beyond the
    /// last entry, in which case the next entry to be appended is the one after `upto`. Files
    /// without live entries are recycled.
    pub fn purge(&self, upto: EntryId) {
        self.change(|inner| {
            if inner.is_removed {
                return None;
            }

            let has_purged = inner.purge(upto);
            if !has_purged {
                return None;
            }
            Some(Op::Purge { shard: self.group.shard, upto })
        });
    }

    /// Reports that the entries up to `upto` were applied. From then on, applied entries are
    /// evicted from memory first, because the entries after `upto` will be read again.
    pub fn mark_applied(&self, upto: LogIndex) {
        self.group.lock().mark_applied(upto);
    }

    /// Calls back once everything enqueued before is durable, under every flush policy.
    pub fn barrier(&self, on_flushed: FlushCallback) {
        self.change(|_| Some(Op::Barrier { on_flushed }));
    }

    /// Permanently removes the Raft group. Later calls on this handle have no effect, and their
    /// callbacks fail.
    pub fn remove(&self) {
        self.change(|inner| {
            if inner.is_removed {
                return None;
            }
            inner.remove();
            Some(Op::Remove { shard: self.group.shard })
        });
        // The shard id is released only now, so that the first record of a new Raft group with this
        // id is written after the removal.
        self.shared.unregister(&self.group);
    }

    /// Whether [`Self::read`] can serve the entries from `start` on from memory. Otherwise it
    /// blocks on the disk.
    #[must_use]
    pub fn is_in_memory(&self, start: LogIndex) -> bool {
        self.group.lock().tail_start() <= start.get()
    }

    /// Reads entries from `start`, up to `end` (excluded) and about `bytes_max` payload bytes.
    ///
    /// - Returns consecutive entries from `start`: at least one, of any size, if `start` is live,
    ///   and none if `start` is purged or not yet appended.
    /// - Entries are read from memory if possible, and otherwise from disk with all checks.
    ///
    /// # Errors
    /// `Corruption` and `Io` refer to the first entry that could not be read. No entry is skipped.
    pub fn read(
        &self,
        start: LogIndex,
        end: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<JournalEntry>, ReadError> {
        let locations = self.group.lock().locate(start.get()..end.get(), bytes_max);
        let mut entries = Vec::with_capacity(locations.len());
        for location in locations {
            match location {
                EntryLocation::Memory(entry) => entries.push(entry),
                EntryLocation::Disk { id, position, payload_bytes } => {
                    match self.read_from_disk(id, position, payload_bytes) {
                        Ok(entry) => entries.push(entry),
                        // The entry was purged or truncated concurrently, and its file was
                        // recycled.
                        Err(_) if !self.is_still_at(id, position) => break,
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(entries)
    }

    /// The id of a live entry, or of the last purged one.
    #[must_use]
    pub fn entry_id(&self, index: LogIndex) -> Option<EntryId> {
        let inner = self.group.lock();
        let purged = inner.purged.filter(|purged| purged.index == index);
        inner.index.entry_id(index).or(purged)
    }

    /// The first live entry of every term.
    #[must_use]
    pub fn term_starts(&self) -> Vec<EntryId> {
        self.group.lock().index.term_starts()
    }

    /// The last index up to which all entries are durable. Purged entries count as durable.
    #[must_use]
    pub fn durable_index(&self) -> Option<LogIndex> {
        self.group.lock().durable_index()
    }

    /// Changes the in-memory state and enqueues its record in one step, so that the disk preserves
    /// call order.
    fn change(&self, change: impl FnOnce(&mut RaftGroupInner) -> Option<Op>) {
        let mut inner = self.group.lock();
        let Some(op) = change(&mut inner) else { return };
        let pushed = self.shared.queue.push(op);

        // The callback must not run under the lock.
        drop(inner);
        if let Err(op) = pushed {
            op.fail(&FlushFailed::new("the journal is closed"));
        }
    }

    fn is_still_at(&self, id: EntryId, position: JournalPosition) -> bool {
        let inner = self.group.lock();
        let slot = inner.index.get(id.index);
        slot.is_some_and(|slot| slot.term() == id.term && slot.position() == Some(position))
    }

    fn read_from_disk(
        &self,
        id: EntryId,
        position: JournalPosition,
        payload_bytes: usize,
    ) -> Result<JournalEntry, ReadError> {
        let shard = self.group.shard;
        let index = id.index;
        let corruption = |damage| ReadError::Corruption { shard, index, position, damage };

        let file =
            self.shared.files.get(position.file).ok_or_else(|| corruption(Damage::NoFrame))?;
        let mut bytes = vec![0; HEADER_BYTES + payload_bytes];
        file.read_exact_at(&mut bytes, position.byte).map_err(|source| ReadError::Io {
            shard,
            index,
            position,
            source,
        })?;

        let frame = Frame::read_alone(&bytes, position).map_err(corruption)?;
        let meta = frame.header.meta;
        if (meta.kind, meta.shard, meta.id) != (Kind::Entry, shard, id)
            || frame.payload.len() != payload_bytes
        {
            return Err(corruption(Damage::Misplaced));
        }

        let crc = frame.header.payload_crc;
        let payload = Payload::of_frame(Bytes::from(bytes).slice(HEADER_BYTES..), crc);
        Ok(JournalEntry { id, payload })
    }
}

impl fmt::Debug for RaftGroupJournal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftGroupJournal").field("shard", &self.group.shard).finish_non_exhaustive()
    }
}

fn refuse(on_flushed: FlushCallback) -> Op {
    Op::Refused { error: FlushFailed::new("the group was removed from the journal"), on_flushed }
}
