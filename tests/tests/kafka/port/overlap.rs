//! The Produce requests of one connection overlap, and keep their order.

use anyhow::{Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, KafkaConnection, metrics};

use crate::api::bad_input::batch::Batch;
use crate::kafka::requests::*;

/// More than a connection handles concurrently.
const REQUESTS: i32 = 200;
const FLUSHES: &str = "quipu_journal_flushes_total";

/// The producer is not idempotent, so only the node keeps its first batches in order.
#[tokio::test]
async fn pipelined_requests_share_flushes_and_are_answered_in_order() -> Result<()> {
    let port = free_ports(1)?[0];
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() })?;
    cluster.node(1).set_flag(&format!("listeners.kafka={port}"));
    // A flush must take longer than a request, whatever the disk.
    cluster.node(1).arm("journal.flush.before=sleep(20)");
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let mut kafka = KafkaConnection::connect(port).await?;
    let before = metrics::sum(&cluster, FLUSHES, &[]).await?;
    // The first requests arrive as soon as the topic exists, before its partition is open.
    let topics = vec![new_topic("fees", &[])];
    let mut admin = KafkaConnection::connect(port).await?;
    admin.send(7, &CreateTopicsRequest { topics, ..Default::default() }).await?;
    let exists = async {
        while kafka.call(12, metadata_request(["fees"])).await?.topics[0].partitions.is_empty() {}
        anyhow::Ok(())
    };
    tokio::time::timeout(super::WAIT, exists).await??;

    let request = produce_request("fees", Some(Batch::of(1).done()));
    let mut ids = Vec::new();
    for _ in 0..REQUESTS {
        ids.push(kafka.send(11, &request).await?);
    }
    let fetch = kafka.send(12, &fetch_request("fees", 0)).await?;
    // An invalid frame closes the connection, but only after the earlier responses.
    kafka.write(&[0xFF; 4]).await?;

    for (offset, id) in (0..).zip(ids) {
        let response = kafka.receive::<ProduceRequest>(11, id).await?;
        let stored = &response.responses[0].partition_responses[0];
        ensure!(
            (stored.error_code, stored.base_offset) == (KafkaError::None, offset),
            "{stored:?}"
        );
    }
    let fetched = kafka.receive::<FetchRequest>(12, fetch).await?;
    let end = fetched.responses[0].partitions[0].high_watermark;
    ensure!(end == i64::from(REQUESTS), "the fetch overtook a Produce request: {end}");
    kafka.closed().await?;
    let flushes = metrics::sum(&cluster, FLUSHES, &[]).await? - before;
    ensure!((1.0..f64::from(REQUESTS)).contains(&flushes), "{flushes} flushes");
    cluster.end();
    Ok(())
}
