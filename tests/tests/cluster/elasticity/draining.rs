//! `quipu node drain --local --until-restart`, the hook that runs before a service or a pod stops.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{ClusterDescription, ErrorCode, NewTopic, NodeChange, NodeId, NodeState};
use quipu_testkit::{Cluster, ClusterOptions, until};

use crate::cli::operator::{Ended, Operator};
use crate::cluster::elasticity::rig::{MOVE_WAIT, Rig};

const STOP_WAIT: Duration = Duration::from_secs(30);
const HOOK: [&str; 6] = ["node", "drain", "--local", "--until-restart", "--timeout", "120s"];

/// Drains a node as a hook on its own machine would: with the node's settings and without the
/// addresses of other nodes.
async fn drain(cluster: &mut Cluster, node: u64, args: &[&str]) -> Result<Ended> {
    drain_as(cluster.node(node).client_address(), None, args).await
}

/// Drains the node at `address`, with or without a node id in the settings.
async fn drain_as(address: SocketAddr, id: Option<&str>, args: &[&str]) -> Result<Ended> {
    let address = address.to_string();
    let mut settings =
        vec![("QUIPU_NODE__DATA_DIR", "data"), ("QUIPU_LISTENERS__CLIENT", address.as_str())];
    settings.extend(id.map(|id| ("QUIPU_NODE__ID", id)));
    Operator::new()?.run_with(args, &settings).await
}

/// Whether a node leads a shard that another node could lead.
fn leads_shared(cluster: &ClusterDescription, node: u64) -> bool {
    let led = cluster.shards.iter().filter(|shard| shard.leader == Some(node));
    led.filter(|shard| shard.replicas.len() > 1).count() > 0
}

fn state(cluster: &ClusterDescription, node: u64) -> Option<NodeState> {
    cluster.nodes.iter().find(|known| known.node_id == node).map(|known| known.state)
}

/// Waits until a node is listed as drained until restart. The response may come from another node,
/// which can lag.
async fn rests_until_restart(cluster: &Cluster, node: u64) -> Result<()> {
    let operator = Operator::of(cluster)?;
    until("the drain to be listed", MOVE_WAIT, async || {
        let listed = operator.run(&["node", "list", "-o", "json"]).await?.good()?.json()?;
        let rows = listed.as_array().context("rows")?;
        let row =
            rows.iter().find(|row| row["node_id"] == node).context("the node is not listed")?;
        ensure!(row["state"] == "drained" && row["drained_until_restart"] == true, "{row}");
        Ok(())
    })
    .await
}

