//! The cluster of the table, with every port open and each node in its own rack.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, TimestampMs};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::InitProducerIdRequest;
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, KafkaConnection, replicas, until};
use quipu_types::ProducerId;

use crate::archive::rig::{Bucket, Rig, WAIT, an_hour_ago};
use crate::cli::operator::Operator;
use crate::http::curl::Curl;

/// What a reader returns, with one line for each record or result.
pub(super) type Lines = Vec<String>;

pub(super) fn rack(node: u64) -> String {
    format!("zone-{node}")
}

pub(super) struct Scene {
    pub(super) rig: Rig,
    pub(super) operator: Operator,
    /// The smallest timestamp of an event.
    pub(super) origin: TimestampMs,
    pub(super) producer_id: ProducerId,
}

impl Scene {
    pub(super) async fn start() -> Result<Self> {
        let bucket = Bucket::new()?;
        let mut cluster = Cluster::prepare(bucket.cluster_options())?;
        let kafka_ports = free_ports(3)?;
        for (id, port) in (1..).zip(&kafka_ports) {
            cluster.node(id).set_flag(&format!("node.rack={}", rack(id)));
            cluster.node(id).set_flag(&format!("listeners.kafka={port}"));
        }
        cluster.open_http()?;
        cluster.start_all()?;
        cluster.wait_healthy().await?;

        let producer_id =
            until("a producer id", WAIT, || issue_producer_id(kafka_ports[0])).await?;
        let operator = Operator::of(&cluster)?;
        let rig = Rig::of(cluster, bucket).await?;
        Ok(Self { rig, operator, origin: an_hour_ago(), producer_id })
    }

    pub(super) fn curl(&self) -> Curl {
        Curl::new(self.rig.cluster.http_url(1))
    }

    pub(super) async fn kafka(&self, id: u64) -> Result<KafkaConnection> {
        let node = self.rig.cluster.nodes().iter().find(|node| node.id() == id);
        let address =
            node.and_then(|node| node.flag("listeners.kafka")).context("no Kafka port")?;
        KafkaConnection::connect(address.parse()?).await
    }

    pub(super) async fn leader(&self, topic: &str) -> Result<u64> {
        until("a leader", WAIT, || replicas::preferred_leader(&self.rig.client, topic)).await
    }
}

async fn issue_producer_id(address: SocketAddr) -> Result<ProducerId> {
    let mut kafka = KafkaConnection::connect(address).await?;
    let issued = kafka.call(5, InitProducerIdRequest::default()).await?;
    ensure!(issued.error_code == KafkaError::None, "{issued:?}");
    Ok(ProducerId::new(issued.producer_id))
}

/// The topic that a row reads.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) scene: &'a Scene,
    pub(super) topic: &'a str,
    pub(super) row: &'a str,
}

impl<'a> Source<'a> {
    pub(super) fn client(self) -> &'a Client {
        &self.scene.rig.client
    }

    /// A name for a group, a queue or a file. It is the same when the row is repeated.
    pub(super) fn reader_name(self) -> String {
        format!("{}-of-{}", self.row, self.topic)
    }
}
