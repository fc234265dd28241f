//! What the tasks of one instance share within a process. It only saves calls: a cached history is
//! compared with its stream before each use, and every append is conditional.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use crate::history::History;

/// A history with fewer records is cheap to read again.
const RECORDS_MIN: usize = 16;
/// Maximum estimated size of the histories of all handles.
const BYTES_MAX: usize = 16 << 20;
/// The estimated size of a record's headers, and of its part of the folded state.
const RECORD_OVERHEAD_BYTES: usize = 1 << 10;

/// The histories of the process, the least recently used first. They share one bound, because a
/// gateway has handles for each of its sessions.
static HISTORIES: Mutex<VecDeque<Entry>> = Mutex::new(VecDeque::new());
static NEXT_OWNER: AtomicU64 = AtomicU64::new(0);

struct Entry {
    owner: u64,
    history: Arc<History>,
    bytes: usize,
}

pub(crate) struct Cache {
    /// Marks the entries of this handle. Other handles may have other logins or clusters.
    owner: u64,
    /// A lock for each instance whose writers have had a conflict.
    turns: Mutex<BTreeMap<String, Weak<AsyncMutex<()>>>>,
}

impl Cache {
    pub(crate) fn new() -> Self {
        Self { owner: NEXT_OWNER.fetch_add(1, Ordering::Relaxed), turns: Mutex::default() }
    }

    pub(crate) fn get(&self, key: &str) -> Option<Arc<History>> {
        HISTORIES.lock().iter().rfind(|it| self.matches(it, key)).map(|it| Arc::clone(&it.history))
    }

    /// Keeps a history if it is long. Even a finished instance can have many queued requests.
    pub(crate) fn put(&self, history: &History) {
        if history.records.len() < RECORDS_MIN {
            return;
        }

        let values = history.records.iter().map(|it| it.value.as_deref().unwrap_or_default());
        // A value is held both as text and parsed.
        let bytes: usize = values.map(|it| 2 * it.len() + RECORD_OVERHEAD_BYTES).sum();
        if bytes > BYTES_MAX {
            return;
        }

        let entry = Entry { owner: self.owner, history: Arc::new(history.clone()), bytes };
        let mut histories = HISTORIES.lock();
        histories.retain(|it| !self.matches(it, &history.key));
        histories.push_back(entry);

        let mut total: usize = histories.iter().map(|it| it.bytes).sum();
        while total > BYTES_MAX {
            total -= histories.pop_front().expect("the total is above 0").bytes;
        }
    }

    pub(crate) fn remove(&self, key: &str) {
        HISTORIES.lock().retain(|it| !self.matches(it, key));
    }

    fn matches(&self, entry: &Entry, key: &str) -> bool {
        entry.owner == self.owner && entry.history.key == key
    }

    /// Waits for the earlier writers of an instance. Without turns, `n` results that arrive together
    /// would need about `n * n / 2` appends. Cancel-safe.
    pub(crate) async fn turn(&self, key: &str) -> OwnedMutexGuard<()> {
        self.lock_of(key).lock_owned().await
    }

    fn lock_of(&self, key: &str) -> Arc<AsyncMutex<()>> {
        let mut turns = self.turns.lock();
        turns.retain(|_, it| it.strong_count() > 0);
        let lock = turns.get(key).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(key.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        HISTORIES.lock().retain(|it| it.owner != self.owner);
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").finish_non_exhaustive()
    }
}
