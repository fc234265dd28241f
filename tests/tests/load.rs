//! Load that runs in the background of a test.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use quipu_client::{Client, Producer};
use quipu_testkit::{Ledger, Verdict};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::MissedTickBehavior;

/// One item for each time that a load is to act.
type Ticks = BoxStream<'static, ()>;

/// A task that acts at a steady pace. Dropping it cancels the task.
pub(crate) struct Paced<T> {
    stop: watch::Sender<bool>,
    task: JoinSet<Result<T>>,
}

impl<T: Send + 'static> Paced<T> {
    /// Starts `work`, which gets at most one tick per `pace` until [`Self::end`] is called.
    pub(crate) fn start<F>(pace: Duration, work: impl FnOnce(Ticks) -> F) -> Self
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (stop, stopped) = watch::channel(false);
        let mut pace = tokio::time::interval(pace);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let ticks = stream::poll_fn(move |context| {
            pace.poll_tick(context).map(|_| (!*stopped.borrow()).then_some(()))
        });

        let mut task = JoinSet::new();
        task.spawn(work(ticks.boxed()));
        Self { stop, task }
    }

    /// Ends the ticks, and waits for the task's result.
    pub(crate) async fn end(&mut self) -> Result<T> {
        self.stop.send_replace(true);
        self.task.join_next().await.context("the load has already ended")??
    }
}

/// A producer that publishes the records of a ledger, none of which may fail.
pub(crate) struct Load {
    pub(crate) ledger: Arc<Ledger>,
    producer: Paced<()>,
}

impl Load {
    /// Publishes one record per `pace`.
    pub(crate) fn start(producer: Producer, ledger: Ledger, pace: Duration) -> Self {
        Self::start_bounded(producer, ledger, pace, usize::MAX)
    }

    /// The same, but pauses while `in_flight_max` records are not acknowledged.
    pub(crate) fn start_bounded(
        producer: Producer,
        ledger: Ledger,
        pace: Duration,
        in_flight_max: usize,
    ) -> Self {
        let ledger = Arc::new(ledger);
        let work = |ticks| publish(producer, Arc::clone(&ledger), ticks, in_flight_max);
        let producer = Paced::start(pace, work);
        Self { ledger, producer }
    }

    /// Waits until the producer stops on its own. Returns `None` after [`Self::end`].
    pub(crate) async fn failure(&mut self) -> Option<String> {
        self.producer.task.join_next().await.map(|result| format!("{result:?}"))
    }

    /// Stops the producer, and checks that every record was acknowledged.
    pub(crate) async fn end(&mut self) -> Result<()> {
        self.producer.end().await?;
        let failed = self.ledger.failed();
        ensure!(failed.is_empty(), "{} records failed: {:?}", failed.len(), failed.first());
        Ok(())
    }

    /// Checks that the topic has each acknowledged record once, and no other.
    pub(crate) async fn verify(&self, client: &Client) -> Result<Verdict> {
        let verdict = self.ledger.verify(client).await?;
        ensure!(verdict.acked > 0 && verdict.read == verdict.acked, "{verdict:?}");
        Ok(verdict)
    }
}

/// Publishes `count` records as fast as the cluster accepts them.
pub(crate) fn burst(client: Client, ledger: Arc<Ledger>, count: usize) -> JoinHandle<Result<()>> {
    tokio::spawn(async move {
        let producer = client.producer().delivery_timeout(Duration::from_secs(120)).build()?;
        publish(producer, ledger, stream::repeat(()).take(count).boxed(), usize::MAX).await
    })
}

async fn publish(
    producer: Producer,
    ledger: Arc<Ledger>,
    mut ticks: Ticks,
    in_flight_max: usize,
) -> Result<()> {
    let mut settling = JoinSet::new();
    while ticks.next().await.is_some() {
        let (number, record) = ledger.record();
        let delivery = producer.enqueue(record).await?;
        let ledger = Arc::clone(&ledger);
        settling.spawn(async move { ledger.settle(number, delivery).await });

        while settling.try_join_next().is_some() {}
        if settling.len() >= in_flight_max {
            settling.join_next().await;
        }
    }

    producer.flush().await?;
    settling.join_all().await;
    Ok(producer.close(Duration::from_secs(10)).await?)
}
