//! A restore and an export end the transactions of the backup point.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_kafka_wire::KafkaError;
use quipu_runtime::free_ports;
use quipu_testkit::{
    Cluster, ClusterOptions, KafkaConnection, TransactionRequest, TransactionalProducer, read_all,
    until,
};
use serde_json::Value;

use super::{create, expect, newest};
use crate::cli::operator::Operator;

const WAIT: Duration = Duration::from_secs(90);
const TOPIC: &str = "fees";
/// The longest timeout, so that only the test ends a transaction.
pub(crate) const HOUR_MS: i32 = 3_600_000;

/// Starts a cluster, and returns the Kafka address of each node.
pub(crate) async fn with_kafka(options: ClusterOptions) -> Result<(Cluster, Vec<SocketAddr>)> {
    let mut cluster = Cluster::prepare(options)?;
    let ports = free_ports(cluster.nodes().len())?;
    for (node, port) in (1..).zip(&ports) {
        cluster.node(node).set_flag(&format!("listeners.kafka={port}"));
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    Ok((cluster, ports))
}

pub(crate) async fn send(
    kafka: &mut KafkaConnection,
    request: impl TransactionRequest,
) -> Result<()> {
    let code = kafka.transact(&request).await?;
    ensure!(code == KafkaError::None, "{code:?}");
    Ok(())
}

/// Initialises a producer, as soon as the cluster has a coordinator for it.
pub(crate) async fn producer(
    port: SocketAddr,
    id: &str,
) -> Result<(TransactionalProducer, KafkaConnection)> {
    until("a coordinator", WAIT, async || {
        let address = KafkaConnection::connect(port).await?.coordinator(id).await?.1;
        let mut kafka = KafkaConnection::connect(address).await?;
        Ok((TransactionalProducer::init(&mut kafka, id, HOUR_MS).await?, kafka))
    })
    .await
}

/// Opens a transaction that writes `number` to the partitions, and stages it as the position of the
/// producer's group in the first.
async fn write(
    (producer, kafka): &mut (TransactionalProducer, KafkaConnection),
    partitions: &[i32],
    number: i64,
) -> Result<()> {
    for &index in partitions {
        send(kafka, producer.add_partitions(&[(TOPIC, index)])).await?;
        send(kafka, producer.produce(TOPIC, index, &[&number.to_string()])).await?;
    }
    send(kafka, producer.add_group(&producer.id)).await?;
    send(kafka, producer.stage(&producer.id, &[(TOPIC, partitions[0], number)])).await
}

async fn values(client: &Client, topic: &str) -> Result<Vec<(u64, u64)>> {
    let mut values = Vec::new();
    for record in read_all(client, topic).await? {
        let value = std::str::from_utf8(record.value.as_deref().context("no value")?)?.parse()?;
        values.push((record.partition.into(), value));
    }
    values.sort_unstable();
    Ok(values)
}

async fn positions(client: &Client, group: &str) -> Result<Vec<u64>> {
    Ok(client.admin().fetch_offsets(group).await?.into_values().map(|it| it.offset).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_and_an_export_have_exactly_the_transactions_that_were_decided_as_commits()
-> Result<()> {
    let one_node = || ClusterOptions { nodes: 1, ..<_>::default() };
    let (cluster, ports) = with_kafka(one_node()).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    let location = operator.home().join("b");
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(3)).await?;
    // Partition 2 has a commit, an abort, an open transaction, and a plain record that waits for it.
    let mut idle = producer(ports[0], "idle").await?;
    for (number, is_committed) in [(1, Some(true)), (2, Some(false)), (3, None)] {
        write(&mut idle, &[2], number).await?;
        if let Some(is_committed) = is_committed {
            send(&mut idle.1, idle.0.end(is_committed)).await?;
        }
    }
    client.publish(NewRecord::new(TOPIC, "4").partition(2)).await?;
    assert_eq!(values(&client, TOPIC).await?, [(2, 1)]);

    let mut busy = producer(ports[0], "busy").await?;
    let commits = async {
        for number in 1.. {
            write(&mut busy, &[0, 1], number).await?;
            send(&mut busy.1, busy.0.end(true)).await?;
        }
        anyhow::Ok(())
    };
    let backups = until("a backup between a commit and one of its markers", WAIT, async || {
        create(&operator, &location).await?;
        let (repository, saved) = newest(&location).await?;
        let mut ended = saved.clone();
        repository.end_transactions(&mut ended)?;
        let ends = |it: &quipu_backup::Manifest| {
            Vec::from_iter(it.partitions().filter(|it| it.0.name == TOPIC).map(|it| it.2.end))
        };
        ensure!(ends(&saved)[..2] != ends(&ended)[..2], "no marker is missing");
        ensure!(!saved.committed_transactions.is_empty(), "no commit is in progress");
        // Each transaction has one record and one marker there.
        Ok(ends(&ended)[0].get() / 2)
    });
    let last = tokio::select! {
        failed = Box::pin(commits) => return failed,
        last = Box::pin(backups) => last?,
    };
    let committed = [0, 1].into_iter().flat_map(|index| (1..=last).map(move |it| (index, it)));
    let expected = Vec::from_iter(committed.chain([(2, 1), (2, 4)]));

    let exported = expect(&operator, "export fees --backup b", 0, "").await?.stdout;
    let lines =
        exported.lines().map(serde_json::from_str::<Value>).collect::<Result<Vec<_>, _>>()?;
    let record = |it: &Value| {
        Some((it["partition"].as_u64()?, it["value"].to_string().trim_matches('"').parse().ok()?))
    };
    assert_eq!(Vec::from_iter(lines.iter().filter_map(record)), expected, "{exported}");

    // The coordinator still has the open transaction, but it does not block the copy.
    expect(&operator, "backup restore b -y --topic fees --as copy --offset-gap 10", 0, "").await?;
    assert_eq!(values(&client, "copy").await?, expected);
    let next = client.publish(NewRecord::new("copy", "5").partition(2)).await?;
    assert_eq!(next.offset, Some(17), "4 records, 3 markers, and the gap");

    let (target, ports) = with_kafka(one_node()).await?;
    let args = ["backup", "restore", &location.to_string_lossy(), "-y"];
    Operator::of(&target)?.run(&args).await?.good()?;
    let client = target.client().await?;
    assert_eq!(values(&client, TOPIC).await?, expected);
    assert_eq!(
        [positions(&client, "busy").await?, positions(&client, "idle").await?],
        [[last], [1]]
    );
    let (mut old, kafka) = (idle.0, &mut KafkaConnection::connect(ports[0]).await?);
    assert_eq!(
        kafka.transact(&old.produce(TOPIC, 2, &["5"])).await?,
        KafkaError::InvalidProducerEpoch
    );
    assert_eq!(kafka.transact(&old.end(true)).await?, KafkaError::InvalidProducerIdMapping);
    Ok(())
}
