//! State shared by the handles, the writer and the journal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quipu_disk::DiskFile;
use quipu_runtime::Clock;
use quipu_types::ShardId;

use crate::group::{RaftGroup, TailBytes};
use crate::queue::Queue;
use crate::{Config, JournalFileId, JournalStats};

pub(crate) struct Shared {
    pub(crate) queue: Queue,
    pub(crate) files: OpenFiles,
    pub(crate) counters: Counters,
    pub(crate) tail_bytes: TailBytes,
    /// See [`Config::file_age_max`].
    pub(crate) file_age_max: Duration,
    pub(crate) expiry: Mutex<Expiry>,
    groups: Mutex<BTreeMap<ShardId, Arc<RaftGroup>>>,
}

/// The progress of [`RaftGroupJournal::expire_files`](crate::RaftGroupJournal::expire_files).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// The writer must continue in a clean file.
    Requested,
    /// The writer has continued in this clean file, and earlier files still exist.
    Before(JournalFileId),
    Done,
}

/// The minimum size at which a file is counted when file sizes are added up. Even a small file
/// costs a file descriptor and time at startup.
const FILE_WEIGHT_MIN: u64 = 1 << 20;

/// All files that may hold live entries.
#[derive(Default)]
pub(crate) struct OpenFiles(Mutex<BTreeMap<JournalFileId, OpenFile>>);

struct OpenFile {
    file: Arc<dyn DiskFile>,
    sealed: Option<SealedFile>,
}

/// A file that is no longer written to.
struct SealedFile {
    /// The bytes used.
    bytes: u64,
    /// When the file was sealed, or when the journal was opened if it was sealed earlier.
    since: Instant,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) flushes: AtomicU64,
    pub(crate) slow_flushes: AtomicU64,
    pub(crate) bytes_written: AtomicU64,
    pub(crate) entries: AtomicU64,
    pub(crate) files: AtomicUsize,
}

impl Counters {
    /// Counts a flush. Only the writer's thread calls it.
    pub(crate) fn count_flush(&self, duration: Duration) {
        self.flushes.fetch_add(1, Ordering::Relaxed);
        if duration > JournalStats::SLOW_FLUSH {
            self.slow_flushes.fetch_add(1, Ordering::Relaxed);
        } else {
            self.slow_flushes.store(0, Ordering::Relaxed);
        }
    }
}

impl Shared {
    pub(crate) fn new(
        config: &Config,
        tail_bytes: TailBytes,
        groups: BTreeMap<ShardId, Arc<RaftGroup>>,
        files: OpenFiles,
    ) -> Self {
        Self {
            queue: Queue::default(),
            files,
            counters: Counters::default(),
            tail_bytes,
            file_age_max: config.file_age_max(),
            expiry: Mutex::new(Expiry::Done),
            groups: Mutex::new(groups),
        }
    }

    fn groups(&self) -> MutexGuard<'_, BTreeMap<ShardId, Arc<RaftGroup>>> {
        self.groups.lock()
    }

    pub(crate) fn group(&self, shard: ShardId) -> Arc<RaftGroup> {
        let mut groups = self.groups();
        let group = groups
            .entry(shard)
            .or_insert_with(|| Arc::new(RaftGroup::new(shard, Arc::clone(&self.tail_bytes))));
        Arc::clone(group)
    }

    pub(crate) fn all_groups(&self) -> Vec<Arc<RaftGroup>> {
        self.groups().values().cloned().collect()
    }

    /// Unregisters a removed Raft group, unless a new Raft group has already been registered under
    /// the same shard id.
    pub(crate) fn unregister(&self, group: &Arc<RaftGroup>) {
        let mut groups = self.groups();
        if groups.get(&group.shard).is_some_and(|registered| Arc::ptr_eq(registered, group)) {
            groups.remove(&group.shard);
        }
    }

    pub(crate) fn stats(&self) -> JournalStats {
        JournalStats {
            flushes: self.counters.flushes.load(Ordering::Relaxed),
            slow_flushes: self.counters.slow_flushes.load(Ordering::Relaxed),
            bytes_written: self.counters.bytes_written.load(Ordering::Relaxed),
            entries: self.counters.entries.load(Ordering::Relaxed),
            files: self.counters.files.load(Ordering::Relaxed),
        }
    }
}

impl OpenFiles {
    fn files(&self) -> MutexGuard<'_, BTreeMap<JournalFileId, OpenFile>> {
        self.0.lock()
    }

    pub(crate) fn get(&self, id: JournalFileId) -> Option<Arc<dyn DiskFile>> {
        self.files().get(&id).map(|open| Arc::clone(&open.file))
    }

    /// Returns the newest sealed file that is old by either measure: at least `bytes` were written
    /// to later sealed files, or it was sealed at least `age` ago.
    pub(crate) fn newest_old(&self, bytes: u64, age: Duration) -> Option<JournalFileId> {
        let mut later_bytes = 0_u64;
        for (id, open) in self.files().iter().rev() {
            let Some(sealed) = &open.sealed else { continue };
            if later_bytes >= bytes || sealed.since.elapsed() >= age {
                return Some(*id);
            }
            later_bytes = later_bytes.saturating_add(sealed.bytes.max(FILE_WEIGHT_MIN));
        }
        None
    }

    pub(crate) fn insert(&self, id: JournalFileId, file: Arc<dyn DiskFile>) {
        self.files().insert(id, OpenFile { file, sealed: None });
    }

    /// Marks a file as no longer written to.
    pub(crate) fn seal(&self, id: JournalFileId, bytes: u64) {
        if let Some(open) = self.files().get_mut(&id) {
            open.sealed = Some(SealedFile { bytes, since: Clock::thread_instant() });
        }
    }

    pub(crate) fn remove(&self, id: JournalFileId) {
        self.files().remove(&id);
    }
}
