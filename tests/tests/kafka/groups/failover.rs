//! What Kafka clients see when a node stops.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quipu_client::NewTopic;
use quipu_kafka_wire::api::*;
use quipu_kafka_wire::{ApiRequest, KafkaError};
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, KafkaConnection, until};

use super::consumer::{ASSIGNMENT, Consumer, GROUP, TOPIC, WAIT, join_request};
use crate::kafka::requests::metadata_request;

/// Three nodes with Kafka ports, and a topic with a partition in each shard.
pub(in crate::kafka) struct Nodes {
    pub(in crate::kafka) cluster: Cluster,
    pub(in crate::kafka) ports: Vec<SocketAddr>,
}

impl Nodes {
    pub(in crate::kafka) async fn start() -> Result<Self> {
        let mut cluster = Cluster::prepare(ClusterOptions::default())?;
        let ports = free_ports(3)?;
        for (id, port) in (1..).zip(&ports) {
            cluster.node(id).set_flag(&format!("listeners.kafka={port}"));
            cluster.node(id).set_flag("kafka.group-initial-delay=0s");
        }
        cluster.start_all()?;
        cluster.wait_healthy().await?;
        cluster.client().await?.admin().create_topic(NewTopic::new(TOPIC).partitions(6)).await?;
        for port in &ports {
            until("three brokers", WAIT, async || {
                let listed = brokers(&mut KafkaConnection::connect(*port).await?).await?;
                ensure!(listed.len() == 3, "{listed:?}");
                Ok(())
            })
            .await?;
        }
        Ok(Self { cluster, ports })
    }

    /// The id of the node that coordinates [`GROUP`], and a connection to it.
    async fn coordinator(&self) -> Result<(u64, Consumer)> {
        until("a coordinator", WAIT, async || {
            for (id, port) in (1..).zip(&self.ports) {
                let Ok(mut client) = Consumer::connect_to(*port).await else { continue };
                if client.describe().await?.error_code == KafkaError::None {
                    return Ok((id, client));
                }
            }
            anyhow::bail!("no node coordinates the group")
        })
        .await
    }

    /// Checks that a member can commit at the current coordinator, and returns that node's id.
    async fn continues(&self, member: &Consumer, offset: i64) -> Result<u64> {
        let (id, code) = until("a response of the coordinator", WAIT, async || {
            let (id, client) = self.coordinator().await?;
            let (instance, generation) = (member.instance.clone(), member.generation);
            let mut moved = Consumer { id: member.id.clone(), instance, generation, ..client };
            let code = moved.commit(offset).await?;
            ensure!(code != KafkaError::NotCoordinator);
            Ok((id, code))
        })
        .await?;
        ensure!(code == KafkaError::None, "commit {offset}: {code:?}");
        Ok(id)
    }
}

/// The id and the port of each node in a Metadata response without topics.
async fn brokers(kafka: &mut KafkaConnection) -> Result<Vec<(i32, u16)>> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
    let brokers = kafka.call(12, request).await?.brokers;
    brokers.iter().map(|it| Ok((it.node_id, u16::try_from(it.port)?))).collect()
}

#[tokio::test]
async fn a_member_keeps_its_id_and_generation_when_its_coordinator_changes() -> Result<()> {
    let mut nodes = Nodes::start().await?;
    let member = until("a member", WAIT, async || {
        let (_, mut member) = nodes.coordinator().await?;
        member.instance = Some("red".to_owned());
        let request =
            JoinGroupRequest { group_instance_id: member.instance.clone(), ..join_request() };
        let joined = member.connection.call(9, request).await?;
        (member.id, member.generation) = (joined.member_id.clone(), joined.generation_id);
        ensure!(member.sync(&[&joined.member_id]).await? == ASSIGNMENT);
        Ok(member)
    })
    .await?;

    let killed = nodes.continues(&member, 1).await?;
    nodes.cluster.node(killed).kill()?;
    nodes.continues(&member, 2).await?;
    nodes.cluster.node(killed).start()?;
    nodes.cluster.wait_healthy().await?;

    let stopped = nodes.continues(&member, 3).await?;
    nodes.cluster.node(stopped).terminate(WAIT).await?;
    nodes.continues(&member, 4).await?;
    nodes.cluster.node(stopped).start()?;

    nodes.cluster.kill_all()?;
    nodes.cluster.start_all()?;
    nodes.cluster.wait_healthy().await?;
    nodes.continues(&member, 5).await?;
    let group = until("the group", WAIT, async || {
        let group = nodes.coordinator().await?.1.describe().await?;
        ensure!(group.error_code == KafkaError::None, "{group:?}");
        Ok(group)
    })
    .await?;
    let listed = group.members.first().context("the group has no member")?;
    ensure!(group.group_state == "Stable" && listed.member_id == member.id, "{group:?}");
    ensure!(listed.member_assignment == ASSIGNMENT, "{group:?}");
    nodes.cluster.end();
    Ok(())
}

