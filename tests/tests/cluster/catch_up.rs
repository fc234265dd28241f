//! A replica that is far behind catches up by transferring only the missing bytes, at a limited
//! rate, and resumes where it left off if the sender dies.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, Codec, NewRecord, NewTopic, NodeId};
use quipu_testkit::replicas::preferred_leader;
use quipu_testkit::{Cluster, ClusterOptions, metrics, until};
use serde_json::Value;

const TOPIC: &str = "court.exhibits";
const RECORD_BYTES: usize = 100 << 10;
/// The number of records to publish. It exceeds the number of entries that the journal keeps after
/// a checkpoint.
const RECORDS: usize = 600;
const ALL_BYTES: f64 = (RECORD_BYTES * RECORDS) as f64;
const WAIT: Duration = Duration::from_secs(120);

const SETTINGS: [&str; 5] = [
    "cluster.shards-per-node=1",
    "storage.checkpoint-interval=1s",
    "storage.journal-entries-kept=0",
    "limits.catch-up-rate=3MiB",
    "log.format=text",
];

/// Starts a cluster, kills a follower and publishes all records. Also returns that node's id.
async fn with_a_node_behind() -> Result<(Cluster, Client, u64)> {
    let options = ClusterOptions { settings: SETTINGS.map(str::to_owned).into(), ..<_>::default() };
    let mut cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    let first = until("a leader", WAIT, || preferred_leader(&client, TOPIC)).await?;
    let behind = (1..=3).find(|node| *node != first).context("the cluster has no other node")?;
    cluster.node(behind).kill()?;
    let producer = client.producer().compression(Codec::None).delivery_timeout(WAIT).build()?;
    for number in 0..RECORDS {
        // One Raft entry per record.
        let value = vec![u8::try_from(number % 251)?; RECORD_BYTES];
        producer.publish(NewRecord::new(TOPIC, value).partition(0)).await?;
    }
    Ok((cluster, client, behind))
}

/// Bytes of snapshots that a node received.
async fn received(cluster: &Cluster, node: u64) -> Result<f64> {
    let node = cluster
        .nodes()
        .iter()
        .find(|it| it.id() == node)
        .context("the node is not in the cluster")?;
    metrics::of(node, "quipu_snapshot_bytes_total", &["direction=\"in\""]).await
}

