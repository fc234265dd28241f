//! Opens and evicts shards for a broker.

use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quipu_hosting::OpenShard;
use quipu_runtime::run_blocking;
use quipu_shard::{LocalReplicas, LocalReplicasError, OpenError, Shard};
use quipu_types::{MoveId, PartitionId, ReplicaId, ShardId};

use super::Process;
use crate::l1::census::Event;
use crate::l1::durable::Durable;
use crate::l1::plant::Plant;
use crate::stop::Stop;

/// The shard opener of a process's broker. Clones are equivalent.
#[derive(Clone)]
pub(super) struct Opener {
    pub(super) process: Weak<Process>,
    pub(super) durable: Arc<Mutex<Durable>>,
}

impl Opener {
    /// The process, while it is alive.
    fn living(&self) -> Option<Arc<Process>> {
        self.process.upgrade().filter(|process| !process.life.is_over())
    }

    /// Runs `work` on a shard's local storage as a blocking job, as the server does.
    async fn reside<T: Send + 'static>(
        &self,
        process: &Process,
        shard: ShardId,
        work: impl FnOnce(&LocalReplicas) -> Result<T, LocalReplicasError> + Send + 'static,
    ) -> Result<T, LocalReplicasError> {
        let residence = process.residence(shard).ok_or(LocalReplicasError::Stopping)?;
        let done = run_blocking(move || work(&residence)).await;
        let done = done.unwrap_or(Err(LocalReplicasError::Stopping));
        // The work may have flushed the journal. The simulator must record that flush before any
        // other task can observe it.
        if done.is_ok()
            && let Err(stop) = process.flush(&self.durable)
        {
            process.fail(&stop);
        }
        if let Err(error) = &done
            && !process.life.is_over()
            && let Stop::Violation(what) = process.disk.stop(error)
        {
            process.cluster_env.context.violated(format!("node {}: {what}", process.life.node()));
        }
        done
    }

    /// Prepares local storage for a replica.
    async fn claim(
        &self,
        process: &Process,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<(), LocalReplicasError> {
        let former = process.evicts(shard, Some(replica));
        if !process.cluster_env.context.has(Plant::FormerDataIsKept) {
            self.reside(process, shard, move |it| it.claim(shard, replica)).await?;
            process.has_evicted(shard, former);
        }
        Ok(())
    }

    async fn take_away(
        &self,
        process: &Process,
        shard: ShardId,
        partitions: Vec<(PartitionId, Option<MoveId>)>,
    ) -> Result<(), LocalReplicasError> {
        process.forget(shard);
        let former = process.evicts(shard, None);
        if !process.cluster_env.context.has(Plant::FormerDataIsKept) {
            self.reside(process, shard, move |it| it.evict(shard, &partitions)).await?;
            process.has_evicted(shard, former);
        }
        Ok(())
    }

    /// For [`Plant::OldImageIsBelieved`]: deletes the replicas that the local image does not list.
    pub(super) async fn sweep_unconfirmed(&self, process: &Process) {
        let Some(image) = process.metadata().map(|metadata| metadata.image()) else { return };
        for shard in process.cluster_env.shards().collect::<Vec<_>>() {
            let own = image.shards.get(&shard);
            let own = own.and_then(|record| record.replica_on(process.life.node()));
            if own.is_none() {
                let _ = self.take_away(process, shard, Vec::new()).await;
            }
        }
    }
}

impl OpenShard for Opener {
    fn open(
        &self,
        shard: ShardId,
        replica: ReplicaId,
    ) -> BoxFuture<'static, Result<Shard, OpenError>> {
        let own = self.clone();
        Box::pin(async move {
            if let Some(process) = own.living() {
                if process.cluster_env.plan.moves.is_some() {
                    let claimed = own.claim(&process, shard, replica).await;
                    claimed.map_err(|source| OpenError::LocalReplicas { shard, source })?;
                }
                match process.host(shard, replica, &own.durable).await {
                    Ok(hosted) => return Ok(hosted.shard.expect("the node runs a broker")),
                    Err(stop) => process.fail(&stop),
                }
            }
            // The process is about to exit, so nothing is retried.
            std::future::pending().await
        })
    }

    fn evict(
        &self,
        shard: ShardId,
        partitions: Vec<(PartitionId, Option<MoveId>)>,
    ) -> BoxFuture<'static, Result<(), LocalReplicasError>> {
        let own = self.clone();
        Box::pin(async move {
            match own.living() {
                Some(process) if process.cluster_env.plan.moves.is_some() => {
                    own.take_away(&process, shard, partitions).await
                }
                Some(_) | None => Ok(()),
            }
        })
    }

    fn residents(
        &self,
    ) -> BoxFuture<'static, Result<Vec<(ShardId, ReplicaId)>, LocalReplicasError>> {
        let own = self.clone();
        Box::pin(async move {
            match own.living() {
                Some(process) if process.cluster_env.plan.moves.is_some() => {
                    // Any shard id works here, because one table holds the owner records of all
                    // shards.
                    own.reside(&process, ShardId::METADATA, LocalReplicas::residents).await
                }
                Some(_) | None => Ok(Vec::new()),
            }
        })
    }
}

impl Process {
    fn residence(&self, shard: ShardId) -> Option<LocalReplicas> {
        self.node().as_ref().map(|node| node.residence(shard))
    }

    /// Reports to the checker that a shard's local data is about to be deleted, unless it belongs
    /// to the replica `keeps`. Returns the replica whose data is deleted.
    fn evicts(&self, shard: ShardId, keeps: Option<ReplicaId>) -> Option<ReplicaId> {
        let former = self.cluster_env.replicas.evicts(shard, self.life.node(), keeps);
        former.unwrap_or_else(|what| {
            self.cluster_env.context.violated(what);
            None
        })
    }

    /// Counts the completed deletion of a former replica.
    fn has_evicted(&self, shard: ShardId, former: Option<ReplicaId>) {
        if let Some(former) = former.filter(|_| !self.life.is_over()) {
            let node = self.life.node();
            let event =
                format_args!("node {node} shard {shard} deleted all data of replica {former}");
            self.cluster_env.context.count(Event::Evicted, event);
        }
    }
}
