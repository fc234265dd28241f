//! The cluster and the topic that the cases run against.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Result, anyhow};
use bytes::Bytes;
use quipu_proto::v1;
use quipu_testkit::{metrics, until};
use tonic::transport::Channel;

use crate::api::bad_input::bench::Bench as Nodes;
use crate::api::bad_input::refusal::{Refusal, Reply};

/// How long a case may take.
const WAIT: Duration = Duration::from_secs(60);
/// The topic of all cases.
pub(crate) const TOPIC: &str = "bad.groups";
/// The number of partitions of the topic.
pub(crate) const PARTITIONS: u32 = 4;

/// Three nodes and a topic.
pub(crate) struct Bench {
    pub(crate) nodes: Nodes,
    topic_id: Bytes,
}

/// Waits for a response with a timeout, and reports a timeout as a `Refusal`.
pub(crate) async fn within<T>(what: &str, answer: impl Future<Output = Reply<T>>) -> Reply<T> {
    let silent = |_| Refusal::Silent(format!("waited {WAIT:?} for {what}"));
    tokio::time::timeout(WAIT, answer).await.map_err(silent)?
}

impl Bench {
    /// Starts the nodes and creates the topic.
    pub(crate) async fn start() -> Result<Self> {
        let nodes = Nodes::start().await?;
        let topic = until("the topic", WAIT, || nodes.topic(TOPIC, PARTITIONS, &[])).await?;
        Ok(Self { nodes, topic_id: topic.id })
    }

    /// Sends a call to the group's coordinator, following redirects from other nodes. Transient
    /// errors, such as those during elections, are retried.
    pub(crate) async fn ask<T>(&self, call: impl AsyncFn(Channel) -> Reply<T>) -> Reply<T> {
        let node = Cell::new(1_u64);
        let asked = until("a response from the coordinator", WAIT, || async {
            match call(self.nodes.channel(node.get()).clone()).await {
                Err(refusal) if refusal.is_transient_for_group() => {
                    node.set(refusal.redirected_to().unwrap_or_else(|| node.get()));
                    Err(anyhow!("{refusal}"))
                }
                reply => Ok(reply),
            }
        });
        asked.await.unwrap_or_else(|error| Err(Refusal::Silent(format!("{error:#}"))))
    }

    /// Builds an offset to commit for the topic.
    pub(crate) fn position(&self, partition: u32, offset: u64) -> v1::CommitOffset {
        let topic_id = self.topic_id.clone();
        v1::CommitOffset { topic_id, partition, offset, leader_epoch: -1, metadata: String::new() }
    }

    /// Partitions of the topic.
    pub(crate) fn partitions(
        &self,
        partitions: impl IntoIterator<Item = u32>,
    ) -> v1::TopicPartitions {
        let partitions = partitions.into_iter().collect();
        v1::TopicPartitions { topic_id: self.topic_id.clone(), topic: String::new(), partitions }
    }

    /// Waits until some node exports the metric for the group.
    pub(crate) async fn has_metric(&self, metric: &str, group: &str) -> Result<()> {
        let label = format!("group=\"{group}\"");
        until("a metric", WAIT, || async {
            for node in self.nodes.cluster.nodes() {
                let page = metrics::scrape(node.metrics_address()).await?;
                let is_it = |line: &str| line.starts_with(metric) && line.contains(&label);
                if page.lines().any(is_it) {
                    return Ok(());
                }
            }
            Err(anyhow!("no {metric} of {group}"))
        })
        .await
    }
}