/// Returns the JSON output of `quipu partition describe` for the only partition.
async fn described(cluster: &Cluster) -> Result<Value> {
    let servers = cluster.url().trim_start_matches("quipu://").to_owned();
    let output = tokio::process::Command::new(quipu_testkit::quipu_binary()?)
        .args(["partition", "describe", TOPIC, "0", "-o", "json"])
        .env("QUIPU_SERVERS", servers)
        .output()
        .await?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{said}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Extracts the description of one node's replica.
fn replica(described: &Value, node: u64) -> Result<Value> {
    let replicas = described["replicas"].as_array().context("replicas")?;
    let found = replicas.iter().find(|replica| replica["node"] == node);
    found.cloned().with_context(|| format!("no node {node} in {described}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute"]
async fn a_lagging_replica_shows_its_progress_until_it_is_in_sync() -> Result<()> {
    let (mut cluster, _, behind) = Box::pin(with_a_node_behind()).await?;
    let away = replica(&described(&cluster).await?, behind)?;
    ensure!(away["state"] == "unreachable" && away["problem"].is_string(), "{away}");
    cluster.node(behind).start()?;

    // The byte and record counts must grow, count nothing twice, and agree with the node's metrics.
    let (seen, moved) = (AtomicU64::new(0), AtomicUsize::new(0));
    until("the snapshot progress to advance", WAIT, async || {
        let described = described(&cluster).await?;
        let shown = replica(&described, behind)?;
        ensure!(shown["state"] == "receives-snapshot", "{shown}");
        let transfer = &shown["transfer"];
        let number = |field: &str| transfer[field].as_u64().with_context(|| format!("{shown}"));
        ensure!(number("records_total")? <= RECORDS as u64, "{shown}");
        let (bytes, before) = (number("bytes_done")?, seen.load(Ordering::Relaxed));
        ensure!(bytes >= before, "{shown} after {before}");
        ensure!(described["is_in_sync"] == false, "{described}");
        let ready = probe(&cluster, behind).await?;
        ensure!(ready.starts_with("HTTP/1.1 503") && ready.contains("entries behind"), "{ready}");
        ensure!(shown["lag_records"].as_u64() >= Some(number("records_total")? / 2), "{shown}");
        let counted = received(&cluster, behind).await?;
        ensure!(bytes as f64 <= counted, "{counted} bytes are counted: {shown}");
        moved.fetch_add(usize::from(bytes > before), Ordering::Relaxed);
        seen.store(bytes, Ordering::Relaxed);
        let times = moved.load(Ordering::Relaxed);
        if times > 2 {
            let rate = number("bytes_per_second")? as f64;
            ensure!(rate > 100_000.0 && rate < 30e6, "{shown}");
            let total = number("bytes_total")? as f64;
            ensure!(total > ALL_BYTES * 0.8 && total < ALL_BYTES * 1.2, "{shown}");
            ensure!(number("eta_ms")? < 600_000, "{shown}");
        }
        ensure!(times > 3, "the progress advanced {times} times");
        Ok(())
    })
    .await?;
    until("all replicas to be in sync", WAIT, async || {
        let described = described(&cluster).await?;
        let shown = replica(&described, behind)?;
        ensure!(described["is_in_sync"] == true, "{described}");
        ensure!(shown["state"] == "in-sync" && shown["transfer"].is_null(), "{shown}");
        ensure!(shown["high_watermark"] == RECORDS, "{shown}");
        let ready = probe(&cluster, behind).await?;
        ensure!(ready.starts_with("HTTP/1.1 200"), "{ready}");
        Ok(())
    })
    .await
}

/// Queries a node's readiness endpoint.
async fn probe(cluster: &Cluster, node: u64) -> Result<String> {
    let node = cluster
        .nodes()
        .iter()
        .find(|it| it.id() == node)
        .context("the node is not in the cluster")?;
    metrics::get(node.metrics_address(), "/health/ready").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: half a minute"]
async fn a_snapshot_transfer_resumes_with_another_sender() -> Result<()> {
    let (mut cluster, client, behind) = Box::pin(with_a_node_behind()).await?;
    let sender = until("a leader", WAIT, || preferred_leader(&client, TOPIC)).await?;
    ensure!(sender != behind, "the leader is the node that is down");
    cluster.node(behind).start()?;
    let before = until("a part of the snapshot to arrive", WAIT, async || {
        let bytes = received(&cluster, behind).await?;
        ensure!(bytes > ALL_BYTES / 4.0, "{bytes} bytes");
        Ok(bytes)
    })
    .await?;
    ensure!(
        before < ALL_BYTES * 0.9,
        "{before} bytes arrived immediately: the rate limit was not applied"
    );
    cluster.node(sender).kill()?;
    let other = (1..=3)
        .find(|node| ![sender, behind].contains(node))
        .context("the cluster has no other node")?;
    until("the remaining replicas to be identical", WAIT, async || {
        let admin = client.admin();
        let of = async |node| admin.partition_checksum(NodeId::new(node), TOPIC, 0).await;
        let (mine, theirs) = (of(behind).await?, of(other).await?);
        let is_all = mine.high_watermark == u64::try_from(RECORDS)?;
        ensure!(is_all && mine.crc32c == theirs.crc32c, "{mine:?} {theirs:?}");
        Ok(())
    })
    .await?;
    let after = received(&cluster, behind).await?;
    let log = cluster.node(behind).log();
    ensure!(
        after < ALL_BYTES * 1.2,
        "{after} bytes arrived in total, {before} before the sender died"
    );
    let is_resumed = |line: &&str| {
        line.contains("starting to receive a snapshot") && !line.contains("resumed=0 ")
    };
    ensure!(log.lines().any(|line| is_resumed(&line)), "the transfer was not resumed: {log}");
    Ok(())
}
