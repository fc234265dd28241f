//! Clients that outlive a restore from a cold copy neither lose nor skip an event without an error.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, ErrorCode, NewRecord, NewTopic, Producer, Start};
use quipu_testkit::{Cluster, ClusterOptions, read_all};
use tokio::time::timeout;

const TOPIC: &str = "fees";
const WAIT: Duration = Duration::from_secs(60);

/// One node with a topic of one partition.
struct Site {
    cluster: Cluster,
    client: Client,
}

impl Site {
    async fn start() -> Result<Self> {
        let cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
        let client = cluster.client().await?;
        client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
        Ok(Self { cluster, client })
    }

    /// Stops the node, and returns its data directory and the place of the copy.
    async fn stop(&mut self) -> Result<(PathBuf, PathBuf)> {
        let node = self.cluster.node(1);
        node.terminate(WAIT).await?;
        Ok((node.dir().join("data"), node.dir().join("copy")))
    }

    async fn resume(&mut self) -> Result<()> {
        self.cluster.start_all()?;
        self.cluster.wait_healthy().await
    }

    async fn copy(&mut self) -> Result<()> {
        let (data, copy) = self.stop().await?;
        ensure!(Command::new("cp").arg("-a").args([data, copy]).status()?.success());
        self.resume().await
    }

    /// Restores the copy and publishes `values`, while the node's usual clients cannot reach it.
    async fn restore_and_publish(&mut self, values: &[&str]) -> Result<()> {
        let (data, copy) = self.stop().await?;
        std::fs::remove_dir_all(&data)?;
        std::fs::rename(copy, data)?;
        let node = self.cluster.node(1);
        let (usual, hidden) = (node.client_address(), quipu_runtime::free_ports(1)?[0]);
        node.set_flag(&format!("listeners.client={hidden}"));
        node.start()?;
        let client = Client::builder(&hidden.to_string()).wait_for_cluster(WAIT).connect().await?;
        publish(&client.producer().build()?, values).await?;
        self.stop().await?;
        self.cluster.node(1).set_flag(&format!("listeners.client={usual}"));
        self.resume().await
    }
}

/// Publishes each value in a batch of its own.
async fn publish(producer: &Producer, values: &[&str]) -> Result<()> {
    for value in values {
        producer.publish(NewRecord::new(TOPIC, *value)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_that_outlives_a_restore_loses_no_later_event() -> Result<()> {
    let mut site = Site::start().await?;
    site.copy().await?;
    let survivor = site.client.producer().build()?;
    publish(&survivor, &["a1", "a2"]).await?;
    site.restore_and_publish(&["b1", "b2", "b3", "b4"]).await?;
    publish(&survivor, &["a3", "a4"]).await?;
    let stored = read_all(&site.cluster.client().await?, TOPIC).await?;
    let stored = Vec::from_iter(stored.into_iter().filter_map(|record| record.value));
    ensure!(stored == ["b1", "b2", "b3", "b4", "a3", "a4"], "{stored:?}");
    site.cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_that_outlive_a_restore_report_that_the_log_was_replaced() -> Result<()> {
    let mut site = Site::start().await?;
    let (client, max_wait) = (site.client.clone(), Duration::from_millis(10));
    let producer = client.producer().build()?;
    let mut reader = client.reader(TOPIC).from(Start::Earliest).open().await?;
    let mut member = client.subscribe([TOPIC]).group("billing").join().await?;
    let mut read = async |value: &str| {
        publish(&producer, &[value]).await?;
        let record = timeout(WAIT, reader.next()).await?.context("the reader ended")??;
        ensure!(record.value.is_some_and(|it| it == value));
        timeout(WAIT, member.next()).await?.context("the member ended")??.ack().await?;
        anyhow::Ok(())
    };
    read("kept").await?;
    site.copy().await?;
    // A restart alone is no reason for an error.
    read("discarded").await?;
    let mut idle = client.reader(TOPIC).from(Start::Latest).max_wait(max_wait).open().await?;
    ensure!(timeout(Duration::from_secs(2), idle.next()).await.is_err(), "nothing is new");

    site.restore_and_publish(&["new-1", "new-2"]).await?;
    let errors = [
        timeout(WAIT, reader.next()).await?.and_then(Result::err),
        timeout(WAIT, idle.next()).await?.and_then(Result::err),
        timeout(WAIT, member.next()).await?.and_then(Result::err),
    ];
    let is_replaced = |error: &quipu_client::Error| error.code() == Some(ErrorCode::LogReplaced);
    ensure!(errors.iter().all(|error| error.as_ref().is_some_and(is_replaced)), "{errors:?}");

    member.shutdown(WAIT).await?;
    let mut member = client.subscribe([TOPIC]).group("billing").join().await?;
    let first = timeout(WAIT, member.next()).await?.context("the member ended")??;
    ensure!(first.offset == 1, "the group continues at {}", first.offset);
    site.cluster.end();
    Ok(())
}
