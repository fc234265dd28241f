//! An event acknowledged at `quorum` is never lost, changed, moved or duplicated.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewTopic};
use quipu_testkit::{Cluster, Ledger, dataset, replicas, until};
use tokio::time::MissedTickBehavior;

use crate::load;

const TOPIC: &str = "court.case.filed";
const PARTITIONS: u32 = 6;

async fn topic(client: &Client) -> Result<()> {
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    Ok(())
}

/// The node that leads the most partitions.
async fn busiest_leader(client: &Client) -> Result<u64> {
    let topic = client.admin().describe_topic(TOPIC).await?;
    let leaders: Vec<u64> = topic.partitions.iter().filter_map(|p| p.leader).collect();
    let count = |node: &u64| leaders.iter().filter(|leader| *leader == node).count();
    leaders.iter().copied().max_by_key(count).context("no partition has a leader")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leaders_lose_nothing() -> Result<()> {
    kill_leaders(3, 120_000).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute"]
async fn leaders_killed_every_five_seconds_lose_nothing() -> Result<()> {
    kill_leaders(12, 500_000).await
}

/// Kills the leader of the most partitions every five seconds, while `records` are published.
async fn kill_leaders(kills: usize, records: usize) -> Result<()> {
    // Other tests use small journal files, so this one covers the size that users get.
    let mut cluster = Cluster::start_with_default_journal().await?;
    let client = cluster.client().await?;
    topic(&client).await?;
    let ledger = Arc::new(Ledger::new(TOPIC, dataset::lines(records)?));
    let publishing = load::burst(client.clone(), Arc::clone(&ledger), records);
    let mut rhythm = tokio::time::interval(Duration::from_secs(5));
    // Give the next leader its full five seconds even if the previous round took long.
    rhythm.set_missed_tick_behavior(MissedTickBehavior::Delay);
    rhythm.tick().await;
    for _ in 0..kills {
        rhythm.tick().await;
        let leader = until("a leader", Duration::from_secs(90), || busiest_leader(&client)).await?;
        cluster.node(leader).kill()?;
        cluster.node(leader).start()?;
    }
    publishing.await??;
    ensure!(ledger.failed().is_empty(), "failed: {:?}", ledger.failed().first());
    ensure!(ledger.acked() == records, "{} acknowledged", ledger.acked());
    cluster.wait_healthy().await?;
    let verdict = ledger.verify(&client).await?;
    ensure!(
        verdict.read == verdict.acked,
        "{verdict:?}: all records were acknowledged, so there must be no extra records"
    );
    replicas::are_identical(&cluster, TOPIC, PARTITIONS).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_killed_at_once_under_load_lose_nothing() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let client = cluster.client().await?;
    topic(&client).await?;
    let ledger = Arc::new(Ledger::new(TOPIC, dataset::lines(100_000)?));
    let publishing = load::burst(client.clone(), Arc::clone(&ledger), 100_000);
    for round in 1..=3 {
        let enough = 20_000 * round;
        until("records to be acknowledged", Duration::from_secs(180), async || {
            ensure!(ledger.acked() >= enough, "{} are acknowledged", ledger.acked());
            Ok(())
        })
        .await?;
        cluster.kill_all()?;
        cluster.start_all()?;
    }
    publishing.await??;
    ensure!(ledger.failed().is_empty(), "failed: {:?}", ledger.failed().first());
    cluster.wait_healthy().await?;
    ledger.verify(&client).await?;
    replicas::are_identical(&cluster, TOPIC, PARTITIONS).await
}