#[tokio::test]
async fn metadata_and_find_coordinator_wait_for_an_election() -> Result<()> {
    const ELECTION_WAIT: Duration = Duration::from_millis(500);
    let mut nodes = Nodes::start().await?;
    let (victim, _) = nodes.coordinator().await?;
    let other = nodes.ports[usize::try_from(victim % 3)?];
    let mut first = KafkaConnection::connect(other).await?;
    let mut second = KafkaConnection::connect(other).await?;
    let (killed, gone) = (Instant::now(), i32::try_from(victim)?);
    nodes.cluster.node(victim).kill()?;
    // On a very slow machine, the election takes longer than a request waits.
    let is_settled = |leaders: &[i32]| {
        let has_none = leaders.contains(&-1);
        ensure!(!has_none || killed.elapsed() >= ELECTION_WAIT, "leaders {leaders:?}");
        Ok(!leaders.contains(&gone))
    };
    let leaders = async {
        loop {
            let topic = first.call(12, metadata_request([TOPIC])).await?.topics.remove(0);
            if is_settled(&topic.partitions.iter().map(|it| it.leader_id).collect::<Vec<_>>())? {
                return anyhow::Ok(());
            }
        }
    };
    let coordinator = async {
        let request = FindCoordinatorRequest { key: GROUP.into(), ..Default::default() };
        while !is_settled(&[second.call(3, request.clone()).await?.node_id])? {}
        anyhow::Ok(())
    };
    tokio::time::timeout(WAIT, async { tokio::try_join!(leaders, coordinator) }).await??;
    nodes.cluster.end();
    Ok(())
}

#[tokio::test]
async fn a_node_that_stops_transfers_its_leaderships_before_it_closes_its_ports() -> Result<()> {
    let mut nodes = Nodes::start().await?;
    let (stopped, _) = nodes.coordinator().await?;
    nodes.cluster.node(stopped).terminate(WAIT).await?;
    let log = nodes.cluster.node(stopped).log();
    let (before, _) = log.split_once("clients are no longer accepted").context("no shutdown")?;
    ensure!(before.contains("leadership handed over"), "{log}");
    nodes.cluster.end();
    Ok(())
}

#[tokio::test]
async fn a_node_stands_in_for_an_absent_one_only_for_javas_admin_client() -> Result<()> {
    let mut nodes = Nodes::start().await?;
    let [one, two, three] = [0, 1, 2].map(|at| nodes.ports[at].port());
    let address = nodes.ports[0];
    let connect = async |software: &str, client: &str| {
        let mut kafka = KafkaConnection::connect(address).await?;
        let (client_software_name, client_software_version) = (software.into(), "4.3.0".into());
        let request = ApiVersionsRequest { client_software_name, client_software_version };
        kafka.write(&request.encode(3, 0, Some(client)).into_bytes()).await?;
        kafka.receive::<ApiVersionsRequest>(3, 0).await?;
        anyhow::Ok(kafka)
    };
    let mut producer = connect("apache-kafka-java", "producer-1").await?;
    let mut other = connect("librdkafka", "admin").await?;
    nodes.cluster.node(3).kill()?;
    let mut admin = until("node 1 to stand in for node 3", WAIT, async || {
        let mut admin = connect("apache-kafka-java", "adminclient-1").await?;
        let listed = brokers(&mut admin).await?;
        ensure!(listed == [(1, one), (2, two), (3, one)], "{listed:?}");
        Ok(admin)
    })
    .await?;
    for kafka in [&mut producer, &mut other] {
        ensure!(brokers(kafka).await? == [(1, one), (2, two)]);
    }
    ensure!(admin.call(0, DescribeClusterRequest::default()).await?.brokers.len() == 2);
    let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
    let all = admin.call(2, request).await?.brokers;
    ensure!(all.iter().map(|it| it.is_fenced).eq([false, false, true]), "{all:?}");

    nodes.cluster.node(3).start()?;
    admin.closed().await?;
    ensure!(brokers(&mut producer).await? == [(1, one), (2, two), (3, three)]);
    nodes.cluster.end();
    Ok(())
}
