//! A batch publisher sends one request per batch: when it is full, after the interval, or at stop.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quipu_events::{BatchPublisher, Bus};
use quipu_examples::fees::FeeUpdated;
use quipu_testkit::{Cluster, metrics, until};

use crate::{WAIT, events};

const INTERVAL: Duration = Duration::from_secs(5);
/// An interval that does not end during the test.
const NEVER: Duration = Duration::from_hours(1);

async fn add(batch: &BatchPublisher, events: u32) -> Result<()> {
    for amount in 0..events {
        batch.add(FeeUpdated { amount, effective: None }).await?;
    }
    Ok(())
}

/// Waits until the nodes have stored exactly this many events from exactly this many requests.
async fn has(cluster: &Cluster, bus: &Bus, stored: usize, requests: u32) -> Result<()> {
    until(&format!("{stored} events from {requests} requests"), WAIT, async || {
        let labels = [r#"api="produce""#, r#"error="OK""#];
        let counted = metrics::sum(cluster, "quipu_requests_total", &labels).await?;
        let found = (events(bus.client(), "FeeUpdated").await?.len(), counted);
        ensure!(found == (stored, f64::from(requests)), "there are {found:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_batch_takes_one_request_when_full_after_the_interval_and_at_stop() -> Result<()> {
    let cluster = Cluster::start().await?;
    let bus = Bus::new(cluster.client().await?);
    bus.ensure_topic("FeeUpdated").await?;
    has(&cluster, &bus, 0, 0).await?;

    let batch = bus.batch(100, NEVER);
    add(&batch, 250).await?;
    has(&cluster, &bus, 200, 2).await?;
    batch.stop().await?;
    has(&cluster, &bus, 250, 3).await?;

    let batch = bus.batch(100, INTERVAL);
    let began = Instant::now();
    add(&batch, 10).await?;
    has(&cluster, &bus, 260, 4).await?;
    assert!(began.elapsed() >= INTERVAL, "sent after {:?}", began.elapsed());

    let batch = bus.batch(100, NEVER);
    add(&batch, 57).await?;
    has(&cluster, &bus, 260, 4).await?;
    batch.stop().await?;
    has(&cluster, &bus, 317, 5).await
}
