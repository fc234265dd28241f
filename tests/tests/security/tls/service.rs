//! A service that publishes to a topic and consumes it in a group, and tolerates no error.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{Client, Consumer, Rebalance, Start};
use quipu_testkit::{Ledger, dataset, until};
use tokio::task::JoinSet;

use crate::load::Load;
use crate::security::secured::WAIT;

pub(super) struct Service {
    client: Client,
    load: Load,
    consumed: Arc<AtomicUsize>,
    /// How often the consumer had to give up partitions.
    rebalances: Arc<AtomicUsize>,
    /// It ends only with an error.
    consumer: JoinSet<Result<()>>,
}

impl Service {
    /// Starts the service. Its group has the name of the topic.
    pub(super) async fn start(client: Client, topic: &str) -> Result<Self> {
        let rebalances = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&rebalances);
        let group = client.subscribe([topic]).group(topic).start_at(Start::Earliest);
        let group = group.on_rebalance(move |change| {
            counter.fetch_add((!matches!(change, Rebalance::Assigned(_))).into(), Ordering::SeqCst);
        });
        let consumed = Arc::default();
        let mut consumer = JoinSet::new();
        consumer.spawn(consume(group.join().await?, Arc::clone(&consumed)));

        let producer = client.producer().delivery_timeout(WAIT).build()?;
        let ledger = Ledger::new(topic, dataset::lines(64)?);
        let load = Load::start(producer, ledger, Duration::from_millis(10));

        let mut service = Self { client, load, consumed, rebalances, consumer };
        service.progresses().await?;
        Ok(service)
    }

    /// Waits until 50 more records are published and consumed.
    pub(super) async fn progresses(&mut self) -> Result<()> {
        self.consumes(self.load.ledger.acked() + 50).await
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
            Some(failure) = self.load.failure() => bail!("the producer stopped: {failure}"),
            Some(ended) = self.consumer.join_next() => bail!("the consumer stopped: {ended:?}"),
            reached = reached => reached,
        }
    }

    /// Stops the service, and checks that every record was stored once and consumed once, without
    /// an error and without a rebalance.
    pub(super) async fn end(mut self) -> Result<()> {
        self.load.end().await?;
        self.load.verify(&self.client).await?;

        self.consumes(self.load.ledger.acked()).await?;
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
