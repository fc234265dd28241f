//! Nodes join, are drained and are removed under load. No acknowledged data is lost, and clients
//! see no errors.

mod draining;
mod partitions;
pub(crate) mod rig;
mod scaling;
mod shrinking;
mod steps;

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::{NewRecord, NewTopic, NodeChange, NodeId, ReplicaRole, ShardId};
use quipu_testkit::{Cluster, ClusterOptions, until};
use quipu_types::{Effect, ErrorCode};

use rig::{MOVE_WAIT, Rig};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_first_node_leaves_and_nothing_is_lost() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    rig.add_node().await?;
    rig.add_node().await?;
    let planned = rig.admin().rebalance(4).await?;
    ensure!(!planned.is_empty(), "the rebalance must plan moves to the two unused nodes");
    rig.moves_end().await?;
    ensure!(rig.admin().preview_rebalance().await?.is_empty(), "the cluster must be balanced now");
    for node in [1, 2] {
        rig.admin().change_node(NodeId::new(node), NodeChange::Decommission).await?;
        rig.is_removed(node).await?;
        rig.cluster.retire(node)?;
    }
    // Only three nodes remain, and the shards have three replicas. The last of the original nodes
    // can therefore be removed only after another node joins.
    let refused = rig.admin().change_node(NodeId::new(3), NodeChange::Decommission).await;
    let refused = refused.err().map(|error| (error.code(), error.effect()));
    ensure!(refused == Some((Some(ErrorCode::InvalidPlacement), Effect::None)), "{refused:?}");
    rig.add_node().await?;
    rig.admin().change_node(NodeId::new(3), NodeChange::Decommission).await?;
    rig.is_removed(3).await?;
    rig.cluster.retire(3)?;
    rig.end().await
}

/// A removed node runs for some seconds, during which all other nodes appear to it to be down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: five nodes"]
async fn a_node_that_was_just_removed_does_not_fail_the_next_decommission() -> Result<()> {
    let mut cluster = Cluster::start_with(ClusterOptions { nodes: 5, ..<_>::default() }).await?;
    let admin = cluster.client().await?.admin();
    admin.create_topic(NewTopic::new("fees").partitions(6)).await?;
    admin.change_node(NodeId::new(1), NodeChange::Decommission).await?;
    until("node 1 to notice its removal", MOVE_WAIT, async || {
        let seen = admin.describe_cluster_at(NodeId::new(1)).await?;
        ensure!(seen.nodes.iter().filter(|node| node.is_alive).count() <= 1, "{:?}", seen.nodes);
        Ok(())
    })
    .await?;
    let removed = cluster.node(1).client_address().to_string();
    let admin = quipu_client::Client::builder(&removed).connect().await?.admin();
    admin.change_node(NodeId::new(2), NodeChange::Decommission).await?;
    let seen = admin.describe_cluster().await?;
    ensure!(seen.removed_nodes.contains(&1), "{seen:?}");
    ensure!(seen.answering_node != 1 && !seen.is_isolated, "{seen:?}");
    // If node 2 was the controller, it is now handing that role over.
    until("a controller that stays", MOVE_WAIT, async || {
        let controller = admin.describe_cluster().await?.controller;
        ensure!(controller.is_some_and(|node| node > 2), "{controller:?}");
        Ok(())
    })
    .await?;
    cluster.retire(1)?;
    cluster.retire(2)
}

