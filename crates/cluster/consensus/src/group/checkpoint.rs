//! Checkpoints, and purging the journal after a checkpoint.

use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use quipu_types::{EntryId, LogIndex};

use super::RaftGroup;
use crate::error::CheckpointError;
use crate::machine;
use crate::state_machine::SnapshotSource;
use crate::type_config::{LogId, TypeConfig};

/// Minimum number of entries retained after a checkpoint, so that a purge does not remove entries
/// that are still being applied (openraft #2116).
const ENTRIES_KEPT_MIN: u64 = 256;
/// The index up to which `purge_log_start` purges. The entry before it, at index 0, is removed too.
const BEGINNING: LogIndex = LogIndex::new(1);
/// Timeout for notifying openraft of a checkpoint, which takes a few messages between its tasks.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);

impl RaftGroup {
    /// Makes all applied entries durable, and purges the covered journal entries except for a
    /// recent tail. Returns the last index that the checkpoint covers, or `None` if no entry has
    /// been applied yet.
    ///
    /// Dropping the future does not cancel a checkpoint in progress.
    ///
    /// # Errors
    /// If the checkpoint fails or the Raft group has stopped. A disk failure also stops the node.
    pub async fn checkpoint(&self) -> Result<Option<LogIndex>, CheckpointError> {
        let _one_at_a_time = self.inner.checkpointing.lock().await;
        let Some(covered) = self.inner.machine.checkpoint(&self.inner.journal).await? else {
            return Ok(None);
        };
        self.purge_covered(covered).await?;
        Ok(Some(covered))
    }

    /// Takes a checkpoint once a skipped entry has been passed, so that later starts do not replay
    /// that entry.
    pub(crate) async fn checkpoint_after_skipped(self, index: LogIndex) {
        // Both steps fail only if the replica or the node stops. The next start tries again.
        let wait = self.inner.raft.wait(None);
        if wait.applied_index_at_least(Some(index.get()), "skip").await.is_err() {
            return;
        }

        if self.checkpoint().await.is_ok() {
            let shard = self.inner.shard;
            tracing::info!(%shard, %index, "a checkpoint now covers the skipped entry: later starts do not need --skip-entry");
        }
    }

    /// Durably purges the start of the log, so that it can no longer be replicated from its first
    /// entry, even after a crash. A new member, whose log is empty, then starts from a snapshot.
    ///
    /// # Errors
    /// As [`Self::checkpoint`].
    pub async fn purge_log_start(&self) -> Result<(), CheckpointError> {
        self.checkpoint().await?;

        let _one_at_a_time = self.inner.checkpointing.lock().await;
        if self.positions().purged.is_none() {
            self.purge(BEGINNING).await?;
            self.inner
                .raft
                .wait(Some(ANNOUNCE_TIMEOUT))
                .metrics(|metrics: &RaftMetrics<TypeConfig>| metrics.purged.is_some(), "purged")
                .await
                .map_err(|_| CheckpointError::Stopped)?;
        }

        machine::flush_journal(&self.inner.journal).await
    }

    /// The index up to which entries have been purged.
    fn purged_index(&self) -> u64 {
        self.positions().purged.map_or(0, |id| id.index.get())
    }

    /// The last entry of this log that is stored in an old journal file, and so keeps that file
    /// from being recycled. A file is old if it exceeds the age limit, or if `journal_bytes_kept`
    /// bytes were written after it. While the journal's disk is low, every sealed file is old.
    fn last_pinning_entry(&self) -> Option<LogIndex> {
        let is_low = self.inner.peers.disk().is_journal_low();
        let bytes_kept = if is_low { 0 } else { self.inner.config.journal_bytes_kept };
        self.inner.journal.last_in_old_files(bytes_kept)
    }

    /// Whether this log keeps old journal files from being recycled. A file is old if it exceeds
    /// the age limit, or if `journal_bytes_kept` bytes were written after it. A checkpoint releases
    /// such files even if nothing was applied since the previous checkpoint.
    #[must_use]
    pub fn pins_journal_files(&self) -> bool {
        self.last_pinning_entry().is_some_and(|last| last.get() > self.purged_index())
    }

