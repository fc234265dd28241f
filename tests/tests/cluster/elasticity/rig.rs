//! A cluster under continuous load, and the operations that the tests perform on it.

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quipu_client::{
    Admin, Client, ClusterDescription, Codec, NewTopic, NodeId, ShardId, TopicDescription,
};
use quipu_testkit::{Cluster, ClusterOptions, Ledger, dataset, failpoints, until};

use crate::load::Load;

/// Timeout for replicas to move on a busy machine.
pub(crate) const MOVE_WAIT: Duration = Duration::from_secs(120);
/// Delivery timeout: how long the client retries one record.
const DELIVERY_WAIT: Duration = Duration::from_secs(180);
/// Maximum number of moves to attempt until the node with the armed failpoint performs the step.
pub(crate) const TRIES: usize = 5;
/// Timeout for a node to reach its failpoint after the move, because some failpoints come after the
/// move's end.
const LATE_WAIT: Duration = Duration::from_secs(15);
/// SIGKILL.
const KILLED: i32 = 9;
pub(crate) const TOPIC: &str = "permits";
pub(crate) const PARTITIONS: u32 = 6;
/// Size of a large record.
const RECORD_BYTES: usize = 16 << 10;
/// Interval between two records.
const PACE: Duration = Duration::from_millis(4);

/// Small shards and journals, so that replicas need snapshots too.
const SETTINGS: [&str; 5] = [
    "cluster.shards-per-node=1",
    "storage.checkpoint-interval=500ms",
    "storage.journal-entries-kept=64",
    "raft.heartbeat=100ms",
    "log.format=text",
];

pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
    pub(crate) client: Client,
    load: Load,
}

impl Rig {
    pub(crate) async fn start(nodes: u64) -> Result<Self> {
        Self::start_with(nodes, &[]).await
    }

    pub(crate) async fn start_with(nodes: u64, more: &[&str]) -> Result<Self> {
        Self::start_of(nodes, more, dataset::lines(64)?).await
    }

    /// Starts a cluster whose load writes megabytes within seconds.
    pub(crate) async fn start_heavy(nodes: u64) -> Result<Self> {
        let lines = dataset::lines(64)?.into_iter();
        let heavy = lines.map(|line| line.repeat(RECORD_BYTES.div_ceil(line.len())).into());
        Self::start_of(nodes, &[], heavy.collect()).await
    }

    async fn start_of(nodes: u64, more: &[&str], lines: Vec<Bytes>) -> Result<Self> {
        let settings = SETTINGS.iter().chain(more).map(|setting| (*setting).to_owned()).collect();
        let cluster =
            Cluster::start_with(ClusterOptions { nodes, settings, ..<_>::default() }).await?;
        let client = cluster.client().await?;
        client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
        let producer =
            client.producer().compression(Codec::None).delivery_timeout(DELIVERY_WAIT).build()?;
        let load = Load::start(producer, Ledger::new(TOPIC, lines), PACE);
        let mut rig = Self { cluster, client, load };
        rig.goes_on().await?;
        Ok(rig)
    }

    pub(crate) fn admin(&self) -> Admin {
        self.client.admin()
    }

    /// Waits until no partition is moving and `is_there` accepts the topic. Both conditions are
    /// needed, because the responding node may not know of a move yet.
    pub(crate) async fn partitions_are_there(
        &mut self,
        is_there: impl Fn(&TopicDescription) -> bool,
    ) -> Result<()> {
        until("partitions to arrive", MOVE_WAIT, async || {
            let topic = self.admin().describe_topic(TOPIC).await?;
            let moving = topic.partitions.iter().find(|it| it.moving_to.is_some());
            ensure!(moving.is_none() && is_there(&topic), "{moving:?} of {:?}", topic.partitions);
            Ok(())
        })
        .await?;
        self.goes_on().await
    }

    /// Waits until more records are acknowledged.
    pub(crate) async fn goes_on(&mut self) -> Result<()> {
        let before = self.load.ledger.acked();
        until("records to be acknowledged", DELIVERY_WAIT, async || {
            let acked = self.load.ledger.acked();
            ensure!(acked > before + 20, "{acked} are acknowledged");
            Ok(())
        })
        .await
    }

    /// Starts another node and waits until all nodes know it and it responds.
    pub(crate) async fn add_node(&mut self) -> Result<u64> {
        let id = self.cluster.add_node()?;
        self.finds("a new node", |cluster| {
            let node = cluster.nodes.iter().find(|node| node.node_id == id);
            ensure!(node.is_some_and(|node| node.is_alive), "{:?}", cluster.nodes);
            Ok(())
        })
        .await?;
        self.cluster.wait_healthy().await?;
        Ok(id)
    }

    /// Waits until the cluster's description satisfies `look`.
    pub(crate) async fn finds<T>(
        &self,
        what: &str,
        look: impl Fn(ClusterDescription) -> Result<T>,
    ) -> Result<T> {
        until(what, MOVE_WAIT, async || look(self.admin().describe_cluster().await?)).await
    }

