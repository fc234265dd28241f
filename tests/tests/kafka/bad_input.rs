//! Bad input on the Kafka port gets Kafka's error code, or closes only its own connection.
//! Afterwards the node serves other requests and holds no memory for the bad ones.
//!
//! `kafka::groups` covers invalid group requests. The idle timeout of ten minutes is tested with a
//! paused clock in the listener crate.

mod changes;
mod fetch;
mod frames;
mod produce;
mod topics;

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_testkit::{DevNode, KafkaConnection, metrics, until};

use crate::api::bad_input::batch::Batch;
use crate::kafka::requests::{append, create, new_topic};

const TOPIC: &str = "fees";
const WAIT: Duration = Duration::from_secs(60);

/// A node with the empty topic [`TOPIC`].
struct Bench {
    node: DevNode,
    /// Connected before any bad input, and used again after it.
    bystander: KafkaConnection,
}

impl Bench {
    async fn start() -> Result<Self> {
        let node = DevNode::start(&[]).await?;
        let mut bystander = KafkaConnection::connect(node.kafka_address()).await?;
        create(&mut bystander, new_topic(TOPIC, &[])).await?;
        Ok(Self { node, bystander })
    }

    async fn connect(&self) -> Result<KafkaConnection> {
        KafkaConnection::connect(self.node.kafka_address()).await
    }

    /// Waits until the series of `metric` that have all `labels` add up to `expected`.
    async fn shows(&self, metric: &str, labels: &[&str], expected: u32) -> Result<()> {
        until(&format!("{metric} {labels:?} to be {expected}"), WAIT, async || {
            let found = metrics::at(self.node.metrics_address(), metric, labels).await?;
            ensure!(found == f64::from(expected), "it is {found}");
            Ok(())
        })
        .await
    }

    /// Waits until `count` connections in total were closed for `reason`.
    async fn has_closed(&self, reason: &str, count: u32) -> Result<()> {
        let label = format!("reason=\"{reason}\"");
        self.shows("quipu_kafka_connections_closed_total", &[&label], count).await
    }

    /// Checks that the bad input did no harm.
    async fn finish(mut self) -> Result<()> {
        append(&mut self.bystander, TOPIC, Batch::of(1).done()).await?;
        self.shows("quipu_listener_request_memory_bytes", &[], 0).await?;
        self.shows("quipu_request_panics_total", &[], 0).await
    }
}