/// Groups that were created on a single node survive its loss once the cluster has three nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it waits for timers"]
async fn consumer_groups_outlive_the_node_that_formed_the_cluster() -> Result<()> {
    let settings = ["cluster.shards-per-node=1", "log.format=text"];
    let settings = settings.iter().map(|it| (*it).to_owned()).collect();
    let options = ClusterOptions { nodes: 1, settings, ..<_>::default() };
    let mut cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("fees")).await?;
    for number in 0..5_u32 {
        client.publish(NewRecord::new("fees", number.to_string())).await?;
    }
    client.admin().commit_offsets("sms", [("fees", 0, 3)]).await?;
    for _ in 0..2 {
        cluster.add_node()?;
        cluster.wait_healthy().await?;
    }
    // The topic is on the same shard as the groups.
    until("the new nodes to become voters", MOVE_WAIT, async || {
        for node in [2, 3] {
            let replica = client.admin().describe_replica(NodeId::new(node), "fees", 0).await?;
            ensure!(
                matches!(replica.role, ReplicaRole::Follower | ReplicaRole::Leader),
                "{replica:?}"
            );
        }
        Ok(())
    })
    .await?;
    cluster.retire(1)?;
    until("the group without its first node", MOVE_WAIT, async || {
        let group = client.admin().describe_group("sms").await?;
        let committed = group.partitions.first().and_then(|partition| partition.committed);
        ensure!(committed == Some(3), "{:?}", group.partitions);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it waits for timers"]
async fn a_new_node_gets_its_share_by_itself() -> Result<()> {
    let mut rig = Rig::start_with(3, &["cluster.rebalance-after=15s"]).await?;
    let new = rig.add_node().await?;
    let used = rig.admin().describe_topic("permits").await?;
    let before: Vec<u64> = used.partitions.iter().filter_map(|it| it.leader).collect();
    ensure!(!before.contains(&new), "{used:?}");
    until("replicas on the new node", MOVE_WAIT, async || {
        let topic = rig.admin().describe_topic("permits").await?;
        ensure!(topic.partitions.iter().any(|it| it.replicas.contains(&new)), "{topic:?}");
        Ok(())
    })
    .await?;
    rig.moves_end().await?;
    ensure!(rig.admin().preview_rebalance().await?.is_empty(), "the cluster must be balanced now");
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: half a minute"]
async fn a_drained_node_leads_nothing_until_it_is_activated() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let rest = NodeChange::drain(Duration::from_secs(600));
    rig.admin().change_node(NodeId::new(2), rest).await?;
    rig.leads_nothing(2).await?;
    // Drains are meant for restarts, so a restart does not end the drain.
    rig.cluster.node(2).terminate(Duration::from_secs(30)).await?;
    rig.cluster.node(2).start()?;
    rig.cluster.wait_healthy().await?;
    rig.leads_nothing(2).await?;
    rig.admin().change_node(NodeId::new(2), NodeChange::Activate).await?;
    rig.leads(2).await?;
    let short = NodeChange::drain(Duration::from_secs(15));
    rig.admin().change_node(NodeId::new(3), short).await?;
    rig.leads_nothing(3).await?;
    rig.leads(3).await?;
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_is_replaced_while_another_restarts() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    rig.add_node().await?;
    let alive = rig.admin().change_node(NodeId::new(1), NodeChange::Replace).await;
    let alive = alive.err().and_then(|error| error.code());
    ensure!(alive == Some(ErrorCode::NodeInUse), "{alive:?}");
    // The deleted topic leaves behind shards whose only replica was on that node.
    rig.admin().create_topic(NewTopic::new("alone").partitions(4).replication(1)).await?;
    rig.admin().delete_topic("alone").await?;
    rig.cluster.retire(1)?;
    until("the loss to be noticed", MOVE_WAIT, async || {
        rig.admin().change_node(NodeId::new(1), NodeChange::Replace).await?;
        Ok(())
    })
    .await?;
    // Create new shards while the node is down but not yet removed.
    rig.admin().create_topic(NewTopic::new("pairs").replication(2)).await?;
    rig.cluster.node(2).kill()?;
    rig.cluster.node(2).start()?;
    rig.is_removed(1).await?;
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute or two"]
async fn a_move_survives_a_crash_at_every_step() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let new = rig.add_node().await?;
    let shard = rig.shard().await?;
    let home = rig.nodes_of(shard).await?;
    for case in steps::CASES {
        let away = vec![NodeId::new(new), home[1], home[2]];
        steps::crash_at_step(&mut rig, case, shard, &away).await?;
        steps::crash_at_step(&mut rig, case, shard, &home).await?;
    }
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits until the node counts as dead"]
async fn a_move_to_a_node_that_dies_is_called_off() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let new = rig.add_node().await?;
    let shard = rig.shard().await?;
    let home = rig.nodes_of(shard).await?;
    let away = vec![NodeId::new(new), home[1], home[2]];
    rig.admin().move_replicas(shard, &away).await?;
    rig.cluster.retire(new)?;
    rig.admin().move_replicas(shard, &home).await?;
    rig.moves_end().await?;
    ensure!(rig.nodes_of(shard).await? == home, "the shard must be back on its original nodes");
    let unknown = rig.admin().move_replicas(ShardId::new(999), &home).await;
    let unknown = unknown.err().and_then(|error| error.code());
    ensure!(unknown == Some(ErrorCode::UnknownShard), "{unknown:?}");
    rig.end().await
}

/// A live replica is not removed while another is down, so the move would not end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: four nodes; a quick test has the other moves that need a dead node"]
async fn a_move_that_keeps_a_dead_replica_instead_of_a_live_one_is_rejected() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let new = NodeId::new(rig.add_node().await?);
    let (admin, shard) = (rig.admin(), rig.shard().await?);
    let home = rig.nodes_of(shard).await?;
    rig.cluster.retire(home[2].get())?;
    until("the loss to be noticed", MOVE_WAIT, async || {
        for node in [new, home[0], home[1]] {
            ensure!(admin.describe_cluster_at(node).await?.nodes.iter().any(|it| !it.is_alive));
        }
        Ok(())
    })
    .await?;
    let kept = admin.move_replicas(shard, &[new, home[1], home[2]]).await;
    ensure!(
        kept.as_ref().is_err_and(|it| it.code() == Some(ErrorCode::InvalidPlacement)),
        "{kept:?}"
    );
    Ok(admin.move_replicas(shard, &[new, home[1], home[0]]).await.map(drop)?)
}
