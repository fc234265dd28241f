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
const ANNOUNCE_WAIT: Duration = Duration::from_secs(10);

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
        self.purge_behind(covered).await?;
        Ok(Some(covered))
    }

    /// Takes a checkpoint once a skipped entry has been passed, so that later starts do not replay
    /// that entry.
    pub(crate) async fn checkpoint_after_skipped(self, index: LogIndex) {
        let wait = self.inner.raft.wait(None);
        let applied = wait.applied_index_at_least(Some(index.get()), "skip").await;
        if applied.is_ok() && self.checkpoint().await.is_ok() {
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
            let purged = |metrics: &RaftMetrics<TypeConfig>| metrics.purged.is_some();
            let waited = self.inner.raft.wait(Some(ANNOUNCE_WAIT)).metrics(purged, "purged").await;
            waited.map_err(|_| CheckpointError::Stopped)?;
        }

        machine::flushed(&self.inner.journal).await
    }

    /// The index up to which entries have been purged.
    fn purged(&self) -> u64 {
        self.positions().purged.map_or(0, |id| id.index.get())
    }

    /// The last entry of this log that is stored in an old journal file, and so keeps that file
    /// from being recycled. A file is old if it exceeds the age limit, or if `journal_bytes_kept`
    /// bytes were written after it.
    fn last_pinning_entry(&self) -> Option<LogIndex> {
        self.inner.journal.last_in_old_files(self.inner.config.journal_bytes_kept)
    }

    /// Whether this log keeps old journal files from being recycled. A file is old if it exceeds
    /// the age limit, or if `journal_bytes_kept` bytes were written after it. A checkpoint releases
    /// such files even if nothing was applied since the previous checkpoint.
    #[must_use]
    pub fn pins_journal_files(&self) -> bool {
        self.last_pinning_entry().is_some_and(|last| last.get() > self.purged())
    }

    /// Makes all current files of the node's journal old, so that checkpoints purge them.
    pub fn expire_journal(&self) {
        self.inner.journal.expire_files();
    }

    /// Whether the files of [`Self::expire_journal`] are removed or overwritten. Call it repeatedly.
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

    async fn purge_behind(&self, covered: LogIndex) -> Result<(), CheckpointError> {
        let heavy = {
            let log_size = self.inner.log_size.lock();
            log_size.tail_start(self.inner.config.bytes_kept).map_or(0, LogIndex::get)
        };
        let many = covered.get().saturating_sub(self.inner.config.entries_kept);
        let newest =
            covered.get().saturating_sub(ENTRIES_KEPT_MIN.min(self.inner.config.entries_kept));

        // Purge all entries that are in old journal files, because one remaining entry pins a whole
        // file, including data that other shards deleted.
        let old = self.last_pinning_entry().map_or(0, LogIndex::get).min(covered.get());

        // Entries up to and including this index may be purged.
        let upto = many.max(heavy.saturating_sub(1)).min(newest).max(old);
        if upto <= self.purged() { Ok(()) } else { self.purge(LogIndex::new(upto)).await }
    }

    async fn purge(&self, upto: LogIndex) -> Result<(), CheckpointError> {
        self.announce_checkpoint(upto).await?;
        let purged = self.inner.raft.trigger().purge_log(upto.get()).await;
        purged.map_err(|_| CheckpointError::Stopped)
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
        let announced = tokio::time::timeout(ANNOUNCE_WAIT, progress.wait_until(covers));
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
