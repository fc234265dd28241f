//! Opens the shards of which the metadata image assigns this node a replica, and closes all other
//! shards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use quipu_consensus::{InitializeError, OpenRaftGroupError};
use quipu_metadata::{Image, ShardRecord};
use quipu_node::{Node, ShardDuty};
use quipu_runtime::{Deadline, TaskGroup, grid};
use quipu_shard::{LocalReplicasError, OpenError, Shard};
use quipu_types::{MoveId, NodeId, PartitionId, ReplicaId, ShardId};

use crate::opening::Opening;

/// Poll interval for conditions that do not cause a new image.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a new Raft group waits for its preferred leader to initialize it. After each such wait,
/// the next replica in order initializes the Raft group instead. The result is the same whichever
/// replica does it.
const INITIALIZE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for confirming the image with the metadata group.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens and removes replicas of shards. The implementation has access to the journal and the
/// tables.
pub trait OpenShard: Send + Sync + 'static {
    /// Opens the replica. The disk must hold no other replica of the shard. Called once per shard
    /// until [`Self::evict`].
    fn open(
        &self,
        shard: ShardId,
        replica: ReplicaId,
    ) -> BoxFuture<'static, Result<Shard, OpenError>>;
    /// Deletes all stored data of a closed shard that this node no longer hosts, including its
    /// checkpoint and the given partitions. Each partition is listed with the move by which it
    /// arrived in the shard, if any.
    fn evict(
        &self,
        shard: ShardId,
        partitions: Vec<(PartitionId, Option<MoveId>)>,
    ) -> BoxFuture<'static, Result<(), LocalReplicasError>>;
    /// Every shard that has data on this node, with the replica that the data belongs to.
    fn residents(
        &self,
    ) -> BoxFuture<'static, Result<Vec<(ShardId, ReplicaId)>, LocalReplicasError>>;
}

/// Opens and closes shards, and keeps connections to all nodes.
pub(crate) struct Host {
    local: Arc<Node>,
    opener: Arc<dyn OpenShard>,
    duties: Vec<Arc<dyn ShardDuty>>,
    opening: Arc<Opening>,
    connected: BTreeSet<NodeId>,
    opened: BTreeMap<ShardId, Opened>,
    /// Whether all data of replicas that this node no longer hosts has been deleted.
    are_strays_evicted: bool,
}

/// A shard the host has opened.
struct Opened {
    /// When it was opened, on the monotonic clock.
    at: Duration,
    /// The background tasks that maintain its partitions.
    tasks: TaskGroup,
}

impl Host {
    pub(crate) fn new(
        local: Arc<Node>,
        opener: Arc<dyn OpenShard>,
        duties: Vec<Arc<dyn ShardDuty>>,
        opening: Arc<Opening>,
    ) -> Self {
        let connected = BTreeSet::new();
        let opened = BTreeMap::new();
        Self { local, opener, duties, opening, connected, opened, are_strays_evicted: false }
    }

    /// Applies each new metadata image, until cancelled.
    pub(crate) async fn run(mut self) {
        let mut images = self.local.metadata.watch();
        loop {
            let image = Arc::clone(&images.borrow_and_update());
            self.connect(&image);
            self.close_removed(&image).await;
            self.open_new(&image).await;
            self.initialize_new_groups(&image).await;
            self.evict_strays().await;
            self.local.metrics.retain(&image);

            // If the channel is closed, the metadata group has stopped and the node is shutting
            // down.
            match tokio::time::timeout(grid::round(INTERVAL), images.changed()).await {
                Ok(Ok(())) | Err(_) => {}
                Ok(Err(_)) => std::future::pending().await,
            }
        }
    }

    fn connect(&mut self, image: &Image) {
        for node in image.nodes.keys().filter(|node| **node != self.local.id) {
            if self.connected.insert(*node) {
                self.local.consensus.connect_peer(*node);
            }
        }
    }

    fn own_replica(&self, record: &ShardRecord) -> Option<ReplicaId> {
        record.replica_on(self.local.id)
    }

    async fn close_removed(&mut self, image: &Image) {
        for shard in self.local.shards.all() {
            let record = image.shards.get(&shard.id());
            let replica = record.and_then(|record| self.own_replica(record));
            if replica != Some(shard.group().replica()) {
                self.close_and_evict(&shard).await;
            }
        }
    }

    async fn close_and_evict(&mut self, shard: &Shard) {
        tracing::info!(shard = %shard.id(), "closing a shard that this node no longer hosts");
        if let Some(opened) = self.opened.remove(&shard.id()) {
            opened.tasks.cancel();
        }
        for duty in &self.duties {
            duty.stop(shard.id());
        }

        self.local.shards.remove(shard.id());
        let partitions = shard
            .hosted()
            .into_iter()
            .map(|(id, hosted)| (id, hosted.ownership.arrived_by))
            .collect();
        shard.stop();
        self.local.consensus.close_group(shard.id()).await;
        self.evict(shard.id(), partitions).await;
    }

