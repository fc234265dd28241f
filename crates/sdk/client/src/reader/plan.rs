//! The set of partitions that a reader or consumer currently wants to read. The fetcher stops
//! fetching a partition that is removed from the set, and restarts reading a partition whose
//! generation changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use quipu_types::PartitionId;
use tokio::sync::Notify;

use super::bounds::Bounds;

/// One partition to read.
#[derive(Clone, Debug)]
pub(crate) struct PlannedPartition {
    pub(crate) topic: Arc<str>,
    /// Incremented whenever reading restarts, so that previously fetched data can be recognized as
    /// stale.
    pub(crate) generation: u64,
    /// Where reading starts and ends, or `None` while these offsets are unresolved. The partition
    /// is not fetched until they are known.
    pub(crate) bounds: Option<Bounds>,
}

/// All partitions to read.
#[derive(Debug)]
pub(crate) struct Plan {
    partitions: Mutex<BTreeMap<PartitionId, PlannedPartition>>,
    version: AtomicU64,
    changed: Notify,
    is_fixed: bool,
}

impl Plan {
    /// A plan with a fixed set of partitions. Reading ends when the last partition ends, or at the
    /// first error.
    pub(crate) fn fixed(partitions: BTreeMap<PartitionId, PlannedPartition>) -> Self {
        Self {
            partitions: Mutex::new(partitions),
            version: AtomicU64::new(1),
            changed: Notify::new(),
            is_fixed: true,
        }
    }

    /// A plan whose set of partitions changes. An error stops only the affected partition.
    pub(crate) fn changing() -> Self {
        Self { is_fixed: false, ..Self::fixed(BTreeMap::new()) }
    }

    pub(crate) fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    pub(crate) fn set(&self, id: PartitionId, partition: PlannedPartition) {
        self.lock().insert(id, partition);
        self.mark_changed();
    }

    pub(crate) fn remove(&self, id: PartitionId) {
        let was_planned = self.lock().remove(&id).is_some();
        if was_planned {
            self.mark_changed();
        }
    }

    pub(crate) fn clear(&self) {
        self.lock().clear();
        self.mark_changed();
    }

    /// A counter that is incremented on every change.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(super) fn read(&self) -> BTreeMap<PartitionId, PlannedPartition> {
        self.lock().clone()
    }

    /// Resolves after a change.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    fn mark_changed(&self) {
        self.version.fetch_add(1, Ordering::AcqRel);
        self.changed.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PartitionId, PlannedPartition>> {
        self.partitions.lock()
    }
}
