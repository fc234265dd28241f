//! Which nodes a cluster reports to Kafka clients, and at which addresses.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_proto::v1;
use quipu_proto::v1::log_client::LogClient;
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, KafkaConnection, until};

use super::WAIT;
use crate::api::bad_input::batch::Batch;
use crate::cli::operator::Operator;
use crate::kafka::requests::*;

/// One for each shard, so that every node leads some.
const PARTITIONS: i32 = 6;

/// Waits until the node at `port` lists exactly these addresses. Returns the connection.
async fn lists(port: SocketAddr, expected: &[String]) -> Result<KafkaConnection> {
    until("the addresses of the nodes", WAIT, async || {
        let mut kafka = KafkaConnection::connect(port).await?;
        let MetadataResponse { brokers, controller_id, .. } =
            kafka.call(12, MetadataRequest::default()).await?;
        let listed = brokers.iter().map(|it| format!("{}:{}", it.host, it.port));
        ensure!(listed.eq(expected.iter().cloned()), "{brokers:?}");
        ensure!(brokers.iter().any(|it| it.node_id == controller_id), "{controller_id}");
        Ok(kafka)
    })
    .await
}

#[tokio::test]
#[ignore = "long: 20 s of restarts"]
async fn the_port_lists_the_live_nodes_of_each_listener() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    let ports = free_ports(6)?;
    let (internal, external) = ports.split_at(3);
    let own: Vec<String> = internal.iter().map(ToString::to_string).collect();
    let mut advertised: Vec<String> = (1..=3).map(|id| format!("node-{id}.example:9094")).collect();
    for (id, at) in (1..).zip(0..3) {
        let node = cluster.node(id);
        node.set_flag(&format!("listeners.kafka={}", internal[at]));
        node.set_flag(&format!("listeners.kafka-external={}", external[at]));
        node.set_flag(&format!("listeners.kafka-external-advertise={}", advertised[at]));
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    for at in 0..3 {
        lists(internal[at], &own).await?;
        lists(external[at], &advertised).await?;
    }

    let mut kafka = KafkaConnection::connect(internal[0]).await?;
    create(&mut kafka, CreatableTopic { num_partitions: PARTITIONS, ..new_topic("fees", &[]) })
        .await?;
    cluster.node(3).kill()?;
    lists(internal[0], &own[..2]).await?;
    advertised[2].clone_from(&own[2]);
    cluster.node(3).set_flag(&format!("listeners.kafka-external-advertise={}", own[2]));
    cluster.node(3).start()?;
    lists(external[0], &advertised).await?;

    // A client of an isolated node keeps all addresses, and is made to ask another node.
    cluster.node(2).kill()?;
    lists(internal[0], &[own[0].clone(), own[2].clone()]).await?;
    cluster.node(3).kill()?;
    lists(internal[0], &own).await?;
    closes_after_metadata(internal[0]).await?;
    until("E6 for every partition", WAIT, async || sends_clients_away(internal[0]).await).await?;
    cluster.end();
    Ok(())
}

#[tokio::test]
async fn a_decommissioned_node_that_still_runs_makes_clients_ask_another() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 4, ..ClusterOptions::default() })?;
    let port = free_ports(1)?[0];
    cluster.node(4).set_flag(&format!("listeners.kafka={port}"));
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    lists(port, &[port.to_string()]).await?;
    Operator::of(&cluster)?.run(&["node", "decommission", "4", "--yes"]).await?.good()?;
    closes_after_metadata(port).await?;
    cluster.end();
    Ok(())
}

#[tokio::test]
async fn a_leader_that_loses_its_majority_ends_the_waits_of_clients_on_both_ports() -> Result<()> {
    let (mut cluster, port) = (Cluster::prepare(ClusterOptions::default())?, free_ports(1)?[0]);
    cluster.node(1).set_flag(&format!("listeners.kafka={port}"));
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let mut kafka = KafkaConnection::connect(port).await?;
    create(&mut kafka, CreatableTopic { num_partitions: PARTITIONS, ..new_topic("fees", &[]) })
        .await?;
    let position = until("a partition on node 1", WAIT, async || {
        let mut kafka = KafkaConnection::connect(port).await?;
        let topic = kafka.call(12, metadata_request(["fees"])).await?.topics.remove(0);
        let index = topic.partitions.iter().position(|it| it.leader_id == 1).context("none")?;
        let (topic_id, partition) = (topic.topic_id.as_bytes().to_vec().into(), index.try_into()?);
        Ok(v1::FetchPosition { topic_id, partition, ..<_>::default() })
    })
    .await?;
    let poll =
        v1::FetchRequest { max_wait_ms: 30_000, positions: vec![position], ..<_>::default() };
    let mut log =
        LogClient::connect(format!("http://{}", cluster.node(1).client_address())).await?;
    let requests = futures::stream::iter([poll]).chain(futures::stream::pending());
    let mut responses = log.fetch(requests).await?.into_inner();

    cluster.node(2).pause()?;
    cluster.node(3).pause()?;
    let response = responses.message().await?.context("no response")?;
    ensure!(response.partitions.iter().any(|it| it.error.is_some()), "{response:?}");
    kafka.closed().await?;
    cluster.end();
    Ok(())
}

async fn closes_after_metadata(port: SocketAddr) -> Result<()> {
    until("the node to close a connection", WAIT, async || {
        // A removed node may also exit.
        let Ok(mut kafka) = KafkaConnection::connect(port).await else { return Ok(()) };
        kafka.call(12, MetadataRequest::default()).await?;
        kafka.is_refused().await
    })
    .await
}

/// Clients look for another leader after E6, but not after E19 or an empty fetch.
async fn sends_clients_away(port: SocketAddr) -> Result<()> {
    let mut kafka = KafkaConnection::connect(port).await?;
    for index in 0..PARTITIONS {
        let mut request = produce_request("fees", Some(Batch::of(1).done()));
        request.topic_data[0].partition_data[0].index = index;
        let stored = produce(&mut kafka, ProduceRequest { timeout_ms: 1_000, ..request }).await?;
        let mut request = fetch_request("fees", 0);
        request.topics[0].partitions[0].partition = index;
        let codes = [stored.error_code, fetch(&mut kafka, request).await?.error_code];
        ensure!(codes == [KafkaError::NotLeaderOrFollower; 2], "partition {index}: {codes:?}");
    }
    Ok(())
}
