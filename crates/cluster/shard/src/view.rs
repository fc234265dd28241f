//! A shard's part of a backup point: a pause of its writes, and a view of its state in that pause.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use quipu_consensus::Leadership;
use quipu_group_state::transactions::TransactionState;
use quipu_group_state::{CommittedOffset, GroupName, Groups, NewOffset};
use quipu_partition::archive::ArchiveHold;
use quipu_partition::{PartitionCheckpoint, PartitionHandle};
use quipu_runtime::Deadline;
use quipu_types::transaction::{TransactionKey, TransactionResult};
use quipu_types::{EntryId, LeaderEpoch, Offset, PartitionId, Progress, Term, TimestampMs};
use tokio::sync::OwnedRwLockWriteGuard;

use crate::snapshot::{Source, SourcePartition};
use crate::table::leader_epoch;
use crate::{Shard, Stage};

/// While it exists, the shard proposes nothing, and new commands wait in its queue.
pub struct WriteHold {
    shard: Shard,
    leadership: Leadership,
    applied: Option<EntryId>,
    paused: Option<OwnedRwLockWriteGuard<()>>,
}

/// The state of a shard at one entry. It keeps retention from deleting files and objects.
pub struct ShardView {
    source: Arc<Source>,
    term: Term,
    _archive_holds: Vec<ArchiveHold>,
}

/// A partition in a [`ShardView`].
#[derive(Clone, Debug)]
pub struct ViewedPartition {
    /// Reads the log, which may have grown since.
    pub handle: PartitionHandle,
    pub progress: Progress,
    pub leader_epoch: LeaderEpoch,
    /// An encoded `PartitionCheckpoint`.
    pub checkpoint: Bytes,
}

/// A position in a [`ShardView`].
#[derive(Clone, Debug)]
pub struct ViewedPosition {
    pub group: GroupName,
    pub partition: PartitionId,
    pub committed: CommittedOffset,
    /// The transaction that has staged the position, which then has no time yet.
    pub staged_by: Option<TransactionKey>,
}

impl Shard {
    /// Pauses writes, waits until the bundles in flight are applied, and takes a view. Returns `None`
    /// if this replica does not lead. Dropping the future ends the pause.
    pub async fn hold(&self) -> Option<(WriteHold, ShardView)> {
        let pause = self.proposing().write_owned().await;
        let leadership = self.group().leadership()?;
        if !self.is_ready_leader() {
            return None;
        }

        let (applied, source) = self.group().view().await?;
        let source: Arc<dyn Any + Send + Sync> = source;
        let view = ShardView::new(source.downcast().ok()?, leadership.term());

        // A deliberate bug that the tests of backups must detect.
        let skips_pause = quipu_failpoint::is_planted("plant.backup.without-hold");
        let paused = if skips_pause { None } else { Some(pause) };
        Some((WriteHold { shard: self.clone(), leadership, applied, paused }, view))
    }
}

impl WriteHold {
    /// Ends the pause. Returns whether nothing was applied during it. The pause stops only the
    /// shard's queue, and commands that other nodes forward bypass that queue.
    pub async fn release(&mut self) -> bool {
        let Some(_paused) = self.paused.take() else { return true };
        self.shard.group().last_applied().await == self.applied
    }

    /// Whether a quorum confirms that no other replica has led since the view was taken.
    pub async fn confirm(&self, deadline: Deadline) -> bool {
        self.shard.group().confirm_leadership(self.leadership, deadline).await.is_ok()
    }
}

impl ShardView {
    fn new(source: Arc<Source>, term: Term) -> Self {
        let partitions = source.partitions.iter();
        let holds = partitions.map(|it| it.handle.hold_archive(it.row.log_start)).collect();
        Self { source, term, _archive_holds: holds }
    }

    /// The complete partitions, including those that are moving away.
    pub fn partitions(&self) -> impl Iterator<Item = ViewedPartition> {
        self.source.partitions.iter().filter_map(|partition| self.view_if_complete(partition))
    }

    /// One of [`Self::partitions`].
    #[must_use]
    pub fn partition(&self, id: PartitionId) -> Option<ViewedPartition> {
        self.view_if_complete(self.find(id)?)
    }

    /// Allows a partition's segments to be deleted. The view can still read those that are
    /// released, but not those that are trimmed first.
    pub fn unhold_segments(&self, id: PartitionId) {
        if let Some(partition) = self.find(id) {
            *partition.hold.lock() = None;
        }
    }

    fn find(&self, id: PartitionId) -> Option<&SourcePartition> {
        let partitions = &self.source.partitions;
        let index = partitions.binary_search_by_key(&id, |it| it.row.partition).ok()?;
        partitions.get(index)
    }

    fn view_if_complete(
        &self,
        SourcePartition { row, handle, .. }: &SourcePartition,
    ) -> Option<ViewedPartition> {
        if row.ownership.stage == Stage::Receiving {
            return None;
        }
        Some(ViewedPartition {
            handle: handle.clone(),
            progress: Progress::new(row.log_start, row.high_watermark),
            leader_epoch: leader_epoch(row.epoch_base, self.term),
            checkpoint: row.state.clone(),
        })
    }

    /// The positions of all groups that the shard coordinates, with a group's committed positions
    /// before its staged positions. Also returns the shard's transactions whose commit has not
    /// reached all participants.
    #[must_use]
    pub fn coordinated(&self) -> (Vec<ViewedPosition>, Vec<TransactionKey>) {
        let groups = Groups::import(&self.source.groups).expect("this process encoded them");
        let mut positions = Vec::new();
        for name in groups.names() {
            let Some(group) = groups.group(name) else { continue };
            let mut add = |partition, committed, staged_by| {
                positions.push(ViewedPosition {
                    group: name.clone(),
                    partition,
                    committed,
                    staged_by,
                });
            };

            for (partition, committed) in group.offsets() {
                add(partition, committed.clone(), None);
            }
            for (enlisted, staged) in group.staged() {
                for (partition, NewOffset { offset, leader_epoch, metadata }) in staged.clone() {
                    let committed_at = TimestampMs::default();
                    let position = CommittedOffset { offset, leader_epoch, metadata, committed_at };
                    add(partition, position, Some(enlisted.key));
                }
            }
        }

        let mut committing = Vec::new();
        for (_, _, transaction) in groups.transactions().unfinished() {
            if transaction.state == TransactionState::Ending(TransactionResult::Commit) {
                committing.push(transaction.key);
            }
        }
        (positions, committing)
    }
}

impl ViewedPartition {
    /// The offset below which every transaction had ended.
    #[must_use]
    pub fn last_stable(&self) -> Offset {
        PartitionCheckpoint::decode(&self.checkpoint)
            .expect("this process encoded it")
            .last_stable()
    }
}
