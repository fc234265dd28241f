//! Invalid requests get Kafka's code, and have no effect.

use quipu_client::NewTopic;
use quipu_kafka_wire::KafkaError as K;

use super::*;
use crate::api::bad_input::batch::{Batch, at};
use crate::kafka::requests::produce_request;

/// The state of each transactional id.
async fn states(kafka: &mut KafkaConnection) -> Result<Vec<String>> {
    let listed = kafka.call(1, ListTransactionsRequest::default()).await?.transaction_states;
    Ok(listed.into_iter().map(|it| it.transaction_state).collect())
}

#[tokio::test]
async fn an_invalid_request_opens_no_transaction() -> Result<()> {
    let (node, mut kafka, mut producer) = start().await?;
    let kafka = &mut kafka;
    for id in [String::new(), "x".repeat(256)] {
        let invalid = TransactionalProducer::new(&id, -1, -1);
        gets(kafka, invalid.reinit(TIMEOUT_MS), K::InvalidRequest).await?;
        gets(kafka, invalid.add_partitions(&[(TOPIC, 0)]), K::InvalidRequest).await?;
        gets(kafka, invalid.stage(GROUP, &[(TOPIC, 0, 1)]), K::InvalidRequest).await?;
        gets(kafka, invalid.end(true), K::InvalidRequest).await?;
        let (key, coordinator_keys) = (id.clone(), vec![id]);
        let request = FindCoordinatorRequest { key, key_type: 1, coordinator_keys };
        let (old, new) = (kafka.call(3, request.clone()).await?, kafka.call(4, request).await?);
        ensure!(old.error_code == K::TransactionalIdAuthorizationFailed, "{old:?}");
        ensure!(new.coordinators[0].error_code == K::InvalidRequest, "{new:?}");
    }
    for timeout_ms in [-1, 0, TIMEOUT_MS + 1] {
        gets(kafka, producer.reinit(timeout_ms), K::InvalidTransactionTimeout).await?;
    }
    let other = producer.producer_id;
    for (id, other) in [("unknown", other), (ID, other ^ 1)] {
        let unknown = TransactionalProducer::new(id, other, 0);
        gets(kafka, unknown.add_group(GROUP), K::InvalidProducerIdMapping).await?;
    }
    gets(kafka, producer.add_group(""), K::InvalidGroupId).await?;
    gets(kafka, producer.stage(GROUP, &[(TOPIC, 0, 1)]), K::InvalidProducerEpoch).await?;
    gets(kafka, producer.clone().produce(TOPIC, 0, &["a"]), K::InvalidProducerEpoch).await?;
    gets(kafka, producer.end(true), K::InvalidTxnState).await?;

    node.client().await?.admin().create_topic(NewTopic::store("accounts")).await?;
    for (bad, code) in [
        (("missing", 0), K::UnknownTopicOrPartition),
        ((TOPIC, 1), K::UnknownTopicOrPartition),
        ((TOPIC, -1), K::UnknownTopicOrPartition),
        (("accounts", 0), K::PolicyViolation),
    ] {
        let response = kafka.call(3, producer.add_partitions(&[(TOPIC, 0), bad])).await?;
        let codes = AddPartitionsToTxnRequest::codes(&response);
        ensure!(codes == [K::OperationNotAttempted, code], "{bad:?}: {codes:?}");
    }
    ensure!(states(kafka).await? == ["Empty"]);
    ensure!(position(kafka, true, true).await? == (K::None, -1));
    write(kafka, &mut producer, "b").await?;
    ensure!(read(kafka, UNCOMMITTED).await? == "b");
    Ok(())
}

#[tokio::test]
async fn an_invalid_request_does_not_change_a_transaction() -> Result<()> {
    let (node, mut kafka, mut producer) = start().await?;
    let kafka = &mut kafka;
    write(kafka, &mut producer, "a").await?;
    let marker = Batch::of(1).number(at::ATTRIBUTES, 0x30_i16);
    let marker = marker.producer((producer.producer_id, producer.epoch), 1).sealed();
    gets(kafka, produce_request(TOPIC, Some(marker.done())), K::InvalidRecord).await?;
    let mut other = KafkaConnection::connect(node.kafka_address()).await?;
    other.send(11, &ProduceRequest { acks: 0, ..producer.produce(TOPIC, 0, &["b"]) }).await?;
    other.closed().await?;
    ensure!(read(kafka, UNCOMMITTED).await? == "a" && read(kafka, COMMITTED).await?.is_empty());

    ok(kafka, producer.end(false)).await?;
    gets(kafka, producer.end(true), K::InvalidTxnState).await?;
    ok(kafka, producer.end(false)).await?;
    shows(kafka, "|").await
}

#[tokio::test]
#[ignore = "long: creates 10,000 partitions, which takes a minute"]
async fn a_transaction_has_at_most_10_000_participants() -> Result<()> {
    let (_node, mut kafka, producer) = start().await?;
    let kafka = &mut kafka;
    create(kafka, CreatableTopic { num_partitions: 10_000, ..new_topic("wide", &[]) }).await?;
    let mut request = producer.add_partitions(&[(TOPIC, 0), ("wide", 0)]);
    request.topics[1].partitions = (0..10_000).collect();
    let code = kafka.transact(&request).await?;
    ensure!(code == K::InvalidRequest && states(kafka).await? == ["Empty"], "{code:?}");
    request.topics.remove(0);
    ensure!(kafka.transact(&request).await? == K::None);
    gets(kafka, producer.add_group(GROUP), K::InvalidRequest).await?;
    ok(kafka, producer.end(true)).await
}