async fn restart(rig: &mut Rig, node: u64) -> Result<()> {
    rig.cluster.node(node).terminate(STOP_WAIT).await?;
    rig.goes_on().await?;
    rig.cluster.node(node).start()?;
    rig.cluster.wait_healthy().await?;
    rig.goes_on().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute"]
async fn every_node_is_drained_by_its_own_machine_and_leads_again_after_its_start() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let single = NewTopic::new("single").partitions(3).replication(1);
    rig.admin().create_topic(single).await?;
    for node in [3, 2, 1] {
        rig.finds("the node to lead", |cluster| {
            ensure!(leads_shared(&cluster, node), "{:?}", cluster.shards);
            Ok(())
        })
        .await?;
        let ended = drain(&mut rig.cluster, node, &HOOK).await?.good()?;
        ensure!(ended.stderr.contains("it may be stopped"), "{ended:?}");
        ensure!(
            ended.stderr.contains("skipped: shard"),
            "the node leads a shard with one replica, which must be skipped: {ended:?}"
        );
        let cluster = rig.admin().describe_cluster_at(NodeId::new(node)).await?;
        ensure!(!leads_shared(&cluster, node), "{:?}", cluster.shards);
        rests_until_restart(&rig.cluster, node).await?;
        rig.goes_on().await?;
        restart(&mut rig, node).await?;
        rig.finds("the node to lead again", |cluster| {
            ensure!(state(&cluster, node) == Some(NodeState::Active), "{:?}", cluster.nodes);
            ensure!(leads_shared(&cluster, node), "{:?}", cluster.shards);
            Ok(())
        })
        .await?;
    }
    // An operator requests a longer drain, which the next restart must not end.
    let rest = NodeChange::drain(Duration::from_secs(3600));
    rig.admin().change_node(NodeId::new(2), rest).await?;
    drain(&mut rig.cluster, 2, &HOOK).await?.good()?;
    restart(&mut rig, 2).await?;
    let cluster = rig.admin().describe_cluster().await?;
    ensure!(state(&cluster, 2) == Some(NodeState::Drained), "{:?}", cluster.nodes);
    rig.admin().change_node(NodeId::new(2), NodeChange::Activate).await?;
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_may_stop_only_while_the_majority_can_do_without_it() -> Result<()> {
    let settings = ["cluster.shards-per-node=1", "raft.heartbeat=100ms", "log.format=text"];
    let settings: Vec<String> = settings.iter().map(|it| (*it).to_owned()).collect();
    let options = ClusterOptions { nodes: 3, settings, ..<_>::default() };
    let mut cluster = Cluster::start_with(options).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    let check = ["node", "drain", "--all", "--dry-run", "--if-reachable", "--wait-until-safe"];
    operator.run(&check).await?.good()?;
    // Of concurrent drains, only one is granted.
    let (admin, nodes) = (client.admin(), [1, 2, 3].map(NodeId::new));
    let drains = nodes.map(|node| admin.change_node(node, NodeChange::drain(10 * MOVE_WAIT)));
    let results = futures::future::join_all(drains).await;
    let codes = Vec::from_iter(results.iter().filter_map(|it| Some(it.as_ref().err()?.code())));
    ensure!(codes == [Some(ErrorCode::NodeNeeded); 2], "{results:?}");
    for node in [1, 2] {
        admin.change_node(NodeId::new(node), NodeChange::Activate).await?;
    }
    let patient = ["node", "drain", "--local", "--wait-until-safe"];
    drain(&mut cluster, 3, &patient).await?.good()?;
    // The grant no longer holds after another node has failed.
    cluster.retire(1)?;
    let ended = operator.run(&["node", "drain", "3"]).await?;
    ensure!(ended.code == Some(1) && ended.stderr.contains("writes: node 1"), "{ended:?}");
    ensure!(operator.run(&check[..5]).await?.code == Some(1));
    let ended = drain(&mut cluster, 3, &[&patient[..], &["--timeout=1s"]].concat()).await?;
    ensure!(ended.code == Some(5) && ended.stderr.contains("gave up after 1 s"), "{ended:?}");
    let force = ["node", "drain", "--all", "--force"];
    let (ended, _) = tokio::try_join!(drain(&mut cluster, 3, &patient), operator.run(&force))?;
    ensure!(ended.good()?.stderr.contains("warning: shard"));
    cluster.retire(2)?;
    until("the loss to be noticed", MOVE_WAIT, async || {
        let seen = client.admin().describe_cluster_at(NodeId::new(3)).await?;
        ensure!(seen.nodes.iter().filter(|node| node.is_alive).count() == 1, "{:?}", seen.nodes);
        Ok(())
    })
    .await?;
    // Without a majority, the drain cannot be committed and no node can take over, so the command
    // does not wait.
    let ended = drain(&mut cluster, 3, &HOOK).await?.good()?;
    ensure!(ended.stderr.contains("no majority"), "{ended:?}");
    // From elsewhere, one isolated node does not prove that the majority is lost.
    let ended = operator.run(&[&check[..5], &["--timeout=1s"]].concat()).await?;
    ensure!(ended.code == Some(5) && ended.stderr.contains("gave up after 1 s"), "{ended:?}");
    // No node responds at this address.
    let address = cluster.node(3).client_address();
    cluster.node(3).kill()?;
    let ended = drain(&mut cluster, 3, &HOOK).await?;
    ensure!(ended.code == Some(5), "{ended:?}");
    ensure!(ended.stderr.contains(&address.to_string()), "{ended:?}");
    drain(&mut cluster, 3, &["node", "drain", "--local", "--if-reachable"]).await?.good()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_node_has_no_other_node_to_hand_over_to() -> Result<()> {
    let mut cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let ended = drain(&mut cluster, 1, &HOOK).await?.good()?;
    ensure!(ended.stderr.contains("node 1 is the only one"), "{ended:?}");
    let seen = cluster.client().await?.admin().describe_cluster().await?;
    ensure!(state(&seen, 1) == Some(NodeState::Active), "{:?}", seen.nodes);
    // The settings are those of a different node than the one that responds at this address.
    let ended = drain_as(cluster.node(1).client_address(), Some("2"), &HOOK).await?.good()?;
    ensure!(ended.stderr.contains("node 2 is not registered"), "{ended:?}");
    Ok(())
}
