//! Transactions on the Kafka port. `security::access::kafka` covers their permissions.

mod bad_input;
mod failover;
mod late;
mod slow;
mod visibility;

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_testkit::{DevNode, KafkaConnection, TransactionRequest, TransactionalProducer, until};
use quipu_types::record::{BatchHeader, ValidatedBatch};
use tokio::sync::Mutex;

use crate::kafka::requests::{create, fetch, fetch_request, new_topic};

const TOPIC: &str = "fees";
const GROUP: &str = "sms";
const ID: &str = "billing-0";
/// No test lasts this long.
const TIMEOUT_MS: i32 = 3_600_000;
const WAIT: Duration = Duration::from_secs(60);
/// The isolation levels.
const UNCOMMITTED: i8 = 0;
const COMMITTED: i8 = 1;

/// A node with the empty topic [`TOPIC`], and a producer of [`ID`] with its connection.
async fn start() -> Result<(DevNode, KafkaConnection, TransactionalProducer)> {
    let node = DevNode::start(&[]).await?;
    let mut kafka = KafkaConnection::connect(node.kafka_address()).await?;
    create(&mut kafka, new_topic(TOPIC, &[])).await?;
    let producer = TransactionalProducer::init(&mut kafka, ID, TIMEOUT_MS).await?;
    Ok((node, kafka, producer))
}

/// Sends a request as a client does, and checks its result.
async fn gets(
    kafka: &mut KafkaConnection,
    request: impl TransactionRequest + Debug,
    expected: KafkaError,
) -> Result<()> {
    let code = kafka.transact(&request).await?;
    ensure!(code == expected, "{code:?} instead of {expected:?} for {request:?}");
    Ok(())
}

async fn ok(kafka: &mut KafkaConnection, request: impl TransactionRequest + Debug) -> Result<()> {
    gets(kafka, request, KafkaError::None).await
}

/// Writes a record to [`TOPIC`] in a transaction, which stays open.
async fn write(
    kafka: &mut KafkaConnection,
    producer: &mut TransactionalProducer,
    value: &str,
) -> Result<()> {
    ok(kafka, producer.add_partitions(&[(TOPIC, 0)])).await?;
    ok(kafka, producer.produce(TOPIC, 0, &[value])).await
}

/// Stages a position of [`GROUP`] in a transaction, which stays open.
async fn stage(
    kafka: &mut KafkaConnection,
    producer: &TransactionalProducer,
    offset: i64,
) -> Result<()> {
    ok(kafka, producer.add_group(GROUP)).await?;
    ok(kafka, producer.stage(GROUP, &[(TOPIC, 0, offset)])).await
}

/// The values in [`TOPIC`], with `|` for each marker.
async fn read(kafka: &mut KafkaConnection, isolation_level: i8) -> Result<String> {
    let fetched = fetch(kafka, FetchRequest { isolation_level, ..fetch_request(TOPIC, 0) }).await?;
    let mut text = Vec::new();
    let mut rest = bytes::Bytes::from(fetched.records.0.concat());
    ensure!(fetched.error_code == KafkaError::None, "{fetched:?}");
    while let Some(header) = BatchHeader::decode(&rest) {
        let length = BatchHeader::LENGTH_PREFIX_BYTES + usize::try_from(header.batch_length)?;
        let bytes = rest.split_to(length);
        if header.is_control() {
            text.push(b'|');
        } else {
            let batch = ValidatedBatch::parse(bytes)?;
            for record in batch.records_of(batch.section()) {
                text.extend(record?.1.value.unwrap_or_default());
            }
        }
    }
    Ok(String::from_utf8(text)?)
}

/// Waits until a committed reader gets `expected`. EndTxn does not wait for slow participants.
async fn shows(kafka: &mut KafkaConnection, expected: &str) -> Result<()> {
    let kafka = Mutex::new(kafka);
    until(&format!("the committed records {expected:?}"), WAIT, async || {
        let found = read(*kafka.lock().await, COMMITTED).await?;
        ensure!(found == expected, "they are {found:?}");
        Ok(())
    })
    .await
}

/// The code and the offset of [`GROUP`] in [`TOPIC`], which is requested by name or among all.
async fn position(
    kafka: &mut KafkaConnection,
    is_named: bool,
    require_stable: bool,
) -> Result<(KafkaError, i64)> {
    let topic = OffsetFetchRequestTopic { name: TOPIC.into(), partition_indexes: vec![0] };
    let (group_id, topics) = (GROUP.into(), is_named.then(|| vec![topic]));
    let request = OffsetFetchRequest { group_id, topics, require_stable, ..Default::default() };
    let fetched = kafka.call(7, request).await?;
    let partition = fetched.topics.first().and_then(|topic| topic.partitions.first());
    Ok(partition.map_or((fetched.error_code, -1), |it| (it.error_code, it.committed_offset)))
}

/// The position of [`GROUP`], as soon as no transaction has staged one.
async fn stable_position(kafka: &mut KafkaConnection) -> Result<i64> {
    let kafka = Mutex::new(kafka);
    until("a stable position", WAIT, async || {
        let (code, offset) = position(*kafka.lock().await, true, true).await?;
        ensure!(code == KafkaError::None, "{code:?}");
        Ok(offset)
    })
    .await
}
