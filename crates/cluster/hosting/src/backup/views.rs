//! The views that this node keeps for backups.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_metadata::Image;
use quipu_runtime::Clock;
use quipu_shard::ShardView;
use quipu_types::limits::BACKUP_IDLE_MAX;
use quipu_types::{Offset, PartitionId, ShardId};

use super::Item;

/// Beyond this number, a new view displaces the view that was idle longest, because its backup has
/// probably ended.
const VIEWS_MAX: usize = 8;

/// This node's part of a backup point.
#[derive(Default)]
pub(super) struct View {
    pub(super) shards: BTreeMap<ShardId, ShardView>,
    /// The metadata at the backup point. It is set only on the node that took the point.
    pub(super) image: OnceLock<Arc<Image>>,
    pub(super) items: OnceLock<Vec<Item>>,
    /// The partitions that this view no longer serves, because a repair may have replaced their log
    /// with another replica's. That replica may have compacted away records that the view needs.
    pub(super) replaced: Mutex<BTreeSet<PartitionId>>,
}

/// The views by backup point.
#[derive(Default)]
pub(crate) struct Views(Mutex<BTreeMap<u64, KeptView>>);

#[derive(Clone)]
struct KeptView {
    view: Arc<View>,
    /// The time of the last use, on the monotonic clock.
    used_at: Duration,
}

impl Views {
    pub(super) fn insert(&self, point: u64, view: View, clock: &Clock) {
        let mut views = self.0.lock();
        if views.len() >= VIEWS_MAX
            && let Some((&idlest, _)) = views.iter().min_by_key(|(_, kept)| kept.used_at)
        {
            views.remove(&idlest);
        }
        views.insert(point, KeptView { view: Arc::new(view), used_at: clock.monotonic() });
    }

    pub(super) fn renew(&self, point: u64, clock: &Clock) -> Option<Arc<View>> {
        let mut views = self.0.lock();
        let KeptView { view, used_at } = views.get_mut(&point)?;
        *used_at = clock.monotonic();
        Some(Arc::clone(view))
    }

    pub(super) fn remove(&self, point: u64) {
        self.0.lock().remove(&point);
    }

    /// Drops a view that is idle, or that may occupy space on a low disk. A view of unchanged logs
    /// stays, so that a full cluster can be backed up. Returns whether the view remains.
    pub(super) fn retain_if_needed(&self, point: u64, clock: &Clock, is_disk_low: bool) -> bool {
        let Some(KeptView { view, used_at }) = self.0.lock().get(&point).cloned() else {
            return false;
        };
        let mut partitions = view.shards.values().flat_map(ShardView::partitions);
        let why = if clock.monotonic().saturating_sub(used_at) > BACKUP_IDLE_MAX {
            "its command no longer calls"
        } else if is_disk_low && partitions.any(|it| it.handle.progress() != it.progress) {
            "the disk is low"
        } else {
            return true;
        };

        tracing::warn!(point, why, "dropped the view of a backup");
        self.remove(point);
        false
    }

    /// The lowest last stable offset of a partition in any view. Compaction must ignore later
    /// records. The backup lacks them, or a restore may abort them, so they could remove the only
    /// value that their key has in the backup.
    pub(crate) fn last_stable(&self, shard: ShardId, partition: PartitionId) -> Option<Offset> {
        let views = self.0.lock();
        views
            .values()
            .filter_map(|kept| kept.view.shards.get(&shard)?.partition(partition))
            .map(|viewed| viewed.last_stable())
            .min()
    }

    /// See [`ShardView::unhold_segments`].
    pub(crate) fn unhold_segments(&self, shard: ShardId, partition: PartitionId) {
        let views = self.0.lock();
        for view in views.values().filter_map(|kept| kept.view.shards.get(&shard)) {
            view.unhold_segments(partition);
        }
    }

    /// Makes the current views refuse reads of a partition.
    pub(crate) fn mark_replaced(&self, partition: PartitionId) {
        for KeptView { view, .. } in self.0.lock().values() {
            view.replaced.lock().insert(partition);
        }
    }
}

impl fmt::Debug for Views {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.lock().keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_view_that_is_not_used_is_displaced_or_expires() {
        let views = Views::default();
        let clock = Clock::fixed(0);
        for point in 0..=VIEWS_MAX as u64 {
            views.insert(point, View::default(), &clock);
            tokio::time::advance(Duration::from_secs(1)).await;
            assert!(views.renew(0, &clock).is_some());
        }
        assert!(
            !views.retain_if_needed(1, &clock, false) && views.retain_if_needed(2, &clock, false)
        );
        tokio::time::advance(BACKUP_IDLE_MAX).await;
        assert!(
            views.retain_if_needed(0, &clock, false) && !views.retain_if_needed(2, &clock, false)
        );
        assert!(views.renew(2, &clock).is_none());
    }
}
