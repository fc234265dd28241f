//! An application that publishes records with the real producer of `quipu_client`.

mod waits;

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quipu_client::{Codec, NewRecord, Producer, Receipt, Result};
use quipu_runtime::Rng;
use quipu_types::{Effect, PartitionId, TimestampMs};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::client_env::ClientEnv;
use super::network::Network;
use crate::commands::{one_in, pick};
use crate::l1::census::Event;

/// Maximum number of records that wait for their outcome. At this limit, no further record is
/// published.
const UNSETTLED_MAX: usize = 64;
const PADDINGS: [usize; 3] = [0, 40, 300];

/// A producer that writes to all partitions.
pub(super) struct Publisher {
    pub(super) env: ClientEnv,
    pub(super) number: u64,
    pub(super) rng: Rng,
}

impl Publisher {
    /// Produces until cancelled, then continues until every outstanding batch has an outcome.
    pub(super) async fn work(mut self, stop: CancellationToken) {
        let client = Network::new(&self.env, &mut self.rng).client().await;
        let plan = &self.env.broker_env.plan;
        let builder = client.producer().max_in_flight(plan.window).delivery_timeout(plan.delivery);
        let producer = builder
            .linger(Duration::from_millis(pick(&mut self.rng, &[0, 5, 50])))
            .batch_bytes(pick(&mut self.rng, &[200, 1_000, 4_000]))
            .compression(Codec::None)
            .build()
            .expect("the settings are valid");
        let partitions = self.env.broker_env.all_partitions();
        let mut unsettled = FuturesUnordered::new();
        let mut next = Instant::now();
        loop {
            tokio::select! {
                biased;
                Some((number, outcome)) = unsettled.next() => self.settle(number, outcome),
                () = sleep_until(next), if !stop.is_cancelled() => {
                    let mut partition = pick(&mut self.rng, &partitions);
                    for _ in 0..=self.rng.below(4) {
                        if unsettled.len() < UNSETTLED_MAX {
                            unsettled.push(self.enqueue(&producer, partition).await);
                        }
                        if one_in(&mut self.rng, 4) {
                            partition = pick(&mut self.rng, &partitions);
                        }
                    }
                    let think_ms = self.rng.below(self.env.broker_env.plan.think_ms);
                    next = Instant::now() + Duration::from_millis(think_ms);
                }
                else => return,
            }
        }
    }

    /// Registers a record whose value is its number.
    fn next_record(&self, partition: PartitionId) -> (u64, NewRecord) {
        let broker_env = &self.env.broker_env;
        let number = broker_env.checker().send(partition, self.number);
        let record = NewRecord::new(broker_env.topic_of(partition), number.to_be_bytes().to_vec())
            .partition(partition.index.get())
            .timestamp(TimestampMs::new(broker_env.now_ms()));
        (number, record)
    }

    /// Enqueues a record; the future resolves with its outcome.
    async fn enqueue(
        &mut self,
        producer: &Producer,
        partition: PartitionId,
    ) -> BoxFuture<'static, (u64, Result<Receipt>)> {
        let (number, record) = self.next_record(partition);
        let scale = if self.env.broker_env.plan.has_compression() { 15 } else { 1 };
        let record = record.key(vec![b'.'; scale * pick(&mut self.rng, &PADDINGS)]);
        let enqueued = producer.enqueue(record).await;
        async move { (number, async { enqueued?.await }.await) }.boxed()
    }

    /// Reports the outcome of a record, as the producer sees it, to the checker.
    fn settle(&self, number: u64, outcome: Result<Receipt>) {
        let (context, own) = (&self.env.cluster_env.context, self.number);
        match outcome {
            Ok(Receipt { offset, is_duplicate, .. }) => {
                context.count(
                    Event::Stored,
                    format_args!("producer {own}: record {number} is acknowledged at {offset:?}"),
                );
                if is_duplicate {
                    context.count(Event::Duplicate, format_args!("record {number} is a duplicate"));
                }
                context.expect(self.env.broker_env.checker().acknowledged(number, offset));
            }
            Err(error) if error.effect() == Effect::None => {
                context.note(format_args!("producer {own}: record {number} is rejected: {error}"));
                context.expect(self.env.broker_env.checker().refused(number));
            }
            Err(error) => context.count(
                Event::InDoubt,
                format_args!("producer {own} abandons record {number}: {error}"),
            ),
        }
    }
}
