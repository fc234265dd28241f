//! The node's context, and what it is built from.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use quipu_bucket::{Bucket, BucketClient, Load, Loader, Reader};
use quipu_consensus::Consensus;
use quipu_metadata::{Image, Metadata};
use quipu_partition::ReadError;
use quipu_partition::archive::Miss;
use quipu_runtime::{Clock, Deadline, TaskGroup};
use quipu_shard::{Shard, Shards};
use quipu_types::{NodeId, Offset, PartitionId, ShardId, TimestampMs};

use crate::archive_searches::ArchiveSearches;
use crate::elections::Elections;
use crate::freshness::{Delay, Freshness};
use crate::metrics::NodeMetrics;
use crate::trusted_time::TrustedTime;
use crate::{Payload, calls};

/// What a [`Node`] is built from.
pub struct NodeEnv {
    /// This node.
    pub id: NodeId,
    /// The node's consensus; shard 0 is open already.
    pub consensus: Arc<Consensus>,
    /// The cluster's metadata.
    pub metadata: Metadata,
    /// The open shards, shared with the checkpointer.
    pub shards: Shards,
    pub clock: Clock,
    /// The last trusted time ([`Node::trusted_time`]) that the previous process recorded on this
    /// disk, if any.
    pub noted_time: Option<TimestampMs>,
    /// The archive's bucket, if the node has `archive.url`.
    pub bucket: Option<Arc<dyn Bucket>>,
    /// The memory for archived data.
    pub archive_cache_bytes: usize,
    /// The node's tasks.
    pub tasks: TaskGroup,
}

/// This node, as its background tasks and its operations see it.
pub struct Node {
    /// The node's id.
    pub id: NodeId,
    /// Its Raft groups and its connections to other nodes.
    pub consensus: Arc<Consensus>,
    /// The cluster's metadata.
    pub metadata: Metadata,
    /// The shards that are open on this node.
    pub shards: Shards,
    /// The node's clock.
    pub clock: Clock,
    /// The task group of the crates that build on this one.
    pub tasks: TaskGroup,
    /// The per-topic metrics.
    pub metrics: NodeMetrics,
    /// The archive's bucket, if the node has `archive.url`.
    pub bucket: Option<BucketClient>,
    /// The cache of archived data.
    pub loader: Loader,
    pub(crate) trusted_time: TrustedTime,
    pub(crate) freshness: Freshness,
    pub(crate) unpaced_freshness: Freshness,
    pub(crate) confirmation_delay: Mutex<Option<Delay>>,
    pub(crate) elections: Elections,
    pub(crate) archive_searches: Mutex<ArchiveSearches>,
}

/// Starts the background tasks of an open shard. They stop when the shard closes.
pub trait ShardDuty: Send + Sync {
    /// Called when the shard was opened. `tasks` is cancelled when the shard closes.
    fn start(self: Arc<Self>, shard: &Shard, tasks: &TaskGroup);

    /// Called when the shard is being closed, after its tasks were cancelled.
    fn stop(&self, _shard: ShardId) {}
}

/// Whether a miss is from the partition's leader, and quorums confirm that this node knows of every
/// trim, replacement, move and deletion.
async fn confirm_replica(node: Weak<Node>, miss: Miss) -> bool {
    let Some(node) = node.upgrade() else { return false };
    let partition = miss.key().partition;
    let deadline = Deadline::after(&node.clock, calls::WAIT_MAX);

    node.confirm_image(deadline).await
        && node.own_bounds(partition, deadline).await.is_ok()
        && node.own_partition(partition).is_some_and(|owner| owner.is_source_of(&miss))
}

