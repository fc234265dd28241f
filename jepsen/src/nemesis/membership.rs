//! Operator actions: draining nodes, and moving shards and partitions.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_client::{Admin, NodeChange, NodeId, ShardDescription, ShardId};
use quipu_testkit::until;

use super::{Fault, Hit, World};

/// Maximum duration of a drain, in case the node is never reactivated.
const DRAIN_DURATION: Duration = Duration::from_secs(120);
/// Timeout for leaderships to move off the node while other faults are active.
const LEAVE_WAIT: Duration = Duration::from_secs(10);

/// Maximum delay before a partition is moved back, in milliseconds. A small partition has finished
/// moving by then.
const BACK_MS: u64 = 300;

pub(super) async fn admin(world: &World<'_>) -> Result<Admin> {
    Ok(world.cluster.operator().connect().await?.admin())
}

/// Drains a node of its leaderships. Healing reactivates it.
#[derive(Debug, Default)]
pub(super) struct Drain {
    rests: Option<u64>,
}

impl Fault for Drain {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let node = world.leader()?;
            let admin = admin(world).await?;
            self.rests = Some(node);
            // Other faults may be active, and the node is not stopped.
            let drain =
                NodeChange::Drain { span: DRAIN_DURATION, until_restart: false, force: true };
            admin.change_node(NodeId::new(node), drain).await?;
            let left = until("leaderships to move off the node", LEAVE_WAIT, async || {
                let cluster = admin.describe_cluster().await?;
                let leads = cluster.shards.iter().any(|shard| shard.leader == Some(node));
                ensure!(!leads, "node {node} still leads");
                Ok(())
            });
            let bit = left.await.is_ok();
            Ok(Hit::hindered(&[node], bit, format!("node {node} is drained")))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            let Some(node) = self.rests.take() else { return Ok(()) };
            // The request fails without a majority. In that case the drain ends when it expires.
            let told = async {
                let admin = admin(world).await?;
                anyhow::Ok(admin.change_node(NodeId::new(node), NodeChange::Activate).await?)
            };
            if let Err(error) = told.await {
                crate::say::say(&format!("node {node} could not be reactivated: {error:#}"));
            }
            Ok(())
        }
        .boxed()
    }
}

/// Moves the replicas of a shard to random nodes. If there are only as many nodes as replicas, only
/// the preferred leader changes.
#[derive(Debug)]
pub(super) struct MoveShard;

impl Fault for MoveShard {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let admin = admin(world).await?;
            let cluster = admin.describe_cluster().await?;
            let shards: Vec<_> =
                cluster.shards.iter().filter(|shard| shard.partitions > 0).collect();
            let count = u64::try_from(shards.len())?;
            ensure!(count > 0, "no shard has partitions");
            let place = usize::try_from(world.rng.below(count))?;
            let shard = shards.get(place).context("the shard index is out of range")?;
            let mut nodes: Vec<u64> = cluster.nodes.iter().map(|node| node.node_id).collect();
            let mut to = Vec::new();
            for _ in 0..shard.replicas.len() {
                let place = usize::try_from(world.rng.below(u64::try_from(nodes.len())?))?;
                to.push(nodes.swap_remove(place));
            }
            let ids: Vec<NodeId> = to.iter().copied().map(NodeId::new).collect();
            admin.move_replicas(ShardId::new(shard.shard), &ids).await?;
            let bit = to != shard.replicas;
            let summary =
                format!("shard {} moves from {:?} to {to:?}", shard.shard, shard.replicas);
            Ok(Hit::hindered(&to, bit, summary))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, _world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        std::future::ready(Ok(())).boxed()
    }
}

/// Moves a partition to a random shard. In one of three cases the partition is moved back soon
/// afterwards. This cancels the move, or starts a second move if the first has completed.
#[derive(Debug)]
pub(super) struct MovePartition;

impl Fault for MovePartition {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let admin = admin(world).await?;
            let topics = admin.list_topics().await?;
            let partitions: Vec<_> = topics
                .iter()
                .flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)))
                .collect();
            ensure!(!partitions.is_empty(), "no topic has partitions");
            let (topic, partition) = partitions[draw(world, partitions.len())?];
            let cluster = admin.describe_cluster().await?;
            let fits = |shard: &&ShardDescription| {
                shard.shard != 0
                    && shard.shard != partition.shard
                    && u32::try_from(shard.replicas.len()).is_ok_and(|it| it == topic.replication)
            };
            let shards: Vec<_> = cluster.shards.iter().filter(fits).collect();
            ensure!(!shards.is_empty(), "no other shard has as many replicas");
            let to = shards[draw(world, shards.len())?].shard;
            let (name, index, from) = (&topic.name, partition.index, partition.shard);
            let wanted = |shard: u32| [(index, ShardId::new(shard))].into();
            admin.move_partitions(name, &wanted(to)).await?;
            let mut summary =
                format!("partition {index} of {name} moves from shard {from} to {to}");
            if draw(world, 3)? == 0 {
                let pause = Duration::from_millis(world.rng.below(BACK_MS));
                tokio::time::sleep(pause).await;
                summary += &match admin.move_partitions(name, &wanted(from)).await {
                    Ok(_) => format!(", and back {pause:?} later"),
                    Err(error) => format!(", and perhaps back {pause:?} later: {error:#}"),
                };
            }
            let replicas = || partition.replicas.clone();
            let nodes = partition.leader.map_or_else(replicas, |leader| vec![leader]);
            Ok(Hit::hindered(&nodes, true, summary))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, _world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        std::future::ready(Ok(())).boxed()
    }
}

fn draw(world: &mut World<'_>, count: usize) -> Result<usize> {
    Ok(usize::try_from(world.rng.below(u64::try_from(count)?))?)
}
