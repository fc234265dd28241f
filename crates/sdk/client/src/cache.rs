//! A short-lived cache of lookups. Only a success is served from the cache.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::Result;

/// How long a cached value is used before it is looked up again.
const LIFETIME: Duration = Duration::from_secs(5);

type Cell<V> = Arc<OnceCell<Result<V>>>;

#[derive(Debug, Default)]
pub(crate) struct Cache<K, V> {
    entries: Mutex<BTreeMap<K, Entry<V>>>,
}

/// One lookup, which may still be in progress.
#[derive(Debug)]
struct Entry<V> {
    started_at: Instant,
    cell: Cell<V>,
}

impl<V> Entry<V> {
    fn is_fresh(&self) -> bool {
        self.started_at.elapsed() < LIFETIME
    }

    fn has_failed(&self) -> bool {
        matches!(self.cell.get(), Some(Err(_)))
    }
}

impl<K: Ord + Clone, V> Cache<K, V> {
    /// Applies `check` to the cached value of `key`, or to a new one from `look_up`. Concurrent
    /// callers share one lookup. If a lookup that started before this call fails, or `check`
    /// rejects its value, it may be out of date, so the lookup is repeated.
    pub(crate) async fn check<T, F: Future<Output = Result<V>>>(
        &self,
        key: &K,
        look_up: impl Fn() -> F,
        check: impl Fn(&V) -> Result<T>,
    ) -> Result<T> {
        if let Some(cell) = self.fresh_cell(key) {
            let lookup = cell.get_or_init(&look_up).await;
            if let Ok(value) = lookup
                && let Ok(output) = check(value)
            {
                return Ok(output);
            }
        }

        let cell = self.insert_cell(key);
        match cell.get_or_init(&look_up).await {
            Ok(value) => check(value),
            Err(error) => Err(error.clone()),
        }
    }

    fn fresh_cell(&self, key: &K) -> Option<Cell<V>> {
        let entries = self.entries.lock();
        entries.get(key).filter(|entry| entry.is_fresh()).map(|entry| Arc::clone(&entry.cell))
    }

    /// Gives `key` an empty cell, and removes all entries that are old or have failed.
    fn insert_cell(&self, key: &K) -> Cell<V> {
        let cell = Cell::default();
        let mut entries = self.entries.lock();
        entries.retain(|_, entry| entry.is_fresh() && !entry.has_failed());
        entries.insert(key.clone(), Entry { started_at: Instant::now(), cell: Arc::clone(&cell) });
        cell
    }

    pub(crate) fn clear(&self) {
        self.entries.lock().clear();
    }
}
