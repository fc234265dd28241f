//! A cluster whose nodes are in several racks.

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::{Admin, NewTopic, NodeId, ShardId};
use quipu_testkit::{Cluster, ClusterOptions, until};
use serde_json::json;

use crate::cli::operator::{Ended, Operator};

const WAIT: Duration = Duration::from_secs(120);

async fn run(operator: &Operator, line: &str) -> Result<Ended> {
    operator.run(&Vec::from_iter(line.split(' '))).await
}

/// Node 3 is the only node of rack b.
async fn check_leaders_move_to_rack_b(operator: &Operator, admin: &Admin) -> Result<()> {
    let misspelled = run(operator, "cluster leader-racks set b,x").await?;
    ensure!(misspelled.stderr.contains("no node of rack"), "{misspelled:?}");

    run(operator, "cluster leader-racks set b").await?.good()?;
    let shown = run(operator, "cluster leader-racks show -o json").await?.json()?;
    ensure!(shown == json!({ "racks": ["b"] }), "{shown}");

    // A rebalance skips a node whose heartbeats are late, so it may have to be repeated.
    until("node 3 to lead every shard", WAIT, async || {
        run(operator, "cluster rebalance --yes").await?.good()?;
        let shards = admin.describe_cluster_at(NodeId::new(3)).await?.shards;
        for shard in shards.iter().filter(|it| it.shard != ShardId::METADATA.get()) {
            ensure!(shard.leader == Some(3), "{shard:?}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commands_of_an_operator_respect_racks() -> Result<()> {
    let mut options = ClusterOptions { nodes: 4, ..ClusterOptions::default() };
    options.settings.push("cluster.shards-per-node=1".to_owned());
    let mut cluster = Cluster::prepare(options)?;
    for (node, rack) in (1..).zip(["a", "a", "b", "c"]) {
        cluster.node(node).set_flag(&format!("node.rack={rack}"));
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;

    let operator = Operator::of(&cluster)?;
    let admin = cluster.client().await?.admin();
    admin.create_topic(NewTopic::new("fees").partitions(4)).await?;

    check_leaders_move_to_rack_b(&operator, &admin).await
}
