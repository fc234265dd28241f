//! A service that publishes to a topic and consumes it in a group, and tolerates no error.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{Client, Consumer, Rebalance, Start};
use quipu_testkit::{Ledger, dataset, until};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::load::paced;
use crate::security::secured::WAIT;

pub(super) struct Load {
    client: Client,
    ledger: Arc<Ledger>,
    consumed: Arc<AtomicUsize>,
    /// How often the consumer had to give up partitions.
    rebalances: Arc<AtomicUsize>,
    stop: watch::Sender<bool>,
    /// The producer and the consumer. The consumer ends only with an error.
    tasks: JoinSet<Result<()>>,
}

impl Load {
    /// Starts the service. Its group has the name of the topic.
    pub(super) async fn start(client: Client, topic: &str) -> Result<Self> {
        let ledger = Arc::new(Ledger::new(topic, dataset::lines(64)?));
        let (consumed, rebalances) = (Arc::default(), Arc::<AtomicUsize>::default());
        let counter = Arc::clone(&rebalances);
        let group = client.subscribe([topic]).group(topic).start_at(Start::Earliest);
        let group = group.on_rebalance(move |change| {
            counter.fetch_add((!matches!(change, Rebalance::Assigned(_))).into(), Ordering::SeqCst);
        });
        let stop = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        tasks.spawn(consume(group.join().await?, Arc::clone(&consumed)));
        let producer = client.producer().delivery_timeout(WAIT).build()?;
        let pace = Duration::from_millis(10);
        tasks.spawn(paced(producer, Arc::clone(&ledger), pace, stop.subscribe()));
        let mut load = Self { client, ledger, consumed, rebalances, stop, tasks };
        load.progresses().await?;
        Ok(load)
    }

    /// Waits until 50 more records are published and consumed.
    pub(super) async fn progresses(&mut self) -> Result<()> {
        self.consumes(self.ledger.acked() + 50).await
    }

    async fn consumes(&mut self, count: usize) -> Result<()> {
        let consumed = &self.consumed;
        let reached = until("records to be consumed", WAIT, async || {
            let consumed = consumed.load(Ordering::SeqCst);
            ensure!(consumed >= count, "{consumed} of {count}");
            Ok(())
        });
        tokio::select! {
            biased;
            Some(ended) = self.tasks.join_next() => bail!("the service stopped: {ended:?}"),
            reached = reached => reached,
        }
    }

    /// Stops the service, and checks that every record was stored once and consumed once, without
    /// an error and without a rebalance.
    pub(super) async fn end(mut self) -> Result<()> {
        self.stop.send_replace(true);
        self.tasks.join_next().await.context("the producer")???;
        let failed = self.ledger.failed();
        ensure!(failed.is_empty(), "{} records failed: {:?}", failed.len(), failed.first());
        let verdict = self.ledger.verify(&self.client).await?;
        ensure!(verdict.read == verdict.acked, "{verdict:?}");
        self.consumes(self.ledger.acked()).await?;
        let rebalances = self.rebalances.load(Ordering::SeqCst);
        ensure!(rebalances == 0, "the consumer gave up its partitions {rebalances} times");
        Ok(())
    }
}

async fn consume(mut consumer: Consumer, consumed: Arc<AtomicUsize>) -> Result<()> {
    let mut seen = HashSet::new();
    loop {
        let message = consumer.next().await.context("the consumer ended")??;
        let place = (message.partition, message.offset);
        ensure!(seen.insert(place), "the record at {place:?} was delivered twice");
        message.ack_later();
        consumed.store(seen.len(), Ordering::SeqCst);
    }
}
