//! The generated reference pages match the binary's output, and the metrics page matches what a
//! node exports. `cargo xtask docs` writes them.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::queue::NewQueue;
use quipu_client::{NewRecord, NewTopic};
use quipu_testkit::{Cluster, ClusterOptions, metrics, until};
use tokio::process::Command;

#[tokio::test]
async fn the_reference_pages_are_those_of_this_release() -> Result<()> {
    for (args, page) in [
        (&["errors"][..], include_str!("../../../docs/reference/errors.md")),
        (&["manual"][..], include_str!("../../../docs/reference/cli.md")),
        (&["config", "reference"][..], include_str!("../../../docs/reference/config.md")),
        (&["metrics"][..], include_str!("../../../docs/reference/metrics.md")),
        (&["kafka-reference"][..], include_str!("../../../docs/reference/kafka.md")),
    ] {
        let command = Command::new(quipu_testkit::quipu_binary()?).args(args).output().await;
        let printed = String::from_utf8(command?.stdout).context("text")?;
        ensure!(printed == page, "`quipu {}` differs: run `cargo xtask docs`", args.join(" "));
    }
    Ok(())
}

/// `quipu errors | head -1` must not fail.
#[tokio::test]
async fn a_closed_output_pipe_is_not_an_error() -> Result<()> {
    for args in [&["errors"][..], &["completion", "bash"][..]] {
        let (reader, writer) = std::io::pipe()?;
        drop(reader);
        let mut command = Command::new(quipu_testkit::quipu_binary()?);
        // `output` would replace the pipe with its own.
        let child = command.args(args).stdout(writer).stderr(Stdio::piped()).spawn()?;
        let output = child.wait_with_output().await?;
        ensure!(output.status.success() && output.stderr.is_empty(), "{args:?}: {output:?}");
    }
    Ok(())
}

const WAIT: Duration = Duration::from_secs(30);

/// Metrics that a node exports only with TLS, or after events that this test does not trigger.
const LATER: &[&str] = &[
    "quipu_raft_follower_lag_entries",
    "quipu_peer_connected",
    "quipu_dlq_messages",
    "quipu_tls_cert_not_after_seconds",
    "quipu_tls_crl_next_update_seconds",
    "quipu_tls_reloads_total",
    "quipu_workflow_compensations_total",
    "quipu_workflow_step_seconds",
    "quipu_workflow_transitions_total",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_of_metrics_has_what_a_node_exports_and_nothing_else() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let mut options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
    options.settings.push("canary.interval=100ms".to_owned());
    options.settings.push(format!("archive.url={}", archive.path().display()));
    let cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("fees").set("archive", "on")).await?;
    client.admin().create_topic(NewTopic::store("cases").partitions(1)).await?;
    client.publish(NewRecord::new("fees", "1")).await?;
    client.queues().declare(NewQueue::new("fees", "billing")).await?;
    let mut reader = client.subscribe(["fees"]).group("sms").join().await?;
    reader.next().await.context("the event is missing")??.ack().await?;
    let address = cluster.nodes()[0].metrics_address();
    let described = described();
    // A scrape is not atomic, so it may have only some of the series that appear together.
    let exported = until("every documented metric", WAIT, async || {
        let round_trips = metrics::at(address, "quipu_canary_roundtrip_seconds_count", &[]).await?;
        ensure!(round_trips > 0.0, "the canary has not read an event back");
        let page = metrics::scrape(address).await?;
        let missing: Vec<_> = described
            .keys()
            .filter(|name| name.starts_with("quipu_") || name.starts_with("process_"))
            .filter(|name| !LATER.contains(name) && !page.contains(&format!("# TYPE {name} ")))
            .collect();
        ensure!(missing.is_empty(), "not exported: {missing:?}");
        Ok(page)
    });
    let exported = exported.await?;
    reader.shutdown(WAIT).await?;

    let kinds = exported.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    for (name, kind) in kinds {
        let (described, _) =
            described.get(name).with_context(|| format!("{name} is not documented"))?;
        ensure!(*described == kind, "{name} is a {kind}, not a {described}");
    }
    for line in exported.lines().filter(|line| !line.starts_with('#')) {
        let Some((series, labels)) = line.split_once('{') else { continue };
        let suffixes = ["_bucket", "_sum", "_count"];
        let base = suffixes.iter().find_map(|suffix| series.strip_suffix(suffix));
        let about = base.and_then(|base| described.get(base)).or_else(|| described.get(series));
        let Some((_, about)) = about else { bail!("{series} is not documented") };
        for label in labels.split(',').filter_map(|pair| pair.split_once("=\"")).map(|it| it.0) {
            let is_told = label == "le" || about.to_lowercase().contains(label);
            ensure!(
                is_told,
                "the description of {series} does not name its label {label}: {about}"
            );
        }
    }
    Ok(())
}

/// The type and description of each documented metric, by name.
fn described() -> BTreeMap<&'static str, (&'static str, &'static str)> {
    let page = include_str!("../../../docs/reference/metrics.md");
    let rows = page.lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
        let (kind, about) = rest.split_once(" | ")?;
        Some((name, (kind, about)))
    });
    // If services export a metric too, the row of the nodes counts, which is the first.
    rows.rev().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn series_of_deleted_topics_and_groups_vanish() -> Result<()> {
    let cluster =
        Cluster::start_with(ClusterOptions { nodes: 1, ..ClusterOptions::default() }).await?;
    let client = cluster.client().await?;
    let admin = client.admin();
    admin.create_topic(NewTopic::new("fees")).await?;
    client.publish(NewRecord::new("fees", "1")).await?;
    let mut reader = client.subscribe(["fees"]).group("sms").join().await?;
    reader.next().await.context("the event is missing")??.ack().await?;
    reader.shutdown(WAIT).await?;
    shows(&cluster, "group=\"sms\"", true).await?;
    admin.delete_group("sms").await?;
    shows(&cluster, "group=\"sms\"", false).await?;
    shows(&cluster, "topic=\"fees\"", true).await?;
    admin.delete_topic("fees").await?;
    shows(&cluster, "topic=\"fees\"", false).await
}

/// Waits until the node's metrics do, or do not, include a series with a label.
async fn shows(cluster: &Cluster, label: &str, wanted: bool) -> Result<()> {
    let address = cluster.nodes()[0].metrics_address();
    let look = async || {
        let has = metrics::scrape(address).await?.contains(label);
        ensure!(has == wanted, "{label} is exported: {has}");
        Ok(())
    };
    until(label, WAIT, look).await
}
