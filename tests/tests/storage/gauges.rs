//! The gauges of what a node currently holds.

use std::time::Duration;

use anyhow::Result;
use futures::future::try_join_all;
use quipu_client::{NewRecord, NewTopic, framework};
use quipu_testkit::{Cluster, ClusterOptions, metrics};

use crate::groups::committed_reads::write;

const WAIT: Duration = Duration::from_secs(60);
const TOPIC: &str = "fees";
const RECORDS: usize = 100;
const RECORD_BYTES: usize = 1_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_gauge_keeps_an_old_value_after_the_last_request() -> Result<()> {
    let settings = vec!["storage.checkpoint-interval=1h".to_owned()];
    let cluster =
        Cluster::start_with(ClusterOptions { nodes: 1, settings, ..<_>::default() }).await?;
    let shows = async |metric: &str, is_expected: fn(f64) -> bool| {
        metrics::wait_for(&cluster, metric, &[], WAIT, is_expected).await
    };

    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    let record = || NewRecord::new(TOPIC, vec![7; RECORD_BYTES]);
    try_join_all((0..RECORDS).map(|_| client.publish(record()))).await?;

    shows("quipu_listener_request_memory_bytes", |bytes| bytes == 0.0).await?;
    // The records are too few for a write, and no checkpoint is due.
    shows("quipu_shard_checkpoint_debt_bytes", |bytes| bytes > 0.0).await?;
    shows("quipu_segment_tail_bytes", |bytes| bytes > 0.0).await?;

    let topic_id = framework::topic(&client, TOPIC).await?.id.to_bytes().to_vec().into();
    write(&cluster, &topic_id, 1, None).await?;
    shows("quipu_transaction_oldest_seconds", |age| age > 0.0).await?;
    // A new producer with the same id aborts the open transaction.
    write(&cluster, &topic_id, 1, Some(true)).await?;
    shows("quipu_transaction_oldest_seconds", |age| age == 0.0).await?;

    client.admin().delete_topic(TOPIC).await?;
    shows("quipu_segment_tail_bytes", |bytes| bytes == 0.0).await
}