    /// Makes all current files of the node's journal old, so that checkpoints purge them.
    pub fn expire_journal(&self) {
        self.inner.journal.expire_files();
    }

    /// Whether all journal files that [`Self::expire_journal`] marked as old have been removed or
    /// overwritten. Call it repeatedly until it returns true.
    #[must_use]
    pub fn poll_journal_expired(&self) -> bool {
        self.inner.journal.poll_expired()
    }

    /// Whether [`Self::checkpoint`] can start without waiting for another checkpoint or a snapshot
    /// installation.
    #[must_use]
    pub fn can_checkpoint(&self) -> bool {
        self.inner.machine.can_checkpoint()
    }

    /// Purges the entries that a checkpoint covers, except for a tail that lagging followers may
    /// need. Each `upto` below is the last index to purge, and 0 purges nothing.
    async fn purge_covered(&self, covered: LogIndex) -> Result<(), CheckpointError> {
        let config = &self.inner.config;
        let tail_start = self.inner.log_size.lock().tail_start(config.bytes_kept);
        let upto_by_bytes = tail_start.map_or(0, |start| start.get().saturating_sub(1));
        let upto_by_count = covered.get().saturating_sub(config.entries_kept);
        let upto_max = covered.get().saturating_sub(ENTRIES_KEPT_MIN.min(config.entries_kept));
        let upto_by_size = upto_by_count.max(upto_by_bytes).min(upto_max);
        let upto_unneeded = upto_by_size.min(self.slowest_follower_index().unwrap_or(u64::MAX));

        // Purge all entries that are in old journal files, because one remaining entry pins a whole
        // file, including data that other shards deleted.
        let upto_by_age = self.last_pinning_entry().map_or(0, LogIndex::get).min(covered.get());

        let upto = upto_unneeded.max(upto_by_age);
        if upto <= self.purged_index() {
            return Ok(());
        }
        self.purge(LogIndex::new(upto)).await
    }

    /// On the leader, the lowest matched index of the followers that can catch up. Without the later
    /// entries, a follower would need another snapshot after every slow one.
    fn slowest_follower_index(&self) -> Option<u64> {
        let peers = &self.inner.peers;
        if peers.is_unfit_to_lead(peers.node()) {
            return None;
        }

        self.replication()
            .into_iter()
            .filter(|member| member.replica != self.inner.replica)
            .filter(|member| peers.is_alive(member.node) && !peers.is_unfit_to_lead(member.node))
            .map(|member| member.matched.map_or(0, LogIndex::get))
            .min()
    }

    async fn purge(&self, upto: LogIndex) -> Result<(), CheckpointError> {
        self.announce_checkpoint(upto).await?;
        self.inner.peers.record_purge(self.inner.shard, upto);
        self.inner.raft.trigger().purge_log(upto.get()).await.map_err(|_| CheckpointError::Stopped)
    }

    /// Reports the checkpoint to openraft as a snapshot, because openraft purges only entries that
    /// a snapshot covers.
    async fn announce_checkpoint(&self, upto: LogIndex) -> Result<(), CheckpointError> {
        let mut progress = self.inner.raft.watch_snapshot_progress();
        let covers = |id: &Option<LogId>| id.as_ref().is_some_and(|id| id.index >= upto.get());
        if covers(&progress.get()) {
            return Ok(());
        }

        self.inner.raft.trigger().snapshot().await.map_err(|_| CheckpointError::Stopped)?;
        let announced = tokio::time::timeout(ANNOUNCE_TIMEOUT, progress.wait_until(covers));
        match announced.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(CheckpointError::Stopped),
        }
    }

    /// The last applied entry, and a snapshot of the state after it. `None` if the group has stopped.
    pub async fn view(&self) -> Option<(Option<EntryId>, Arc<dyn SnapshotSource>)> {
        self.inner.machine.view().await
    }

    /// The last applied entry. Unlike [`Self::positions`], it never lags.
    pub async fn last_applied(&self) -> Option<EntryId> {
        self.inner.machine.applied().await
    }

    /// The last durable checkpoint.
    pub async fn checkpointed(&self) -> Option<LogIndex> {
        self.inner.machine.checkpointed().await
    }
}
