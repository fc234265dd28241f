//! A cluster can survive the permanent loss of a majority of its disks. `quipu recover` forms a
//! cluster from the remaining nodes, reports what may be missing, and never runs by accident.

mod damaged;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewRecord, NewTopic, NodeId};
use quipu_testkit::{Cluster, ClusterOptions, quipu_binary, read_all, replicas, until};

const TOPIC: &str = "permits";
/// General timeout, long enough for a busy machine.
const WAIT: Duration = Duration::from_secs(120);

/// `quipu recover` must not form a second cluster while a majority is still alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_of_three_disks_becomes_a_cluster_again_with_all_events_it_held() -> Result<()> {
    let mut cluster = started(3).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(4).replication(3)).await?;
    publish(&client, 0..300).await?;
    let data = data(&mut cluster, 3);
    let refused = recover(&[&data], &["--yes"], None)?;
    ensure!(said(&refused).contains("in use by another process"), "{}", said(&refused));
    // Wait until every replica has all acknowledged records, because a follower may learn of a
    // commit slightly later.
    replicas::are_identical(&cluster, TOPIC, 4).await?;
    cluster.node(3).terminate(WAIT).await?;
    let refused = recover(&[&data], &["--yes"], None)?;
    ensure!(
        !refused.status.success(),
        "recovery must be refused while the other nodes run and form a majority"
    );
    ensure!(said(&refused).contains("something responds at its address"), "{}", said(&refused));
    for node in 1..=2 {
        cluster.node(node).terminate(WAIT).await?;
    }
    let refused = recover(&[&data, &data], &["--yes"], None)?;
    ensure!(said(&refused).contains("is named twice"), "{}", said(&refused));

    let (one, two) = (self::data(&mut cluster, 1), self::data(&mut cluster, 2));
    let refused = recover(&[&data, &two], &["--yes"], None)?;
    ensure!(
        !refused.status.success(),
        "recovery must be refused if the directories form a majority"
    );
    ensure!(said(&refused).contains("quipu node replace"), "{}", said(&refused));
    // Move the directory aside instead of deleting it. This models a disk that is considered lost
    // but reappears later.
    let aside = cluster.node(2).dir().join("aside");
    std::fs::rename(&two, &aside)?;
    std::fs::remove_dir_all(&one)?;

    let looked = recover(&[&data], &["--dry-run", "-o", "json"], None)?;
    ensure!(looked.status.success(), "{}", said(&looked));
    let report: serde_json::Value = serde_json::from_slice(&looked.stdout)?;
    ensure!(report["lost_nodes"] == serde_json::json!([1, 2]), "{report}");
    let shards = report["shards"].as_array().context("shards")?;
    let of_events = shards.iter().filter(|shard| shard["partitions"] != serde_json::json!([]));
    for shard in of_events {
        ensure!(shard["missing"] == "newest" && shard["newest_on"] == 3, "{shard}");
    }
    let refused = recover(&[&data], &[], None)?;
    ensure!(
        refused.status.code() == Some(2),
        "the command must refuse to run without confirmation: {}",
        said(&refused)
    );

    // Wherever the command is interrupted, the node does not start in a half-recovered state, and
    // the command can be run again.
    for point in ["metadata.checkpoint.before", "metadata.checkpoint.rows-written"] {
        let killed = recover(&[&data], &["--yes"], Some(&format!("{point}=crash")))?;
        ensure!(killed.status.code().is_none(), "{point}: {}", said(&killed));
        cluster.node(3).start()?;
        ensure!(!cluster.node(3).wait_exit(WAIT).await?.success(), "{point}");
        let log = cluster.node(3).log();
        ensure!(log.contains("run it again"), "{point}: {log}");
    }
    let done = recover(&[&data], &["--yes"], None)?;
    ensure!(done.status.success(), "{}", said(&done));

    cluster.retire(1)?;
    cluster.node(3).start()?;
    cluster.wait_healthy().await?;
    // Use a new client, because a client that was connected to one cluster refuses to continue with
    // another.
    let client = cluster.client().await?;
    let values = read_all(&client, TOPIC).await?;
    ensure!(values.len() == 300, "{} of 300 events", values.len());
    publish(&client, 300..320).await?;

    let new = cluster.add_node()?;
    cluster.wait_healthy().await?;
    client.admin().set_replication(TOPIC, 2).await?;
    until("two replicas of each partition", WAIT, async || {
        let partitions = client.admin().describe_topic(TOPIC).await?.partitions;
        ensure!(partitions.iter().all(|it| it.replicas.len() == 2), "{partitions:?}");
        Ok(())
    })
    .await?;

    std::fs::rename(&aside, &two)?;
    let log_before = cluster.node(2).log().len();
    cluster.node(2).start()?;
    until("node 2 to be rejected", WAIT, async || {
        let log = cluster.nodes()[0].log();
        ensure!(log[log_before..].contains("belongs to cluster"), "{}", &log[log_before..]);
        Ok(())
    })
    .await?;
    cluster.retire(2)?;
    cluster.wait_healthy().await?;
    let nodes = client.admin().describe_cluster().await?.nodes;
    let nodes: Vec<NodeId> = nodes.iter().map(|node| NodeId::new(node.node_id)).collect();
    ensure!(nodes == [NodeId::new(3), NodeId::new(new)], "{nodes:?}");
    ensure!(read_all(&client, TOPIC).await?.len() == 320, "events are missing");
    cluster.end();
    Ok(())
}

