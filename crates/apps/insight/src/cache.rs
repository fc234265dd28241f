//! A small cache whose entries expire. When it is full, the oldest entry is removed.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of entries. It is small, because a lookup searches them linearly.
const ENTRIES_MAX: usize = 100;

pub(crate) struct Cache<K, V> {
    lifetime: Duration,
    bytes_max: usize,
    entries: Mutex<VecDeque<Entry<K, V>>>,
}

struct Entry<K, V> {
    key: K,
    value: V,
    bytes: usize,
    added_at: Instant,
}

impl<K: PartialEq, V: Clone> Cache<K, V> {
    pub(crate) fn new(lifetime: Duration, bytes_max: usize) -> Self {
        Self { lifetime, bytes_max, entries: Mutex::default() }
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        self.younger_than(self.lifetime, key)
    }

    /// Returns the value of `key`, even if its entry has expired.
    pub(crate) fn last_known(&self, key: &K) -> Option<V> {
        self.younger_than(Duration::MAX, key)
    }

    fn younger_than(&self, age: Duration, key: &K) -> Option<V> {
        let entries = self.entries.lock();
        let entry =
            entries.iter().find(|entry| entry.key == *key && entry.added_at.elapsed() < age)?;
        Some(entry.value.clone())
    }

    /// Inserts an entry that does not count toward the limit on bytes.
    pub(crate) fn insert_small(&self, key: K, value: V) {
        self.insert(key, value, 0);
    }

    /// Inserts an entry that counts as `bytes`. If it alone exceeds the cache's size limit, it
    /// replaces all other entries.
    pub(crate) fn insert(&self, key: K, value: V, bytes: usize) {
        let mut entries = self.entries.lock();
        entries.retain(|entry| entry.key != key);

        let mut total_bytes = bytes + entries.iter().map(|entry| entry.bytes).sum::<usize>();
        while (entries.len() == ENTRIES_MAX || total_bytes > self.bytes_max)
            && let Some(oldest) = entries.pop_front()
        {
            total_bytes -= oldest.bytes;
        }
        entries.push_back(Entry { key, value, bytes, added_at: Instant::now() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_limited_by_number_bytes_and_age() {
        let cache = Cache::new(Duration::MAX, 1_000);
        (0..=ENTRIES_MAX).for_each(|key| cache.insert(key, (), 1));
        assert_eq!([0, 1].map(|key| cache.get(&key).is_some()), [false, true]);
        cache.insert(0, (), 999);
        assert_eq!([0, 99, 100].map(|key| cache.get(&key).is_some()), [true, false, true]);
        let expired = Cache { lifetime: Duration::ZERO, ..cache };
        assert_eq!((expired.get(&0), expired.last_known(&0)), (None, Some(())));
    }
}