    /// Waits until every node reports that no replica is moving. A single node may not know of a
    /// move yet.
    pub(crate) async fn moves_end(&mut self) -> Result<()> {
        until("all moves to end", MOVE_WAIT, async || {
            for node in self.cluster.nodes() {
                let seen = self.admin().describe_cluster_at(NodeId::new(node.id())).await?;
                ensure!(seen.planned_moves.is_empty(), "{:?}", seen.planned_moves);
                let moving = seen.shards.iter().find(|shard| !shard.leaving.is_empty());
                ensure!(moving.is_none(), "{moving:?}");
            }
            Ok(())
        })
        .await?;
        self.goes_on().await
    }

    /// Arms a failpoint on a node, runs a move, and restarts the node if it crashes.
    /// Returns whether the node crashed. It may not, because leadership can move back to the
    /// preferred leader in the meantime, and then another node performs the step.
    pub(crate) async fn dies(
        &mut self,
        node: u64,
        spec: &str,
        moves: impl Future<Output = Result<()>>,
    ) -> Result<bool> {
        let (point, _) = spec.split_once('=').context("point=action")?;
        let process = self.cluster.node(node);
        let address = process.metrics_address();
        failpoints::arm(address, spec).await?;
        let status = tokio::select! {
            biased;
            status = process.wait_exit(MOVE_WAIT) => Some(status?),
            moved = moves => {
                let status = process.wait_exit(LATE_WAIT).await.ok();
                // The move request may have failed first if it was sent to the node that crashed.
                if status.is_none() {
                    moved?;
                }
                status
            }
        };
        let Some(status) = status else {
            failpoints::arm(address, &format!("{point}=off")).await?;
            return Ok(false);
        };
        ensure!(status.signal() == Some(KILLED), "node {node} exited on its own: {status}");
        process.start()?;
        Ok(true)
    }

    pub(crate) async fn is_removed(&mut self, node: u64) -> Result<()> {
        self.finds("a node to be removed", |cluster| {
            ensure!(cluster.removed_nodes.contains(&node), "{:?}", cluster.shards);
            Ok(())
        })
        .await?;
        self.goes_on().await
    }

    pub(crate) async fn leads_nothing(&mut self, node: u64) -> Result<()> {
        self.finds("leaderships to move off the node", |cluster| {
            let led = cluster.shards.iter().find(|shard| shard.leader == Some(node));
            ensure!(led.is_none(), "{led:?}");
            ensure!(cluster.shards.iter().all(|shard| shard.leader.is_some()), "no leader");
            Ok(())
        })
        .await?;
        self.goes_on().await
    }

    pub(crate) async fn leads(&self, node: u64) -> Result<()> {
        self.finds("a leadership to move back to the node", |cluster| {
            let leads = cluster.shards.iter().any(|shard| shard.leader == Some(node));
            ensure!(leads, "node {node} leads nothing");
            Ok(())
        })
        .await
    }

    /// A shard with records.
    pub(crate) async fn shard(&self) -> Result<ShardId> {
        let topic = self.admin().describe_topic(TOPIC).await?;
        let first = topic.partitions.first().context("the topic has no partitions")?;
        Ok(ShardId::new(first.shard))
    }

    pub(crate) async fn leader_of(&self, shard: ShardId) -> Result<u64> {
        self.finds("a leader", |cluster| {
            let shard = cluster.shards.iter().find(|known| known.shard == shard.get());
            shard.and_then(|shard| shard.leader).context("there is no leader")
        })
        .await
    }

    pub(crate) async fn nodes_of(&self, shard: ShardId) -> Result<Vec<NodeId>> {
        let cluster = self.admin().describe_cluster().await?;
        let shard = cluster.shards.into_iter().find(|known| known.shard == shard.get());
        let nodes = shard.context("the shard is not in the cluster")?.replicas;
        Ok(nodes.into_iter().map(NodeId::new).collect())
    }

    /// Stops the load and checks that every record was acknowledged and is at its offset on all
    /// nodes that should have it.
    pub(crate) async fn end(mut self) -> Result<()> {
        self.load.end().await?;
        self.load.verify(&self.client).await?;
        until("equal replicas", MOVE_WAIT, async || {
            let admin = self.client.admin();
            let topic = admin.describe_topic(TOPIC).await?;
            let replicas = usize::try_from(topic.replication)?;
            for partition in topic.partitions {
                let mut found = Vec::new();
                for node in &partition.replicas {
                    let node = NodeId::new(*node);
                    let sum = admin.partition_checksum(node, TOPIC, partition.index).await?;
                    found.push((sum.log_start, sum.high_watermark, sum.crc32c));
                }
                ensure!(
                    found.len() == replicas && found.iter().all(|it| *it == found[0]),
                    "{found:?}"
                );
            }
            Ok(())
        })
        .await
    }
}
