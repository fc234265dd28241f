//! In a cluster, every node accepts changes of topics, and reports or serves only what is its own.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, KafkaConnection, until};

use super::WAIT;
use super::admin::SET;
use crate::kafka::requests::*;

const TOPIC: &str = "fees";

#[tokio::test]
async fn every_node_accepts_changes_and_only_leaders_and_coordinators_serve() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    let ports = free_ports(3)?;
    for (id, port) in (1..).zip(&ports) {
        cluster.node(id).set_flag(&format!("listeners.kafka={port}"));
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    until("three brokers on every node", WAIT, async || {
        for port in &ports {
            let mut kafka = KafkaConnection::connect(*port).await?;
            let brokers = kafka.call(12, MetadataRequest::default()).await?.brokers;
            ensure!(brokers.len() == 3, "{brokers:?}");
        }
        Ok(())
    })
    .await?;
    the_next_node_knows_a_change_immediately(&ports).await?;
    until("each node to report its own partitions", WAIT, async || log_dirs(&ports).await).await?;
    until("E16 from the other nodes", WAIT, async || heartbeats(&ports).await).await?;
    until("each replica to serve a verifier", WAIT, async || verifications(&ports).await).await?;
    let leader = until("E6 from the followers", WAIT, async || deletions(&ports).await).await?;

    // A consumer discards its position after E1, so a leader without a quorum must not return it.
    for (id, _) in (1..).zip(&ports).filter(|(_, port)| **port != ports[leader]) {
        cluster.node(id).kill()?;
    }
    // The node closes its connections once, when it notices the loss.
    let fetched = until("a response", WAIT, async || {
        fetch(&mut KafkaConnection::connect(ports[leader]).await?, fetch_request(TOPIC, 1)).await
    })
    .await?;
    ensure!(fetched.error_code == KafkaError::NotLeaderOrFollower, "{fetched:?}");
    Ok(())
}

/// Fetches from each node as `kafka-replica-verification.sh` does.
async fn verifications(ports: &[SocketAddr]) -> Result<()> {
    for port in ports {
        let mut kafka = KafkaConnection::connect(*port).await?;
        let topic = kafka.call(12, metadata_request([TOPIC])).await?.topics.remove(0);
        let mut request = fetch_request(TOPIC, 0);
        request.topics[0].topic_id = topic.topic_id;
        request.replica_state.replica_id = -2;
        let fetched = kafka.call(18, request).await?.responses.remove(0).partitions.remove(0);
        ensure!(fetched.error_code == KafkaError::None, "{fetched:?}");
    }
    Ok(())
}

async fn the_next_node_knows_a_change_immediately(ports: &[SocketAddr]) -> Result<()> {
    let mut first = KafkaConnection::connect(ports[0]).await?;
    let mut second = KafkaConnection::connect(ports[1]).await?;
    let mut third = KafkaConnection::connect(ports[2]).await?;
    let created = create(&mut first, new_topic(TOPIC, &[])).await?;
    ensure!(created.replication_factor == 3, "{created:?}");
    let resources = vec![change(TOPIC, &[("retention.ms", SET, Some("120000"))])];
    let changed =
        second.call(1, IncrementalAlterConfigsRequest { resources, validate_only: false });
    let changed = changed.await?.responses.remove(0);
    ensure!(changed.error_code == KafkaError::None, "{changed:?}");
    ensure!(settings(&mut third, TOPIC).await?["retention.ms"] == "120000");

    create(&mut third, CreatableTopic { replication_factor: 1, ..new_topic("single", &[]) })
        .await?;
    let topics = vec![CreatePartitionsTopic { name: "single".into(), count: 3, assignments: None }];
    let request = CreatePartitionsRequest { topics, timeout_ms: 60_000, validate_only: false };
    for (kafka, code) in [(&mut first, 0), (&mut second, 37)] {
        let result = kafka.call(3, request.clone()).await?.results.remove(0);
        ensure!(result.error_code.code() == code, "{result:?}");
    }
    Ok(())
}

/// Checks that each node reports exactly the partitions of which it has a replica.
async fn log_dirs(ports: &[SocketAddr]) -> Result<()> {
    for (id, port) in (1..).zip(ports) {
        let mut kafka = KafkaConnection::connect(*port).await?;
        let topic = kafka.call(12, metadata_request(["single"])).await?.topics.remove(0);
        let own = topic.partitions.iter().filter(|it| it.replica_nodes == [id]);
        let dir = kafka.call(4, DescribeLogDirsRequest { topics: None }).await?.results.remove(0);
        let reported = dir.topics.iter().filter(|it| it.name == "single");
        let reported = reported.flat_map(|it| &it.partitions).map(|it| it.partition_index);
        ensure!(topic.partitions.len() == 3, "{topic:?}");
        ensure!(reported.eq(own.map(|it| it.partition_index)), "node {id}: {dir:?}, {topic:?}");
    }
    Ok(())
}

/// Checks that every node except the group's coordinator rejects a heartbeat with E16.
async fn heartbeats(ports: &[SocketAddr]) -> Result<()> {
    for (id, port) in (1..).zip(ports) {
        let mut kafka = KafkaConnection::connect(*port).await?;
        let request = FindCoordinatorRequest { key: "sms".into(), ..Default::default() };
        let found = kafka.call(3, request).await?;
        ensure!(found.error_code == KafkaError::None, "{found:?}");
        let (group_id, member_id) = ("sms".to_owned(), "gone".to_owned());
        let request = HeartbeatRequest { group_id, member_id, ..Default::default() };
        let code = kafka.call(4, request).await?.error_code.code();
        ensure!(code == if id == found.node_id { 25 } else { 16 }, "node {id}: {code}");
    }
    Ok(())
}

/// Checks that only one node deletes records, and returns its index.
async fn deletions(ports: &[SocketAddr]) -> Result<usize> {
    let mut codes = Vec::new();
    for port in ports {
        let mut kafka = KafkaConnection::connect(*port).await?;
        codes.push(delete_records(&mut kafka, 2, TOPIC, -1).await?.error_code.code());
    }
    ensure!(codes.iter().filter(|code| **code == 6).count() == 2, "{codes:?}");
    codes.iter().position(|code| *code == 0).with_context(|| format!("{codes:?}"))
}
