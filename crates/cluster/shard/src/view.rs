//! A shard's part of a backup point: a pause of its writes, and a view of its state in that pause.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use quipu_consensus::Leadership;
use quipu_group_state::{CommittedOffset, GroupName, Groups};
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_types::{EntryId, LeaderEpoch, PartitionId, Progress, Term};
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

/// The state of a shard at one entry. It keeps retention from deleting the files.
pub struct ShardView {
    source: Arc<Source>,
    term: Term,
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
}

impl Shard {
    /// Pauses writes, waits until the bundles in flight are applied, and takes a view. Returns `None`
    /// if this replica does not lead. Dropping the future ends the pause.
    pub async fn hold(&self) -> Option<(WriteHold, ShardView)> {
        let paused = Some(self.proposing().write_owned().await);
        let leadership = self.group().leadership().filter(|_| self.is_ready_leader())?;
        let (applied, source) = self.group().view().await?;
        let source: Arc<dyn Any + Send + Sync> = source;
        let view = ShardView { source: source.downcast().ok()?, term: leadership.term() };
        let paused = paused.filter(|_| !quipu_failpoint::is_planted("plant.backup.without-hold"));
        Some((WriteHold { shard: self.clone(), leadership, applied, paused }, view))
    }
}

impl WriteHold {
    /// Ends the pause. Returns whether nothing was applied during it: commands that other nodes
    /// forward do not pass the queue.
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
    /// The complete partitions, including those that are moving away.
    pub fn partitions(&self) -> impl Iterator<Item = ViewedPartition> {
        self.source.partitions.iter().filter_map(|it| self.viewed(it))
    }

    /// One of [`Self::partitions`].
    #[must_use]
    pub fn partition(&self, id: PartitionId) -> Option<ViewedPartition> {
        let all = &self.source.partitions;
        self.viewed(&all[all.binary_search_by_key(&id, |it| it.row.partition).ok()?])
    }

    fn viewed(
        &self,
        SourcePartition { row, handle, .. }: &SourcePartition,
    ) -> Option<ViewedPartition> {
        (row.ownership.stage != Stage::Receiving).then(|| ViewedPartition {
            handle: handle.clone(),
            progress: Progress::new(row.log_start, row.high_watermark),
            leader_epoch: leader_epoch(row.epoch_base, self.term),
            checkpoint: row.state.clone(),
        })
    }

    /// The positions of all groups that the shard coordinates.
    #[must_use]
    pub fn positions(&self) -> Vec<ViewedPosition> {
        let groups = Groups::import(&self.source.groups).expect("this process encoded them");
        let mut positions = Vec::new();
        for name in groups.names() {
            for (partition, it) in groups.group(name).into_iter().flat_map(|it| it.offsets()) {
                positions.push(ViewedPosition {
                    group: name.clone(),
                    partition,
                    committed: it.clone(),
                });
            }
        }
        positions
    }
}
