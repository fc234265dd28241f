//! The age of the oldest record of each partition that this node leads.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_node::first_record;
use quipu_partition::PartitionHandle;
use quipu_runtime::run_blocking;
use quipu_types::{Offset, PartitionId, TimestampMs};

/// Maximum number of partitions checked per scrape. Each check may cost a disk read.
const CHECKS_MAX: usize = 256;
/// A cached result is refreshed after this long, because compaction may have removed the record.
const CACHE_TTL: Duration = Duration::from_secs(60);

/// A cache of the time at which each partition's oldest record was written.
#[derive(Debug, Default)]
pub(crate) struct OldestRecords(Mutex<HashMap<PartitionId, CacheEntry>>);

#[derive(Clone, Copy, Debug)]
struct CacheEntry {
    log_start: Offset,
    /// When the partition was checked, on the monotonic clock.
    checked_at: Duration,
    written_at: Option<TimestampMs>,
}

impl OldestRecords {
    /// Returns the time at which the oldest record was written, for the partitions in `led`, which
    /// this node leads. Missing and stale cache entries are refreshed, starting with the least
    /// recently checked. The cache entries of all other partitions are evicted.
    pub(crate) async fn refresh(
        &self,
        led: Vec<PartitionHandle>,
        now: Duration,
    ) -> HashMap<PartitionId, TimestampMs> {
        let due = self.evict_and_list_due(&led, now);
        let job = run_blocking(move || {
            let mut entries = Vec::new();
            for handle in due {
                let log_start = handle.progress().log_start();
                let (_, written_at) = first_record(&handle, None);
                entries.push((handle.id(), CacheEntry { log_start, checked_at: now, written_at }));
            }
            entries
        });
        // If the job is lost, its partitions stay due for the next scrape.
        let new_entries = job.await.unwrap_or_default();

        let mut cache = self.lock();
        cache.extend(new_entries);
        cache.iter().filter_map(|(id, entry)| Some((*id, entry.written_at?))).collect()
    }

    /// Evicts the entries that are no longer valid, and returns the partitions to check now.
    fn evict_and_list_due(&self, led: &[PartitionHandle], now: Duration) -> Vec<PartitionHandle> {
        let mut cache = self.lock();
        let mut valid_entries = HashMap::with_capacity(led.len());
        let mut due = Vec::new();

        for handle in led {
            let progress = handle.progress();
            if progress.log_start() == progress.high_watermark() {
                continue;
            }

            // If a trim moved the log start, the cached record has been deleted.
            if let Some(entry) = cache.get(&handle.id())
                && entry.log_start == progress.log_start()
            {
                valid_entries.insert(handle.id(), *entry);
                if now.saturating_sub(entry.checked_at) >= CACHE_TTL {
                    due.push((Some(entry.checked_at), handle));
                }
            } else {
                due.push((None, handle));
            }
        }

        *cache = valid_entries;
        due.sort_by_key(|(checked_at, _)| *checked_at);
        due.into_iter().take(CHECKS_MAX).map(|(_, handle)| handle.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<PartitionId, CacheEntry>> {
        self.0.lock()
    }
}
