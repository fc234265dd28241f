//! Clusters that shrink to fewer nodes than their topics have replicas.

use anyhow::{Result, ensure};
use quipu_client::NodeId;
use quipu_testkit::{Cluster, until};

use crate::cli::operator::Operator;
use crate::cluster::elasticity::rig::{MOVE_WAIT, Rig, TOPIC};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_third_of_three_nodes_leaves_once_the_operator_accepts_two_replicas() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    rig.admin().reset_offsets("sms", [(TOPIC, 0, 3)]).await?;
    let operator = Operator::of(&rig.cluster)?;
    let refused = operator.run(&["node", "decommission", "3", "--yes"]).await?;
    ensure!(refused.code != Some(0), "{refused:?}");
    let way = "quipu node decommission 3 --lower-replication";
    ensure!(refused.stderr.contains(TOPIC) && refused.stderr.contains(way), "{refused:?}");
    let lowered = ["node", "decommission", "3", "--lower-replication", "--yes"];
    let ended = operator.run(&lowered).await?.good()?;
    ensure!(ended.stderr.contains("warning: only two nodes would remain"), "{ended:?}");
    rig.is_removed(3).await?;
    rig.cluster.retire(3)?;
    holds_on(&rig, &[1, 2]).await?;
    rig.end().await
}

/// The first node is the only voter of the metadata group when it leaves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_lost_its_third_node_continues_with_two_and_then_with_one() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    rig.admin().reset_offsets("sms", [(TOPIC, 0, 3)]).await?;
    rig.cluster.retire(3)?;
    let operator = Operator::of(&rig.cluster)?;
    until("advice to wait for the replacement", MOVE_WAIT, async || {
        let early = operator.run(&["node", "replace", "3", "--yes"]).await?;
        ensure!(early.stderr.contains("start its replacement, wait"), "{early:?}");
        Ok(())
    })
    .await?;
    for (leaves, left) in [(3, &[1, 2][..]), (1, &[2])] {
        let node = leaves.to_string();
        let args = ["node", "decommission", &node, "--lower-replication", "--yes"];
        operator.run(&args).await?.good()?;
        rig.is_removed(leaves).await?;
        if leaves != 3 {
            rig.cluster.retire(leaves)?;
        }
        holds_on(&rig, left).await?;
    }
    rig.end().await
}

/// A removed node receives no more metadata, so it would serve clients with outdated users and
/// rules. The second removal leaves only one node to report it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it waits for timers"]
async fn a_removed_node_exits_and_does_not_start_again() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let operator = Operator::of(&cluster)?;
    for id in [3, 2] {
        let args = ["node", "decommission", &id.to_string(), "--lower-replication", "--yes"];
        operator.run(&args).await?.good()?;
        let node = cluster.node(id);
        let status = node.wait_exit(MOVE_WAIT).await?;
        let log = node.log();
        ensure!(!status.success() && log.contains("was removed from the"), "{status}: {log}");
        if id == 3 {
            node.start()?;
            let status = node.wait_exit(MOVE_WAIT).await?;
            ensure!(!status.success(), "{status}: {}", node.log());
        }
    }
    cluster.wait_healthy().await?;
    cluster.end();
    Ok(())
}

/// Checks that all events and committed offsets are stored on these nodes.
async fn holds_on(rig: &Rig, nodes: &[u64]) -> Result<()> {
    until("all data to be on the remaining nodes", MOVE_WAIT, async || {
        let topic = rig.admin().describe_topic(TOPIC).await?;
        ensure!(usize::try_from(topic.replication)? == nodes.len(), "{topic:?}");
        for partition in &topic.partitions {
            let mut replicas = partition.replicas.clone();
            replicas.sort_unstable();
            ensure!(replicas == nodes, "{partition:?}");
        }
        let group = rig.admin().describe_group("sms").await?;
        let first = group.partitions.first();
        ensure!(first.is_some_and(|it| it.committed == Some(3)), "{:?}", group.partitions);
        for node in nodes {
            let cluster = rig.admin().describe_cluster_at(NodeId::new(*node)).await?;
            ensure!(cluster.nodes.len() == nodes.len(), "{:?}", cluster.nodes);
        }
        Ok(())
    })
    .await
}
