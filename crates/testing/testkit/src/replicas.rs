//! Checks whether the replicas of a topic hold the same bytes, and finds their leader.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::Client;
use quipu_proto::v1::cluster_client::ClusterClient;
use quipu_proto::v1::{PartitionChecksumRequest, PartitionChecksumResponse};

use crate::{Cluster, until};

/// Timeout for replicas to catch up after a fault.
const CATCH_UP_WAIT: Duration = Duration::from_secs(180);

/// Waits until every replica of every partition has the same bounds and the same checksum.
///
/// # Errors
/// Returns the difference that remains at the timeout.
pub async fn are_identical(cluster: &Cluster, topic: &str, partitions: u32) -> Result<()> {
    for partition in 0..partitions {
        until("identical replicas", CATCH_UP_WAIT, || compare(cluster, topic, partition)).await?;
    }
    Ok(())
}

/// Returns the leader of the first partition, provided that it is the preferred leader. Any other
/// leader is temporary, because leadership moves back automatically.
///
/// # Errors
/// If the partition has no leader, or its leader is not the preferred one.
pub async fn preferred_leader(client: &Client, topic: &str) -> Result<u64> {
    let topic = client.admin().describe_topic(topic).await?;
    let partition = &topic.partitions[0];
    let leader = partition.leader.context("there is no leader")?;
    ensure!(
        partition.replicas.first() == Some(&leader),
        "the leader is not the preferred leader: {partition:?}"
    );
    Ok(leader)
}

async fn compare(cluster: &Cluster, topic: &str, partition: u32) -> Result<()> {
    let mut answers = Vec::new();
    for node in cluster.nodes() {
        let address = format!("http://{}", node.client_address());
        let request = PartitionChecksumRequest { topic: topic.to_owned(), partition };
        let mut client = ClusterClient::connect(address).await?;
        let answer = client.partition_checksum(request).await?.into_inner();
        ensure!(answer.error.is_none(), "node {}: {:?}", node.id(), answer.error);
        answers.push(answer);
    }
    let facts = |answer: &PartitionChecksumResponse| {
        (answer.log_start, answer.high_watermark, answer.crc32c)
    };
    let first = answers.first().map(facts).context("the cluster has no nodes")?;
    for answer in &answers {
        ensure!(
            facts(answer) == first,
            "{topic}/{partition}: node {} has {:?}, node {} has {first:?}",
            answer.node_id,
            facts(answer),
            answers[0].node_id
        );
    }
    Ok(())
}
