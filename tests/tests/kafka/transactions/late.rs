//! Requests that arrive after their transaction has ended (KAFKA-17754, KIP-890).

use super::*;

#[tokio::test]
async fn a_held_end_does_not_end_the_next_transaction() -> Result<()> {
    let (node, mut kafka, mut producer) = start().await?;
    for (commits, expected) in [(true, "a||"), (false, "a|||bc|")] {
        write(&mut kafka, &mut producer, "a").await?;
        let new = KafkaConnection::connect(node.kafka_address()).await?;
        let (mut abandoned, held) = (std::mem::replace(&mut kafka, new), producer.end(commits));
        ok(&mut kafka, held.clone()).await?;

        write(&mut kafka, &mut producer, "b").await?;
        ensure!(abandoned.attempt(&held).await? == KafkaError::ConcurrentTransactions);
        write(&mut kafka, &mut producer, "c").await?;
        ok(&mut kafka, producer.end(!commits)).await?;
        shows(&mut kafka, expected).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_held_batch_neither_opens_a_transaction_nor_joins_the_next() -> Result<()> {
    let (_node, mut kafka, mut producer) = start().await?;
    let kafka = &mut kafka;
    ok(kafka, producer.add_partitions(&[(TOPIC, 0)])).await?;
    let stored = producer.produce(TOPIC, 0, &["a"]);
    ok(kafka, stored.clone()).await?;
    ok(kafka, producer.end(false)).await?;
    write(kafka, &mut producer, "b").await?;
    ok(kafka, stored).await?;
    let held = producer.produce(TOPIC, 0, &["c"]);
    ok(kafka, producer.end(true)).await?;
    shows(kafka, "|b|").await?;
    gets(kafka, held.clone(), KafkaError::InvalidProducerEpoch).await?;

    // A client that abandons a batch raises its epoch.
    let mut producer = TransactionalProducer::init(kafka, ID, TIMEOUT_MS).await?;
    ok(kafka, producer.add_partitions(&[(TOPIC, 0)])).await?;
    gets(kafka, held, KafkaError::InvalidProducerEpoch).await?;
    write(kafka, &mut producer, "d").await?;
    ok(kafka, producer.end(true)).await?;
    shows(kafka, "|b|d|").await
}

#[tokio::test]
async fn a_held_position_is_not_staged_in_the_next_transaction() -> Result<()> {
    let (node, mut abandoned, producer) = start().await?;
    stage(&mut abandoned, &producer, 7).await?;
    let held = producer.stage(GROUP, &[(TOPIC, 0, 8)]);
    let kafka = &mut KafkaConnection::connect(node.kafka_address()).await?;
    ok(kafka, producer.end(false)).await?;
    ok(kafka, producer.add_group(GROUP)).await?;
    ensure!(abandoned.attempt(&held).await? == KafkaError::CoordinatorLoadInProgress);
    ok(kafka, producer.end(true)).await?;
    ensure!(stable_position(kafka).await? == -1);
    gets(&mut abandoned, held, KafkaError::InvalidProducerEpoch).await
}

#[tokio::test]
async fn a_timeout_aborts_the_transaction_and_fences_its_epoch() -> Result<()> {
    let (_node, mut kafka, _) = start().await?;
    let kafka = &mut kafka;
    let mut producer = TransactionalProducer::init(kafka, ID, 3_000).await?;
    write(kafka, &mut producer, "a").await?;
    stage(kafka, &producer, 1).await?;
    shows(kafka, "|").await?;
    ensure!(stable_position(kafka).await? == -1);
    gets(kafka, producer.produce(TOPIC, 0, &["b"]), KafkaError::InvalidProducerEpoch).await?;
    gets(kafka, producer.add_partitions(&[(TOPIC, 0)]), KafkaError::UnknownProducerId).await?;
    gets(kafka, producer.add_group(GROUP), KafkaError::ProducerFenced).await?;
    gets(kafka, producer.end(true), KafkaError::ProducerFenced).await?;

    ok(kafka, producer.end(false)).await?;
    gets(kafka, producer.add_partitions(&[(TOPIC, 0)]), KafkaError::UnknownProducerId).await?;
    gets(kafka, producer.add_group(GROUP), KafkaError::UnknownProducerId).await?;

    let issued = kafka.repeat(5, &producer.reinit(TIMEOUT_MS)).await?;
    ensure!(issued.error_code == KafkaError::None, "{issued:?}");
    let mut producer = TransactionalProducer::new(ID, issued.producer_id, issued.producer_epoch);
    write(kafka, &mut producer, "c").await?;
    ok(kafka, producer.end(true)).await?;
    shows(kafka, "|c|").await
}
