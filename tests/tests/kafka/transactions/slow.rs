//! A slow disk makes transactions slow, and does not stop them.

use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, failpoints};

use super::*;

#[tokio::test]
#[ignore = "long: a dozen flushes of 2 s each"]
async fn transactions_complete_while_a_flush_takes_longer_than_a_call() -> Result<()> {
    let port = free_ports(1)?[0];
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() })?;
    cluster.node(1).set_flag(&format!("listeners.kafka={port}"));
    cluster.start_all()?;
    cluster.wait_healthy().await?;

    let mut kafka = KafkaConnection::connect(port).await?;
    create(&mut kafka, new_topic(TOPIC, &[])).await?;
    kafka.coordinator(ID).await?;
    let mut producer = TransactionalProducer::init(&mut kafka, ID, TIMEOUT_MS).await?;

    let address = cluster.node(1).metrics_address();
    failpoints::arm(address, "journal.flush.before=sleep(2100)").await?;
    write(&mut kafka, &mut producer, "a").await?;

    // The coordinator waits for less than a flush, so this succeeds only without a second `enlist`.
    let code = kafka.attempt(&producer.add_partitions(&[(TOPIC, 0)])).await?;
    ensure!(code == KafkaError::None, "{code:?} for a partition that is already enlisted");

    ok(&mut kafka, producer.end(true)).await?;
    // The next transaction opens only after the coordinator has every participant's response.
    ok(&mut kafka, producer.add_group(GROUP)).await?;
    failpoints::arm(address, "journal.flush.before=off").await?;

    shows(&mut kafka, "a|").await?;
    cluster.end();
    Ok(())
}
