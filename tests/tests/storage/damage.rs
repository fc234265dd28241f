//! Data corruption on one node is detected, never served, and repaired from another node.

mod compacted;
mod missing;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::health::{Problem, sentences};
use quipu_client::queue::NewQueue;
use quipu_client::{Client, Codec, End, ErrorCode, NewRecord, NewTopic, Record};
use quipu_testkit::{Cluster, ClusterOptions, metrics, replicas, until};

const TOPIC: &str = "court.evidence";
const WAIT: Duration = Duration::from_secs(60);
/// Three segments of 1 MiB and a part of a fourth.
const RECORDS: usize = 220;
const RECORD_BYTES: usize = 16 << 10;

async fn start(scrub_interval: &str, nodes: u64) -> Result<(Cluster, Client)> {
    let mut options = ClusterOptions { nodes, ..<_>::default() };
    options.settings.push("cluster.shards-per-node=1".to_owned());
    options.settings.push("storage.checkpoint-interval=300ms".to_owned());
    options.settings.push(format!("storage.scrub-interval={scrub_interval}"));
    let cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    let topic = NewTopic::new(TOPIC).set("segment-bytes", "1MiB");
    client.admin().create_topic(topic).await?;
    write(&client, 0..RECORDS).await?;
    Ok((cluster, client))
}

async fn write(client: &Client, numbers: std::ops::Range<usize>) -> Result<()> {
    let producer = client.producer().compression(Codec::None).delivery_timeout(WAIT).build()?;
    for number in numbers {
        drop(producer.enqueue(NewRecord::new(TOPIC, value(number)).partition(0)).await?);
        if number % 3 == 0 {
            producer.flush().await?;
        }
    }
    producer.close(WAIT).await?;
    Ok(())
}

fn value(number: usize) -> Vec<u8> {
    format!("{number:08}").into_bytes().into_iter().cycle().take(RECORD_BYTES).collect()
}

/// Reads all records and compares each with what was written.
async fn read_all(client: &Client, count: usize) -> Result<()> {
    let mut reader = client.replay(TOPIC).until(End::Latest).open().await?;
    let mut records: Vec<Record> = Vec::new();
    while let Some(record) = reader.next().await {
        records.push(record?);
    }
    ensure!(records.len() == count, "{} records, not {count}", records.len());
    for (number, record) in records.iter().enumerate() {
        ensure!(record.value.as_deref() == Some(&value(number)[..]), "record {number} is wrong");
    }
    Ok(())
}

/// The segments of the one partition on a node, oldest first.
pub(crate) fn segments(cluster: &Cluster, node: u64) -> Result<Vec<PathBuf>> {
    let node = cluster
        .nodes()
        .iter()
        .find(|it| it.id() == node)
        .context("the node is not in the cluster")?;
    let root = node.dir().join("data/partitions");
    let mut found = Vec::new();
    for folder in std::fs::read_dir(&root)?.flatten().filter(|it| it.path().is_dir()) {
        for file in std::fs::read_dir(folder.path())? {
            let path = file?.path();
            found.extend(path.extension().is_some_and(|kind| kind == "log").then_some(path));
        }
    }
    found.sort();
    Ok(found)
}

/// Flips two bits in a file and returns its original contents.
pub(crate) fn rot(path: &Path, place: usize) -> Result<Vec<u8>> {
    let good = std::fs::read(path)?;
    let mut bad = good.clone();
    let length = bad.len();
    bad[length / 3 + place] ^= 1;
    bad[length / 2 + place] ^= 64;
    overwrite(path, &bad)?;
    Ok(good)
}

/// Overwrites the file in place, as disk corruption would, so that open handles see the change.
fn overwrite(path: &Path, bytes: &[u8]) -> Result<()> {
    use std::os::unix::fs::FileExt;
    std::fs::File::options().write(true).open(path)?.write_all_at(bytes, 0)?;
    Ok(())
}

async fn leader(client: &Client) -> Result<u64> {
    until("the preferred leader to lead", WAIT, || replicas::preferred_leader(client, TOPIC)).await
}

