//! The table in which readers look up the partitions that a shard hosts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use quipu_partition::PartitionHandle;
use quipu_partition::archive::Section;
use quipu_types::{LeaderEpoch, LogIndex, PartitionId, Progress, Term};

use crate::bundle::PartitionConfig;
use crate::ownership::Ownership;

/// The hosted partitions of a shard. The table is shared between the state machine, which writes it
/// once per round of applies, and all code that looks up a partition. The lock is held only for a
/// lookup.
#[derive(Debug, Default)]
pub(crate) struct PartitionTable {
    rows: RwLock<BTreeMap<PartitionId, HostedPartition>>,
}

/// A hosted partition, which may be moving.
#[derive(Clone, Debug)]
pub struct HostedPartition {
    /// A reader's handle.
    pub handle: PartitionHandle,
    /// The log index of the entry that opened the partition. It distinguishes the instances of a
    /// partition that was closed and reopened.
    pub opened: LogIndex,
    /// Its configuration, as applied.
    pub config: PartitionConfig,
    /// Which move placed the partition on this shard, and whether the partition is moving.
    pub ownership: Ownership,
    pub(crate) epoch_base: i32,
}

impl HostedPartition {
    /// The section from which a change of the archive starts. New objects get its version.
    #[must_use]
    pub fn archive(&self) -> Section {
        self.handle.archive().for_copy(self.ownership.arrived_by)
    }
}

impl PartitionTable {
    /// A reader's handle to an open partition.
    pub(crate) fn handle(&self, partition: PartitionId) -> Option<PartitionHandle> {
        self.read_if_open(partition, |row| row.handle.clone())
    }

    /// The progress of an open partition.
    pub(crate) fn progress(&self, partition: PartitionId) -> Option<Progress> {
        self.read_if_open(partition, |row| row.handle.progress())
    }

    /// The leader epoch of an open partition in a term.
    pub(crate) fn leader_epoch(&self, partition: PartitionId, term: Term) -> Option<LeaderEpoch> {
        self.read_if_open(partition, |row| leader_epoch(row.epoch_base, term))
    }

    /// Every open partition, in order.
    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        let rows = self.read();
        let open = rows.iter().filter(|(_, row)| row.ownership.is_open());
        open.map(|(partition, _)| *partition).collect()
    }

    /// Every hosted partition, including moving ones.
    pub(crate) fn hosted(&self) -> BTreeMap<PartitionId, HostedPartition> {
        self.read().clone()
    }

    /// A hosted partition, even if it is moving.
    pub(crate) fn row(&self, partition: PartitionId) -> Option<HostedPartition> {
        self.read().get(&partition).cloned()
    }

    /// Which move placed a hosted partition here, and whether it is moving.
    pub(crate) fn ownership(&self, partition: PartitionId) -> Option<Ownership> {
        self.read().get(&partition).map(|row| row.ownership)
    }

    fn read_if_open<T>(
        &self,
        partition: PartitionId,
        read_row: impl FnOnce(&HostedPartition) -> T,
    ) -> Option<T> {
        self.read().get(&partition).filter(|row| row.ownership.is_open()).map(read_row)
    }

    /// Replaces the rows of some partitions in one step. `None` removes a row.
    pub(crate) fn update(
        &self,
        changes: impl Iterator<Item = (PartitionId, Option<HostedPartition>)>,
    ) {
        let mut rows = self.rows.write();
        for (partition, row) in changes {
            match row {
                Some(row) => rows.insert(partition, row),
                None => rows.remove(&partition),
            };
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<PartitionId, HostedPartition>> {
        self.rows.read()
    }
}

/// The leader epoch of a partition: its epoch base plus the term. The epoch never decreases,
/// because neither the base nor the term decreases.
pub(crate) fn leader_epoch(base: i32, term: Term) -> LeaderEpoch {
    let term = i32::try_from(term.get()).unwrap_or(i32::MAX);
    LeaderEpoch::new(base.saturating_add(term))
}

/// A count of applied entries and of their bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedTotals {
    entries: u64,
    bytes: u64,
}

/// The entries and bytes applied since the last checkpoint, which a restart would have to apply
/// again.
#[derive(Debug, Default)]
pub(crate) struct CheckpointDebt {
    entries: AtomicU64,
    bytes: AtomicU64,
}

impl CheckpointDebt {
    /// Counts an applied entry.
    pub(crate) fn add(&self, bytes: usize) {
        self.entries.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(u64::try_from(bytes).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The current totals.
    pub(crate) fn totals(&self) -> AppliedTotals {
        AppliedTotals {
            entries: self.entries.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
        }
    }

    /// Subtracts the totals that a durable checkpoint covers.
    pub(crate) fn subtract(&self, covered: AppliedTotals) {
        self.entries.fetch_sub(covered.entries, Ordering::Relaxed);
        self.bytes.fetch_sub(covered.bytes, Ordering::Relaxed);
    }

    /// Whether there is anything to checkpoint.
    pub(crate) fn is_dirty(&self) -> bool {
        self.entries.load(Ordering::Relaxed) > 0
    }

    /// Bytes of the entries applied since the last checkpoint.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}
