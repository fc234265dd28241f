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
pub(crate) struct OldestRecords(Mutex<HashMap<PartitionId, Found>>);

#[derive(Clone, Copy, Debug)]
struct Found {
    log_start: Offset,
    /// When the partition was checked, on the monotonic clock.
    checked_at: Duration,
    written: Option<TimestampMs>,
}

impl OldestRecords {
    /// Returns the time at which the oldest record was written, for the partitions in `led`, which
    /// this node leads. Missing and stale cache entries are refreshed, starting with the least
    /// recently checked. The cache entries of all other partitions are evicted.
    pub(crate) async fn look(
        &self,
        led: Vec<PartitionHandle>,
        now: Duration,
    ) -> HashMap<PartitionId, TimestampMs> {
        let due = self.due(&led, now);
        let read = move || {
            let find = |handle: PartitionHandle| {
                let log_start = handle.progress().log_start();
                let (_, written) = first_record(&handle, None);
                (handle.id(), Found { log_start, checked_at: now, written })
            };
            due.into_iter().map(find).collect::<Vec<_>>()
        };
        let found = run_blocking(read).await.unwrap_or_default();

        let mut known = self.lock();
        known.extend(found);
        known.iter().filter_map(|(id, found)| Some((*id, found.written?))).collect()
    }

    fn due(&self, led: &[PartitionHandle], now: Duration) -> Vec<PartitionHandle> {
        let mut known = self.lock();
        let mut kept = HashMap::with_capacity(led.len());
        let mut due = Vec::new();

        for handle in led {
            let progress = handle.progress();
            let found = known.get(&handle.id()).copied();
            // If a trim moved the log start, the cached record has been deleted.
            let found = found.filter(|found| found.log_start == progress.log_start());
            if progress.log_start() == progress.high_watermark() {
                continue;
            }

            let is_fresh = |found: &Found| now.saturating_sub(found.checked_at) < CACHE_TTL;
            if !found.as_ref().is_some_and(is_fresh) {
                due.push((found.map(|found| found.checked_at), handle));
            }
            kept.extend(found.map(|found| (handle.id(), found)));
        }

        *known = kept;
        due.sort_by_key(|(checked_at, _)| *checked_at);
        due.into_iter().take(CHECKS_MAX).map(|(_, handle)| handle.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<PartitionId, Found>> {
        self.0.lock()
    }
}