    /// Deletes leftover data of replicas that this node no longer hosts. Data is left over if the
    /// process died before it could delete the data, or if the node was down when the replica was
    /// removed. The image is first confirmed with the metadata group, because a stale image would
    /// lack new replicas.
    async fn evict_strays(&mut self) {
        if self.are_strays_evicted {
            return;
        }
        let residents = match self.opener.residents().await {
            Ok(residents) => residents,
            Err(error) => {
                tracing::warn!(%error, "cannot list the replicas stored on this node; retrying");
                return;
            }
        };

        let deadline = Deadline::after(&self.local.clock, CONFIRM_TIMEOUT);
        if !self.local.confirm_image(deadline).await {
            return;
        }

        let image = self.local.image();
        self.are_strays_evicted = true;
        for (shard, replica) in residents {
            let assigned_replica =
                image.shards.get(&shard).and_then(|record| self.own_replica(record));
            let is_open = self.local.shards.get(shard).is_some();
            // If the shard is assigned here again under another replica id, the old data is cleared
            // when it opens.
            if assigned_replica.is_none() && !is_open {
                tracing::info!(%shard, %replica, "deleting leftover data of a replica");
                self.evict(shard, Vec::new()).await;
            }
        }
    }

    /// Deletes a replica's data. After a failure, [`Self::evict_strays`] retries.
    async fn evict(&mut self, shard: ShardId, partitions: Vec<(PartitionId, Option<MoveId>)>) {
        if let Err(error) = self.opener.evict(shard, partitions).await {
            tracing::warn!(%shard, %error, "cannot delete a replica's data yet");
            self.are_strays_evicted = false;
        }
    }

    async fn open_new(&mut self, image: &Image) {
        self.opening.retain_assigned(|shard| {
            image.shards.get(&shard).is_some_and(|record| self.own_replica(record).is_some())
        });

        for (id, record) in &image.shards {
            if *id == ShardId::METADATA || self.local.shards.get(*id).is_some() {
                continue;
            }
            let Some(replica) = self.own_replica(record) else { continue };
            self.opening.forget_replaced_replica(*id, replica);
            if self.opening.is_stopped(*id) {
                continue;
            }

            match self.opener.open(*id, replica).await {
                Ok(shard) => {
                    tracing::info!(shard = %id, %replica, "opened a shard");
                    self.opening.clear_failure(*id);
                    self.local.shards.insert(shard.clone());
                    let tasks = self.local.tasks.child(&format!("shard-{id}"));
                    for duty in &self.duties {
                        Arc::clone(duty).start(&shard, &tasks);
                    }
                    let at = self.local.clock.monotonic();
                    self.opened.insert(*id, Opened { at, tasks });
                }
                Err(OpenError::Group {
                    source: OpenRaftGroupError::StoppedAt(stopped), ..
                }) => {
                    tracing::error!(shard = %id, "a shard stays closed: {stopped}");
                    self.opening.clear_failure(*id);
                    self.opening.record_stop(replica, stopped);
                }
                Err(error) => {
                    tracing::error!(shard = %id, %error, "cannot open a shard; retrying");
                    self.opening.record_failure(*id, error.to_string());
                }
            }
        }
    }

    /// Initializes Raft groups that no node has initialized yet. The preferred leader does so
    /// immediately, and the other replicas one after another with a delay.
    async fn initialize_new_groups(&self, image: &Image) {
        // Concurrent initializations share their flushes.
        let mut initializations = Vec::new();
        for shard in self.local.shards.all() {
            let Some(record) = image.shards.get(&shard.id()) else { continue };
            if self.is_turn_to_initialize(&shard, record) {
                initializations.push(initialize_group(shard, record));
            }
        }
        join_all(initializations).await;
    }

    fn is_turn_to_initialize(&self, shard: &Shard, record: &ShardRecord) -> bool {
        let is_initialized = shard.group().is_initialized()
            || self.local.consensus.leader_hint(shard.id()).is_some();

        // Only one of the shard's initial replicas may initialize the Raft group. A replica that
        // has since replaced an initial replica may not.
        let own_member = (shard.group().replica(), self.local.id);
        let rank = record.initial_replicas.iter().position(|member| *member == own_member);
        let (Some(rank), Some(opened)) = (rank, self.opened.get(&shard.id())) else { return false };
        let waited = self.local.clock.monotonic().saturating_sub(opened.at);
        !is_initialized && waited >= INITIALIZE_TIMEOUT * u32::try_from(rank).unwrap_or(u32::MAX)
    }
}

async fn initialize_group(shard: Shard, record: &ShardRecord) {
    let members = record.initial_replicas.clone();
    match shard.group().initialize(members).await {
        Ok(()) => tracing::info!(shard = %shard.id(), "formed a shard's group"),
        Err(InitializeError::Already) => {}
        Err(error @ (InitializeError::NotMember | InitializeError::Stopped)) => {
            tracing::warn!(shard = %shard.id(), %error, "a shard's group was not formed");
        }
    }
}