/// Two of five nodes remain. Some shards have a majority of their replicas on these nodes, some
/// have one replica, and some have none.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: five nodes; a quick test recovers from one of three"]
async fn two_of_five_nodes_keep_their_data_and_lost_partitions_are_reported_and_start_empty()
-> Result<()> {
    let mut cluster = started(5).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(10).replication(3)).await?;
    publish(&client, 0..500).await?;
    until("each replica to have all events", WAIT, async || have_all(&client).await).await?;
    let before = counts(&client).await?;
    ensure!(before.len() == 10, "each partition has events: {before:?}");
    for node in 1..=5 {
        cluster.node(node).terminate(WAIT).await?;
    }
    let dirs = [data(&mut cluster, 1), data(&mut cluster, 2)];
    let dirs: Vec<&PathBuf> = dirs.iter().collect();
    let looked = recover(&dirs, &["--dry-run", "-o", "json"], None)?;
    let report: serde_json::Value = serde_json::from_slice(&looked.stdout)?;
    let mut expected = before.clone();
    let shards = report["shards"].as_array().context("shards")?;
    let is_lost = |shard: &&serde_json::Value| shard["missing"] == "everything";
    for name in shards.iter().filter(is_lost).filter_map(|it| it["partitions"].as_array()) {
        for name in name.iter().filter_map(serde_json::Value::as_str) {
            let index = name.rsplit('/').next().context("topic/index")?;
            expected.remove(&index.parse()?);
        }
    }
    ensure!(
        (1..10).contains(&expected.len()),
        "some partitions must survive and some must be lost: {report}"
    );

    // Crash the command twice: when the first directory is done but the second is not, and after
    // the first directory has been released.
    for point in
        ["metadata.checkpoint.rows-written=1*off->crash", "disk.atomic.rename.before=1*off->crash"]
    {
        let killed = recover(&dirs, &["--yes"], Some(point))?;
        ensure!(killed.status.code().is_none(), "{point}: {}", said(&killed));
    }
    let done = recover(&dirs, &["--yes"], None)?;
    ensure!(done.status.success(), "{}", said(&done));
    for node in 3..=5 {
        cluster.retire(node)?;
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    let after = counts(&client).await?;
    ensure!(after == expected, "{after:?}, not {expected:?}");
    publish(&client, 500..600).await?;
    let all = read_all(&client, TOPIC).await?.len();
    ensure!(all == expected.values().sum::<usize>() + 100, "{all}");
    cluster.end();
    Ok(())
}

/// Checks that no replica of the topic is behind another.
async fn have_all(client: &Client) -> Result<()> {
    let admin = client.admin();
    for partition in admin.describe_topic(TOPIC).await?.partitions {
        let mut ends = BTreeSet::new();
        for node in &partition.replicas {
            let (node, index) = (NodeId::new(*node), partition.index);
            let replica = admin.describe_replica(node, TOPIC, index).await?;
            ends.insert(replica.high_watermark);
        }
        ensure!(ends.len() == 1, "partition {}: {ends:?}", partition.index);
    }
    Ok(())
}

/// Counts the events in each partition.
async fn counts(client: &Client) -> Result<BTreeMap<u32, usize>> {
    let mut counts = BTreeMap::new();
    for record in read_all(client, TOPIC).await? {
        *counts.entry(record.partition).or_default() += 1;
    }
    Ok(counts)
}

async fn started(nodes: u64) -> Result<Cluster> {
    started_with(nodes, &[]).await
}

async fn started_with(nodes: u64, more: &[&str]) -> Result<Cluster> {
    let settings = ["cluster.shards-per-node=1", "raft.heartbeat=100ms", "log.format=text"];
    let settings = settings.iter().chain(more).map(|setting| (*setting).to_owned()).collect();
    Cluster::start_with(ClusterOptions { nodes, settings, ..<_>::default() }).await
}

pub(crate) fn data(cluster: &mut Cluster, node: u64) -> PathBuf {
    cluster.node(node).dir().join("data")
}

/// Runs the command on these directories, without a terminal.
pub(crate) fn recover(
    dirs: &[&PathBuf],
    args: &[&str],
    failpoints: Option<&str>,
) -> Result<Output> {
    let mut command = Command::new(quipu_binary()?);
    command.arg("recover").args(args).stdin(Stdio::null());
    for dir in dirs {
        command.arg("--dir").arg(dir);
    }
    command.env_remove(quipu_failpoint::VARIABLE);
    command.envs(failpoints.map(|armed| (quipu_failpoint::VARIABLE, armed)));
    Ok(command.output()?)
}

pub(crate) fn said(output: &Output) -> String {
    let printed = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    printed.concat()
}

async fn publish(client: &Client, numbers: std::ops::Range<u32>) -> Result<()> {
    let producer = client.producer().delivery_timeout(Duration::from_secs(60)).build()?;
    let mut deliveries = Vec::new();
    for number in numbers {
        deliveries.push(
            producer
                .enqueue(NewRecord::new(TOPIC, number.to_string()).key(number.to_string()))
                .await?,
        );
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(())
}
