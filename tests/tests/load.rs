//! Producers that publish the records of a ledger, and report each outcome to it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::{Stream, StreamExt, stream};
use quipu_client::{Client, Producer};
use quipu_testkit::Ledger;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::MissedTickBehavior;

/// Publishes `count` records as fast as the cluster accepts them.
pub(crate) fn burst(client: Client, ledger: Arc<Ledger>, count: usize) -> JoinHandle<Result<()>> {
    tokio::spawn(async move {
        let producer = client.producer().delivery_timeout(Duration::from_secs(120)).build()?;
        publish(producer, ledger, stream::repeat(()).take(count)).await
    })
}

/// Publishes one record per `pace` until `stopped` is true.
pub(crate) async fn paced(
    producer: Producer,
    ledger: Arc<Ledger>,
    pace: Duration,
    stopped: watch::Receiver<bool>,
) -> Result<()> {
    let mut pace = tokio::time::interval(pace);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let ticks = stream::poll_fn(move |context| {
        pace.poll_tick(context).map(|_| (!*stopped.borrow()).then_some(()))
    });
    publish(producer, ledger, ticks).await
}

async fn publish(
    producer: Producer,
    ledger: Arc<Ledger>,
    mut ticks: impl Stream<Item = ()> + Unpin,
) -> Result<()> {
    let mut settling = JoinSet::new();
    while ticks.next().await.is_some() {
        let (number, record) = ledger.record();
        let (delivery, ledger) = (producer.enqueue(record).await?, Arc::clone(&ledger));
        settling.spawn(async move { ledger.settle(number, delivery).await });
        while settling.try_join_next().is_some() {}
    }
    producer.flush().await?;
    settling.join_all().await;
    Ok(producer.close(Duration::from_secs(10)).await?)
}
