//! Clients that keep running during a restore. `tests/backup/run.py` has real Kafka clients.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewTopic};
use quipu_events::Bus;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, KafkaConnection};
use quipu_workflow::Flow;

use super::{cluster_of, create, publish};
use crate::cli::operator::Operator;
use crate::kafka::requests::{batches, fetch, fetch_request, metadata_request};

const TOPIC: &str = "fees";

async fn read(
    kafka: &mut KafkaConnection,
    offset: i64,
    epochs: (i32, i32),
) -> Result<PartitionData> {
    let mut request = fetch_request(TOPIC, offset);
    let partition = &mut request.topics[0].partitions[0];
    (partition.current_leader_epoch, partition.last_fetched_epoch) = epochs;
    fetch(kafka, request).await
}

async fn end_of(kafka: &mut KafkaConnection, leader_epoch: i32) -> Result<i64> {
    let partitions = vec![OffsetForLeaderPartition { leader_epoch, ..<_>::default() }];
    let topics = vec![OffsetForLeaderTopic { topic: TOPIC.into(), partitions }];
    let response = kafka.call(4, OffsetForLeaderEpochRequest { topics, replica_id: -1 }).await?;
    Ok(response.topics[0].partitions[0].end_offset)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kafka_position_from_before_a_restore_moves_back_to_the_backup_point() -> Result<()> {
    let port = free_ports(1)?[0];
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..<_>::default() })?;
    cluster.node(1).set_flag(&format!("listeners.kafka={port}"));
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    let location = operator.home().join("saved").display().to_string();
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    publish(&client, TOPIC, 0..9).await?;
    create(&operator, &location).await?;
    publish(&client, TOPIC, 9..12).await?;
    let kafka = &mut KafkaConnection::connect(port).await?;
    let old = batches(&read(kafka, 11, (0, -1)).await?)?[0].header().leader_epoch.get();
    ensure!(end_of(kafka, old).await? == 12);

    client.admin().delete_topic(TOPIC).await?;
    let restore = ["backup", "restore", &location, "--topic", TOPIC, "--yes", "--offset-gap=0"];
    operator.run(&restore).await?.good()?;
    publish(&client, TOPIC, 9..15).await?;
    let new = kafka.call(12, metadata_request([TOPIC])).await?.topics[0].partitions[0].leader_epoch;
    ensure!((end_of(kafka, old).await?, end_of(kafka, new).await?) == (9, 15));
    for (offset, epochs) in [(12, (0, -1)), (99, (0, -1)), (12, (-1, old))] {
        let code = read(kafka, offset, epochs).await?.error_code;
        ensure!(code == KafkaError::FencedLeaderEpoch, "{offset} {epochs:?}: {code:?}");
    }
    for (offset, epochs) in [(0, (-1, -1)), (9, (new, old)), (12, (new, new))] {
        let found = batches(&read(kafka, offset, epochs).await?)?;
        ensure!(!found.is_empty() && found.iter().all(|it| it.header().leader_epoch.get() == new));
    }
    let client_software_name = "apache-kafka-java".into();
    kafka.call(4, ApiVersionsRequest { client_software_name, ..<_>::default() }).await?;
    ensure!(read(kafka, 12, (-1, -1)).await?.error_code == KafkaError::FencedLeaderEpoch);

    client.admin().commit_offsets("g", [(TOPIC, 0, 0)]).await?;
    for (committed_leader_epoch, stored) in [(old, 9), (new, 12)] {
        let partition = OffsetCommitRequestPartition {
            committed_offset: 12,
            committed_leader_epoch,
            ..<_>::default()
        };
        let topics =
            vec![OffsetCommitRequestTopic { name: TOPIC.into(), partitions: vec![partition] }];
        kafka
            .call(9, OffsetCommitRequest { group_id: "g".into(), topics, ..<_>::default() })
            .await?;
        let positions = client.admin().fetch_offsets("g").await?;
        ensure!(positions.values().map(|it| it.offset).eq([stored]), "{positions:?}");
    }

    client.admin().delete_records(TOPIC, 0, Some(10)).await?;
    ensure!(end_of(kafka, old).await? == 10, "the end of an epoch is never below the log start");
    cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_and_a_saga_end_with_an_error_when_another_cluster_replaces_theirs() -> Result<()>
{
    let mut cluster = cluster_of(1).await?;
    let client = cluster.client().await?;
    // A saga retries only after a call has timed out.
    let impatient = Client::builder(&cluster.url()).request_timeout(Duration::from_secs(2));
    let impatient = impatient.metadata_refresh(Duration::from_millis(100));
    let bus = Bus::new(impatient.wait_for_cluster(Duration::from_secs(60)).connect().await?);
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    let mut consumer = client.subscribe_glob("*").group("g").join().await?;
    cluster.kill_all()?;
    let empty = cluster.node(1).dir().with_extension("new");
    cluster.node(1).set_dir(empty);
    cluster.start_all()?;
    let next = tokio::time::timeout(Duration::from_secs(60), consumer.next()).await?;
    let error = next.and_then(Result::err).context("no error")?;
    ensure!(error.to_string().contains("restart the client"), "{error}");
    let flow = Flow::new(&bus, "trip");
    let ended =
        tokio::time::timeout(Duration::from_secs(60), Box::pin(flow.finished("T-1"))).await?;
    let error = ended.err().context("no error")?;
    ensure!(error.to_string().contains("restart the client"), "{error}");
    cluster.end();
    Ok(())
}
