//! Opens the broker's shards on this node's journal and tables.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use quipu_consensus::Consensus;
use quipu_hosting::OpenShard;
use quipu_journal::Journal;
use quipu_kv::Store;
use quipu_partition::PartitionEnv;
use quipu_runtime::{Clock, TaskGroup, run_blocking};
use quipu_shard::{LocalReplicas, LocalReplicasError, OpenError, Shard, ShardEnv};
use quipu_types::{MoveId, PartitionId, ReplicaId, ShardId};

/// The dependencies needed to open a shard.
pub(crate) struct Opener {
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) kv: Store,
    pub(crate) partitions: PartitionEnv,
    pub(crate) snapshot_dir: PathBuf,
    /// Replicas with lower ids have lost their Raft state and are never opened.
    pub(crate) first_replica: ReplicaId,
    pub(crate) clock: Clock,
    pub(crate) tasks: TaskGroup,
}

impl OpenShard for Opener {
    fn open(
        &self,
        shard: ShardId,
        replica: ReplicaId,
    ) -> BoxFuture<'static, Result<Shard, OpenError>> {
        let local_replicas = self.local_replicas();
        let consensus = Arc::clone(&self.consensus);
        let journal = Arc::clone(&self.journal);
        let kv = self.kv.clone();
        let partitions = self.partitions.clone();
        let snapshot_dir = self.snapshot_dir.clone();
        let clock = self.clock.clone();
        let tasks = self.tasks.clone();

        Box::pin(async move {
            run_disk_job(move || local_replicas.claim(shard, replica))
                .await
                .map_err(|source| OpenError::LocalReplicas { shard, source })?;

            // Open the shard's part of the journal only after the claim, because the claim removes
            // the data that an earlier replica left in the journal.
            let journal = journal.group(shard);
            let env = ShardEnv { consensus, journal, kv, partitions, snapshot_dir, clock, tasks };
            Shard::open(env, shard, replica).await
        })
    }

    fn evict(
        &self,
        shard: ShardId,
        partitions: Vec<(PartitionId, Option<MoveId>)>,
    ) -> BoxFuture<'static, Result<(), LocalReplicasError>> {
        let local_replicas = self.local_replicas();
        Box::pin(run_disk_job(move || local_replicas.evict(shard, &partitions)))
    }

    fn residents(
        &self,
    ) -> BoxFuture<'static, Result<Vec<(ShardId, ReplicaId)>, LocalReplicasError>> {
        let local_replicas = self.local_replicas();
        Box::pin(run_disk_job(move || local_replicas.residents()))
    }
}

impl Opener {
    fn local_replicas(&self) -> LocalReplicas {
        let kv = self.kv.clone();
        let journal = Arc::clone(&self.journal);
        let partitions = self.partitions.clone();
        let snapshot_dir = self.snapshot_dir.clone();
        LocalReplicas::new(kv, journal, partitions, snapshot_dir, self.first_replica)
    }
}

/// Runs blocking work outside the runtime's worker threads.
async fn run_disk_job<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LocalReplicasError> + Send + 'static,
) -> Result<T, LocalReplicasError> {
    run_blocking(work).await.unwrap_or(Err(LocalReplicasError::Stopping))
}
