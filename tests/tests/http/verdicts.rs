//! A verdict covers everything, or states what it leaves out.

use anyhow::{Result, ensure};
use quipu_client::{NewRecord, NewTopic, framework};
use quipu_testkit::{Cluster, ClusterOptions, until};

use super::curl::{Curl, Response};
use super::{WAIT, numbered};
use crate::groups::committed_reads::write;

/// A page, the words that it must have, and the claim that it must not make.
const PARTIAL_RESULTS: &[(&str, &str, &str)] = &[
    ("/topics/fees", "2 offsets wait for transaction pay-1", "none is older"),
    ("/topics/fees/rows?q=needle", "Not found in what could be searched", "No record matches"),
    ("/topics/fees?live=1", "2 offsets wait for transaction pay-1", "needle"),
    ("/topics/held", "1 offset waits for transaction pay-0", "No records yet"),
    ("/trace?id=needle", "wait for an open transaction", "No event with this id"),
    ("/trace?id=fees/0@0", "wait for an open transaction", "Not found"),
    ("/trace?id=fees/0@0&from=-1h", "Left out: older events", "Not found"),
    // The last steps of long searches keep what the earlier steps have found, and have missed.
    ("/trace?id=fees/0@0&next=z&in=fees", "Events 1", "Not found"),
    ("/trace?id=needle&as=text&next=z&failed=1", "is incomplete", "No event with this id"),
    ("/trace?id=needle&as=text&next=z&partial=1", "could be searched", "No event with this id"),
    ("/stores/stays", "may have more streams", "No streams yet"),
    ("/findings", "is above the end", "Healthy"),
];

async fn start() -> Result<(Cluster, Curl)> {
    let cluster = Cluster::start_with_http(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let console = Curl::new(cluster.http_url(1));
    Ok((cluster, console))
}

async fn shows(console: &Curl, path: &str, words: &str) -> Result<Response> {
    until(path, WAIT, async || console.get(path).await?.is(200, words)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partial_result_never_reads_as_a_complete_one() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let (cluster, console) = start().await?;
    let client = cluster.client().await?;
    let admin = client.admin();
    for topic in [NewTopic::new("fees"), NewTopic::new("held"), NewTopic::store("stays")] {
        admin.create_topic(topic.partitions(1)).await?;
    }

    client.publish(numbered("fees", 0)).await?;
    for (topic, number) in [("held", 0), ("fees", 1)] {
        let id = framework::topic(&client, topic).await?.id.to_bytes().to_vec().into();
        Box::pin(write(&cluster, &id, number, None)).await?;
    }
    client.publish(NewRecord::new("fees", "needle")).await?;

    let streams = (0..51).map(|n| client.publish(numbered("stays", n).key(n.to_string())));
    futures::future::try_join_all(streams).await?;

    // The last group shows no lag, so it is not among those furthest behind.
    for group in ["a", "b", "c", "d", "e"] {
        admin.commit_offsets(group, [("fees", 0, 0)]).await?;
    }
    admin.reset_offsets("sms", [("fees", 0, 1_000_000)]).await?;

    for (path, words, claim) in PARTIAL_RESULTS {
        let page = shows(&console, path, words).await?;
        ensure!(!page.text().contains(claim), "{claim:?} is in {page}");
    }

    shows(&console, "/", "1 of 1 nodes up Last backup never none to restore").await?;
    shows(&console, "/nodes", "node 1 data and journal").await?;
    cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits until the lags have a trend"]
async fn five_abandoned_groups_do_not_hide_a_growing_lag() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let (cluster, console) = start().await?;
    let client = cluster.client().await?;
    let admin = client.admin();
    for topic in ["old", "orders"] {
        admin.create_topic(NewTopic::new(topic).partitions(1)).await?;
        client.publish(numbered(topic, 0)).await?;
    }
    for number in 1..=5 {
        admin.commit_offsets(&format!("test-{number}"), [("old", 0, 0)]).await?;
    }
    admin.commit_offsets("billing", [("orders", 0, 0)]).await?;

    let findings = until("the growing lag", 2 * WAIT, async || {
        client.publish(numbered("orders", 1)).await?;
        console.get("/findings").await?.is(200, "its lag grows")
    });
    let findings = findings.await?.is(200, "group billing")?;
    ensure!(!findings.text().contains("Healthy"), "{findings}");

    let overview = shows(&console, "/", "Groups 6 1 behind").await?.text();
    let (behind, idle) = overview.split_once("Idle groups").unwrap_or_default();
    ensure!(behind.contains("billing") && !behind.contains("test-5"), "{overview}");
    ensure!(idle.contains("test-5") && !idle.contains("billing"), "{overview}");
    cluster.end();
    Ok(())
}
