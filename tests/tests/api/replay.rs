//! A replay starts at the earliest offset, the latest or a given one, and follows new events.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, End, NewRecord, NewTopic, Start};
use quipu_testkit::{Cluster, ClusterOptions};

use crate::security::secured::Secured;

const TOPIC: &str = "FeeUpdated";

fn fee(amount: u32) -> NewRecord {
    NewRecord::new(TOPIC, format!("{{\"amount\":{amount}}}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn earliest_shows_three_and_latest_only_what_is_new() -> Result<()> {
    let cluster =
        Cluster::start_with(ClusterOptions { nodes: 1, ..ClusterOptions::default() }).await?;
    publish_and_replay(&cluster.client().await?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_works_with_tls_and_logins() -> Result<()> {
    let secured = Secured::start(1, &[]).await?;
    publish_and_replay(&secured.admin_client().await?).await
}

async fn publish_and_replay(client: &Client) -> Result<()> {
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    let producer = client.producer().build()?;
    for amount in [120, 125, 135] {
        producer.publish(fee(amount)).await?;
    }
    let mut all = client.replay(TOPIC).from(Start::Earliest).until(End::Never).open().await?;
    let mut new = client.replay(TOPIC).from(Start::Latest).until(End::Never).open().await?;
    for (offset, amount) in (0..).zip([120, 125, 135]) {
        let record = all.next().await.context("one of the three events is missing")??;
        ensure!(record.offset == offset);
        ensure!(record.value.as_deref() == Some(format!("{{\"amount\":{amount}}}").as_bytes()));
    }
    producer.publish(fee(140)).await?;
    let first_new = tokio::time::timeout(Duration::from_secs(60), new.next())
        .await?
        .context("the new event is missing")??;
    ensure!(first_new.offset == 3, "{first_new:?}");
    let mut from_two =
        client.replay(TOPIC).from(Start::Offset(2)).until(End::Latest).open().await?;
    let mut offsets = Vec::new();
    while let Some(record) = from_two.next().await {
        offsets.push(record?.offset);
    }
    ensure!(offsets == [2, 3], "{offsets:?}");
    Ok(())
}
