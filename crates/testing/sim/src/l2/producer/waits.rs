//! Publishes records that wait in the log: delayed ones, and bursts of one key.

use std::time::Duration;

use quipu_client::queue::Ticket;
use quipu_client::{Client, Codec, NewRecord, Producer};
use quipu_types::queue::TicketSecret;
use quipu_types::{PartitionId, TimestampMs, key_hash};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Publisher;
use crate::commands::{one_in, pick};
use crate::l2::network::{Network, TIMEOUT};

/// More records of one key than get an entry.
const BURST_RECORDS: usize = 48;
/// The longest delay. The shortest `delay-max` allows it, even with skew.
const DELAY_MS: u64 = 1_200;
const PAUSE_MS: u64 = 300;

impl Publisher {
    /// Publishes and cancels until `stop`.
    pub(in crate::l2) async fn publish_waiting(mut self, stop: CancellationToken) {
        let client = Network::new(&self.env, &mut self.rng).client().await;
        let builder = client.producer().compression(Codec::None).delivery_timeout(TIMEOUT);
        let producer = builder.build().expect("the settings are valid");
        // Every run parks a key in the topic that keeps its records.
        let first = self.env.broker_env.all_partitions()[0];
        self.publish(&producer, first, BURST_RECORDS, |it| it.key("hot")).await;

        while !stop.is_cancelled() {
            let partition = pick(&mut self.rng, &self.env.broker_env.all_partitions());
            if one_in(&mut self.rng, 15) {
                self.publish(&producer, partition, BURST_RECORDS, |it| it.key("hot")).await;
            } else if one_in(&mut self.rng, 4) {
                self.publish(&producer, partition, 1, |it| it.key("hot")).await;
            } else {
                Box::pin(self.delay(&client, &producer, partition)).await;
            }
            sleep(Duration::from_millis(self.rng.below(PAUSE_MS))).await;
        }
    }

    /// Publishes two copies of a delayed record. A cancellation may precede them, follow them, or
    /// race with their due time.
    async fn delay(&mut self, client: &Client, producer: &Producer, partition: PartitionId) {
        let delay_ms = self.rng.below(DELAY_MS);
        let due = TimestampMs::new(self.env.broker_env.now_ms() + delay_ms.cast_signed());
        let secret = u128::from(self.rng.next_u64());
        let timing = self.rng.below(8);

        // `Ticket::new` would draw a secret that the seed does not determine.
        let topic = self.env.broker_env.topic_of(partition);
        let body = format!("{topic}~{}~{}~{secret:032x}", partition.index.get(), due.get());
        let text = format!("{body}~{:08x}", key_hash(body.as_bytes()));
        let ticket: Ticket = text.parse().expect("the ticket is well-formed");

        if timing == 0 {
            self.cancel(client, partition, &ticket, secret).await;
        }
        self.publish(producer, partition, 2, |it| ticket.attach(it).expect("it fits")).await;
        if timing == 1 {
            sleep(Duration::from_millis(delay_ms)).await;
        }
        if (1..4).contains(&timing) {
            self.cancel(client, partition, &ticket, secret).await;
        }
    }

    async fn cancel(&self, client: &Client, partition: PartitionId, ticket: &Ticket, secret: u128) {
        let hash = TicketSecret::new(secret.to_be_bytes()).to_hash();
        let is_confirmed = client.queues().cancel(ticket).await.is_ok();
        let is_stored = self.env.broker_env.checker().is_cancelled(partition, ticket.due(), hash);
        if is_confirmed && !is_stored {
            let context = &self.env.cluster_env.context;
            context.violated(format!("cancelling {ticket} succeeded, but is not in the log"));
        }
    }

    async fn publish(
        &self,
        producer: &Producer,
        partition: PartitionId,
        count: usize,
        complete: impl Fn(NewRecord) -> NewRecord,
    ) {
        let mut unsettled = Vec::new();
        for _ in 0..count {
            let (number, record) = self.next_record(partition);
            unsettled.push((number, producer.enqueue(complete(record)).await));
        }
        for (number, enqueued) in unsettled {
            self.settle(number, async move { enqueued?.await }.await);
        }
    }
}
