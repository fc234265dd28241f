//! Helpers for nodes that are expected to fail at startup.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_testkit::{Cluster, ClusterOptions, read_all};

use crate::storage::bad_start::quipu::{self, Ended};

pub(crate) const TOPIC: &str = "survivors";
/// Timeout for a node to detect that it must not run.
const WAIT: Duration = Duration::from_secs(120);

/// A cluster with records in it.
pub(crate) async fn cluster(nodes: u64, records: usize) -> Result<(Cluster, Client)> {
    let cluster =
        Cluster::start_with(ClusterOptions { nodes, ..ClusterOptions::default() }).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    // Use many writes instead of one. Each journal write proves that the earlier writes were
    // durable, so damage to them cannot be mistaken for a torn tail.
    for begin in (0..records).step_by(20) {
        publish(&client, begin..records.min(begin + 20)).await?;
    }
    Ok((cluster, client))
}

/// Publishes numbered records; all are acknowledged by a quorum.
pub(crate) async fn publish(client: &Client, numbers: std::ops::Range<usize>) -> Result<()> {
    let producer = client.producer().delivery_timeout(WAIT).build()?;
    let mut deliveries = Vec::new();
    for number in numbers {
        let text = format!("{number}: {}", "x".repeat(100));
        deliveries.push(producer.enqueue(NewRecord::new(TOPIC, text)).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(())
}

/// Checks that the topic holds exactly these records, in order.
pub(crate) async fn holds(client: &Client, count: usize) -> Result<()> {
    let records = read_all(client, TOPIC).await?;
    ensure!(records.len() == count, "{} records, not {count}", records.len());
    for (number, record) in records.iter().enumerate() {
        let value = record.value.clone().unwrap_or_default();
        let begin = format!("{number}: ");
        ensure!(value.starts_with(begin.as_bytes()), "record {number} is {value:?}");
    }
    Ok(())
}

/// Runs `quipu serve` on a directory, in a separate process that the test cluster does not manage.
pub(crate) async fn serve(id: u64, data: &Path) -> Result<Ended> {
    let settings = [
        format!("node.id={id}"),
        format!("node.data-dir={}", data.display()),
        format!("listeners.client={}", quipu_runtime::free_ports(1)?[0]),
        "listeners.peer=127.0.0.1:0".to_owned(),
        "listeners.metrics=127.0.0.1:0".to_owned(),
        "journal.file-bytes=4MiB".to_owned(),
        "log.format=text".to_owned(),
    ];
    let mut args = vec!["serve"];
    for setting in &settings {
        args.extend(["--set", setting.as_str()]);
    }
    quipu::run(&args, &[]).await
}

/// Checks that the directory is rejected: the last line of output is `sentence`, and the exit code
/// indicates failure.
pub(crate) async fn is_refused(id: u64, data: &Path, sentence: &str) -> Result<()> {
    let Ended { code, stderr } = serve(id, data).await?;
    let last = stderr.lines().last().unwrap_or_default();
    ensure!(code == Some(1), "exit code {code:?}: {stderr}");
    ensure!(
        last.starts_with("error: ") && last.ends_with(sentence),
        "wanted {sentence:?}: {stderr}"
    );
    Ok(())
}

/// Starts a node of the cluster and checks that it exits on its own, with all of `phrases` at the end
/// of its log.
pub(crate) async fn gives_up(cluster: &mut Cluster, id: u64, phrases: &[&str]) -> Result<()> {
    let node = cluster.node(id);
    let before = node.log().len();
    node.start()?;
    let ended = node.wait_exit(WAIT).await;
    let log = node.log().split_off(before);
    let status = ended.with_context(|| format!("the node kept running: {}", tail(&log)))?;
    ensure!(status.code() == Some(1), "{status}: {}", tail(&log));
    let last = log.lines().last().unwrap_or_default();
    for phrase in phrases {
        ensure!(last.contains(phrase), "wanted {phrase:?} in the last line: {}", tail(&log));
    }
    others_live(cluster, id)
}

/// Checks that the failure of one node has not taken down the others.
pub(crate) fn others_live(cluster: &mut Cluster, id: u64) -> Result<()> {
    let others: Vec<u64> = cluster.nodes().iter().map(|node| node.id()).collect();
    for other in others.into_iter().filter(|other| *other != id) {
        let node = cluster.node(other);
        ensure!(!node.has_died(), "node {id} took node {other} down: {}", tail(&node.log()));
    }
    Ok(())
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(8)..].join("\n")
}

/// Starts all stopped nodes and waits until the cluster is healthy.
pub(crate) async fn recover(cluster: &mut Cluster) -> Result<()> {
    cluster.start_all()?;
    cluster.wait_healthy().await
}

/// Copies a directory with everything in it.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