impl Node {
    /// Creates the context, and serves other nodes' requests for the metadata version, the bounds
    /// of a partition and the time.
    #[must_use]
    pub fn new(env: NodeEnv) -> Arc<Self> {
        let NodeEnv { id, consensus, metadata, shards, clock, noted_time, tasks, .. } = env;
        let bucket = env.bucket.map(|bucket| BucketClient::new(bucket, clock.clone()));
        let archive_id = {
            let metadata = metadata.clone();
            move || metadata.image().archive.as_ref().map(|archive| archive.id)
        };
        let cache_bytes = env.archive_cache_bytes as u64;
        let tasks = tasks.child("broker");

        let node = Arc::new_cyclic(|node| {
            let node = Weak::clone(node);
            let confirm = move |miss| confirm_replica(Weak::clone(&node), miss).boxed();
            let loader = Loader::new(
                bucket.clone(),
                archive_id,
                confirm,
                cache_bytes,
                clock.clone(),
                &tasks,
            );

            Self {
                id,
                consensus,
                metadata,
                shards,
                trusted_time: TrustedTime::new(&clock, noted_time),
                clock,
                tasks,
                metrics: NodeMetrics::default(),
                bucket,
                loader,
                freshness: Freshness::default(),
                unpaced_freshness: Freshness::unpaced(),
                confirmation_delay: Mutex::default(),
                elections: Elections::default(),
                archive_searches: Mutex::default(),
            }
        });

        node.on_call(calls::METADATA_VERSION, |node, _| async move {
            let deadline = Deadline::after(&node.clock, calls::WAIT_MAX);
            let version = node.own_confirmed_version(deadline).await;
            Ok(version.ok_or("this node is not the controller")?.encode())
        });
        node.on_call(calls::PARTITION_BOUNDS, |node, payload| async move {
            let partition = Payload::decode(payload).ok_or("payload is not a partition")?;
            let deadline = Deadline::after(&node.clock, calls::WAIT_MAX);
            let bounds = node.own_bounds(partition, deadline).await;
            bounds.map(|bounds| bounds.encode()).map_err(|error| error.to_string())
        });
        node.on_call(calls::RENEW_CANCELLATIONS, |node, payload| async move {
            let (partition, to, skips_damage): (PartitionId, Offset, bool) =
                Payload::decode(payload).ok_or("payload is not a trim")?;
            let deadline = Deadline::after(&node.clock, calls::WAIT_MAX);
            let renewing = node.renew_cancellations(partition, to, skips_damage, deadline);
            renewing.await.map(|()| Bytes::new())
        });
        node.on_call(calls::CLOCK, |node, _| std::future::ready(Ok(node.clock_response())));
        node
    }

    /// Registers the handler for one kind of [`calls`].
    ///
    /// Handlers hold only a weak reference to the node. Consensus owns the handlers and the node
    /// owns consensus, so a strong reference would form a cycle.
    pub fn on_call<A: Future<Output = Result<Bytes, String>> + Send + 'static>(
        self: &Arc<Self>,
        kind: u32,
        respond: impl Fn(Arc<Self>, Bytes) -> A + Send + Sync + 'static,
    ) {
        self.on_checked_call(kind, |_, _, _| Ok(()), respond);
    }

    /// Like [`Self::on_call`], for a call that reads or moves the records of the partition at the
    /// start of its payload. The caller must have a replica of the partition's current or next shard.
    pub fn on_partition_call<A: Future<Output = Result<Bytes, String>> + Send + 'static>(
        self: &Arc<Self>,
        kind: u32,
        respond: impl Fn(Arc<Self>, Bytes) -> A + Send + Sync + 'static,
    ) {
        self.on_checked_call(kind, check_caller_has_replica, respond);
    }

    fn on_checked_call<A: Future<Output = Result<Bytes, String>> + Send + 'static>(
        self: &Arc<Self>,
        kind: u32,
        check: fn(&Image, NodeId, Bytes) -> Result<(), String>,
        respond: impl Fn(Arc<Self>, Bytes) -> A + Send + Sync + 'static,
    ) {
        let node = Arc::downgrade(self);
        let handler = move |from: NodeId, payload: Bytes| {
            let node = node.upgrade().ok_or_else(|| "the node is shutting down".to_owned());
            let response = node.and_then(|node| {
                check(&node.image(), from, payload.clone())?;
                Ok(respond(node, payload))
            });
            async move { response?.await }
        };
        self.consensus.on_call(kind, Arc::new(handler));
    }

    /// Reads a partition, and loads what it needs from the archive; see [`Loader::read`].
    pub async fn read<T: Send + 'static>(
        &self,
        reader: &Reader,
        deadline: Option<Deadline>,
        read: impl FnMut() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        self.loader.read(reader, deadline, read).await
    }

    /// Starts or joins a load, for a reader that may not wait; see [`Loader::load`].
    pub fn load(&self, miss: Miss, reader: &Reader) -> Load {
        self.loader.load(miss, reader)
    }

    /// The metadata as this node knows it.
    #[must_use]
    pub fn image(&self) -> Arc<Image> {
        self.metadata.image()
    }

    /// Whether the node has begun to shut down.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.tasks.token().is_cancelled()
    }
}

/// Checks that the caller has a replica of the current or the next shard of the payload's
/// partition.
fn check_caller_has_replica(image: &Image, from: NodeId, payload: Bytes) -> Result<(), String> {
    let (partition, _) =
        PartitionId::decode_front(payload).ok_or("the payload names no partition")?;
    let current_shard = image.shard_of(partition);
    let next_shard = image.move_of(partition).map(|moving| moving.to);

    let has_replica = [current_shard, next_shard]
        .iter()
        .flatten()
        .filter_map(|shard| image.shards.get(shard))
        .any(|record| record.replica_on(from).is_some());
    if has_replica {
        return Ok(());
    }
    Err(format!("node {from} has no replica of partition {partition}, as far as this node knows"))
}
