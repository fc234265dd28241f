//! The cluster that many cases share, and the steps of one case.

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewTopic, NodeId, ShardId};
use quipu_testkit::{Cluster, ClusterOptions, NodeProcess, replicas, until};

use crate::storage::crash_points::cases::{Case, Drive, Role, Subject};
use crate::storage::crash_points::reach;
use crate::storage::crash_points::workload::{GROUP, Size, Workload};

/// Timeout for a node to reach a failpoint under a load that drives it there.
const CRASH_WAIT: Duration = Duration::from_secs(120);
/// How long requests may go without a response after a crash.
const RESPONSE_WAIT: Duration = Duration::from_secs(90);
/// Enough records to trigger a checkpoint, so that a node that missed them needs a snapshot.
const RECORDS_MISSED: usize = 100;
/// SIGKILL.
const KILLED: i32 = 9;

/// Small segments and immediate checkpoints, so that every operation occurs often.
const SETTINGS: [&str; 7] = [
    "cluster.shards-per-node=1",
    "storage.checkpoint-interval=300ms",
    "storage.checkpoint-bytes=1MiB",
    "raft.heartbeat=100ms",
    "raft.election-min=500ms",
    "raft.election-max=1s",
    "log.format=text",
];

/// A cluster and the topic of the current case.
pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
    pub(crate) client: Client,
    number: usize,
    /// The data of earlier cases, which must survive later crashes.
    kept: Vec<Workload>,
}

impl Rig {
    pub(crate) async fn start(entries_kept: u32) -> Result<Self> {
        let mut settings: Vec<String> = SETTINGS.map(str::to_owned).into();
        settings.push(format!("storage.journal-entries-kept={entries_kept}"));
        let options = ClusterOptions { settings, ..ClusterOptions::default() };
        let cluster = Cluster::start_with(options).await?;
        let client = cluster.client().await?;
        Ok(Self { cluster, client, number: 0, kept: Vec::new() })
    }

    /// Runs one case in one role: crashes the node, restarts it and verifies all data.
    pub(crate) async fn run(&mut self, case: &Case, role: Role) -> Result<()> {
        let ran = self.course(case, role).await;
        ran.with_context(|| format!("{}, {role:?}", case.point))
    }

    async fn course(&mut self, case: &Case, role: Role) -> Result<()> {
        self.number += 1;
        let topic = format!("case-{}", self.number);
        let new = NewTopic::new(topic.as_str()).set("segment-bytes", "1MiB");
        self.client.admin().create_topic(new).await?;
        let mut load = Workload::start(&self.client, &topic, size(case.drive))?;
        load.goes_on(1).await?;
        let target = reach::crash(self, case, role, &topic, &load).await?;
        self.cluster.node(target).start()?;
        load.goes_on(1).await?;
        load.end().await?;
        self.cluster.wait_healthy().await?;
        load.verify(&self.client).await?;
        replicas::are_identical(&self.cluster, &topic, 1).await?;
        if size(case.drive) == Size::Line {
            self.kept.push(load);
        } else {
            self.client.admin().delete_topic(&topic).await?;
        }
        Ok(())
    }

    /// Checks that the data of earlier cases is still intact after the last case.
    pub(crate) async fn end(self) -> Result<()> {
        ensure!(!self.kept.is_empty(), "no data of earlier cases was kept");
        for load in &self.kept {
            load.verify(&self.client).await?;
        }

        // Only the coordinator's replica serves offsets, so a loss on another would go unseen.
        for node in self.cluster.nodes().iter().map(NodeProcess::id) {
            self.make_coordinator(node).await?;
            for load in &self.kept {
                let verified = load.verify_commits(&self.client).await;
                verified.with_context(|| format!("on node {node}"))?;
            }
        }
        Ok(())
    }

    /// Makes a node the leader of every shard, and thus the group's coordinator.
    async fn make_coordinator(&self, node: u64) -> Result<()> {
        let admin = self.client.admin();
        until(&format!("node {node} to be the coordinator"), RESPONSE_WAIT, async || {
            for shard in admin.describe_cluster().await?.shards {
                admin.transfer_leader(ShardId::new(shard.shard), NodeId::new(node)).await?;
            }
            let coordinator = admin.describe_group(GROUP).await?.coordinator;
            ensure!(coordinator == node, "it is node {coordinator}");
            Ok(())
        })
        .await
    }

    /// Picks a node that has the given role.
    pub(crate) async fn pick(&self, subject: Subject, role: Role, topic: &str) -> Result<u64> {
        let leader = self.leader(subject, topic).await?;
        match role {
            Role::Leader => Ok(leader),
            Role::Follower => Ok(self.others(leader)[0]),
        }
    }

    /// All nodes but one.
    pub(crate) fn others(&self, node: u64) -> Vec<u64> {
        let ids = self.cluster.nodes().iter().map(NodeProcess::id);
        ids.filter(|id| *id != node).collect()
    }

    /// Returns the leader of the shard under test.
    pub(crate) async fn leader(&self, subject: Subject, topic: &str) -> Result<u64> {
        until("a leader", RESPONSE_WAIT, async || {
            let admin = self.client.admin();
            let leader = match subject {
                Subject::Records => {
                    let topic = admin.describe_topic(topic).await?;
                    topic.partitions.first().and_then(|partition| partition.leader)
                }
                Subject::Positions => Some(admin.describe_group(GROUP).await?.coordinator),
                Subject::Metadata => admin.describe_cluster().await?.controller,
            };
            leader.context("there is no leader")
        })
        .await
    }

    /// Waits until a node has crashed at its failpoint.
    pub(crate) async fn dies(&mut self, id: u64) -> Result<()> {
        let died = self.dies_within(id, CRASH_WAIT).await?;
        ensure!(died, "node {id} did not reach its failpoint within {CRASH_WAIT:?}");
        Ok(())
    }

    /// Whether a node crashes at its failpoint within `wait`.
    pub(crate) async fn dies_within(&mut self, id: u64, wait: Duration) -> Result<bool> {
        let Ok(status) = self.cluster.node(id).wait_exit(wait).await else { return Ok(false) };
        ensure!(status.signal() == Some(KILLED), "node {id} exited on its own: {status}");
        Ok(true)
    }

    /// Kills a node and continues the load until that node is far behind.
    pub(crate) async fn leave_behind(&mut self, id: u64, load: &Workload) -> Result<()> {
        self.cluster.node(id).kill()?;
        load.goes_on(RECORDS_MISSED).await
    }
}

const fn size(drive: Drive) -> Size {
    match drive {
        Drive::Load(size) | Drive::Start(size) => size,
        Drive::Trim
        | Drive::Topics
        | Drive::Lead
        | Drive::StartTorn
        | Drive::StartAhead
        | Drive::Lag
        | Drive::LagBehindTopics => Size::Line,
    }
}