/// Returns the sealed segments of a node, once the expected number exists.
async fn sealed(cluster: &mut Cluster, node: u64) -> Result<Vec<PathBuf>> {
    for _ in 0..600 {
        let mut all = segments(cluster, node)?;
        if all.len() > 3 {
            all.pop();
            return Ok(all);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    anyhow::bail!("node {node} has too few segments: {:?}", segments(cluster, node)?)
}

pub(crate) async fn are_whole(files: &BTreeMap<PathBuf, Vec<u8>>) -> Result<()> {
    until("repaired files", WAIT, || async {
        for (path, good) in files {
            ensure!(std::fs::read(path)? == *good, "{} is damaged", path.display());
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_rots_on_any_node_is_found_and_fetched_from_another() -> Result<()> {
    let (mut cluster, client) = start("2s", 3).await?;
    // Corrupt a different segment on each node, so that every damaged segment has an intact copy
    // elsewhere.
    let mut good = BTreeMap::new();
    for node in 1..=3 {
        let files = sealed(&mut cluster, node).await?;
        let at = usize::try_from(node - 1)?;
        good.insert(files[at].clone(), rot(&files[at], at)?);
    }
    are_whole(&good).await?;
    read_all(&client, RECORDS).await?;
    replicas::are_identical(&cluster, TOPIC, 1).await?;
    metrics::wait_for(&cluster, "quipu_segment_mended_total", &[], WAIT, |repaired| {
        repaired >= 3.0
    })
    .await?;

    // Corrupt two segments of a stopped node. One of these segments has no index from which it
    // could be identified.
    let behind = leader(&client).await? % 3 + 1;
    let files = sealed(&mut cluster, behind).await?;
    cluster.node(behind).kill()?;
    let good: BTreeMap<PathBuf, Vec<u8>> =
        files[..2].iter().map(|path| Ok((path.clone(), rot(path, 7)?))).collect::<Result<_>>()?;
    std::fs::remove_file(files[0].with_extension("index"))?;
    cluster.node(behind).start()?;
    cluster.wait_healthy().await?;
    are_whole(&good).await?;
    cluster.wait_healthy().await?;
    read_all(&client, RECORDS).await?;
    replicas::are_identical(&cluster, TOPIC, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s"]
async fn readers_of_a_damaged_leader_wait_for_the_copy_of_another_node() -> Result<()> {
    let (mut cluster, client) = start("0s", 3).await?;
    let leader = leader(&client).await?;
    let files = sealed(&mut cluster, leader).await?;
    let mut good = BTreeMap::new();
    for path in &files[..2] {
        good.insert(path.clone(), rot(path, 11)?);
    }
    read_all(&client, RECORDS).await?;
    are_whole(&good).await?;

    // Also corrupt the active segment at the end of the log, to which no client is writing.
    let grows = segments(&cluster, leader)?.pop().context("the node has no segment")?;
    rot(&grows, 5)?;
    read_all(&client, RECORDS).await?;
    replicas::are_identical(&cluster, TOPIC, 1).await?;
    cluster.wait_healthy().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_data_without_another_copy_is_reported_and_not_served() -> Result<()> {
    let (mut cluster, client) = start("1s", 1).await?;
    let files = sealed(&mut cluster, 1).await?;
    let good = rot(&files[1], 3)?;
    until("the damage to be reported", WAIT, || async {
        let cluster = client.admin().describe_cluster().await?;
        let is_told =
            cluster.problems.iter().any(|it| matches!(it, Problem::PartitionDamaged { .. }));
        ensure!(is_told && !cluster.is_healthy, "{:?}", cluster.problems);
        Ok(())
    })
    .await?;
    let refused = read_all(&client, RECORDS).await.expect_err("the segment is damaged");
    let refused =
        refused.downcast_ref::<quipu_client::Error>().context("the error is not a client error")?;
    ensure!(refused.code() == Some(ErrorCode::DataCorrupt), "{refused}");
    // A file that is repaired manually is accepted again.
    overwrite(&files[1], &good)?;
    read_all(&client, RECORDS).await?;
    cluster.wait_healthy().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_reports_damage_requests_its_repair_and_then_continues() -> Result<()> {
    let (mut cluster, client) = start("0s", 1).await?;
    let file = sealed(&mut cluster, 1).await?.remove(1);
    let good = rot(&file, 3)?;
    client.queues().declare(NewQueue::new(TOPIC, "index").set("lock", "1h")).await?;
    until("the damage to be reported", WAIT, || async {
        let problems = sentences(&client.admin().describe_cluster().await?.problems).join("\n");
        ensure!(problems.contains("queues cannot read"), "{problems}");
        ensure!(problems.contains("is damaged at"), "no repair was attempted: {problems}");
        Ok(())
    })
    .await?;
    let mut receiver = client.queues().receiver([(TOPIC, "index")]);
    let mut records = receiver.receive(RECORDS, WAIT).await?;
    ensure!(!records.is_empty(), "the records before the damage are not delivered");
    overwrite(&file, &good)?;
    while records.len() < RECORDS {
        let more = receiver.receive(RECORDS, WAIT).await?;
        ensure!(!more.is_empty(), "the queue stalls after {} records", records.len());
        records.extend(more);
    }
    for (number, locked) in records.iter().enumerate() {
        ensure!(locked.record.value.as_deref() == Some(&value(number)[..]), "record {number}");
    }
    Ok(())
}
