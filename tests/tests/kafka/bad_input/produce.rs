//! Produce requests with invalid fields or batches.

use anyhow::{Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_runtime::Clock;
use quipu_types::record::{BatchBuilder, Codec, Record};
use quipu_types::{TimestampMs, limits};

use super::{Bench, TOPIC};
use crate::api::bad_input::batch::{Batch, TIME, at};
use crate::kafka::requests::*;

/// A name, the records of a request, and Kafka's error code for them.
type Case = (&'static str, Option<Vec<u8>>, i16);

fn invalid_batches() -> Result<Vec<Case>> {
    let valid = || Batch::of(3);
    let with_attributes = |batch: Batch, bits: i16| batch.number(at::ATTRIBUTES, bits).sealed();
    let length = i32::try_from(valid().len())? - 12;
    let ahead = Clock::system().wall_ms() + 2 * 3_600_000;
    let zeros = vec![0; limits::DECOMPRESSED_BYTES_MAX + 1];
    let bomb = Batch::with_section(1, &quipu_compression::compress(Codec::Zstd, &zeros)?);
    let batches = [
        ("magic 1", valid().number(at::MAGIC, 1_u8), 87),
        ("wrong checksum", valid().flip(at::CRC, 1), 2),
        ("length one too high", valid().number(at::LENGTH, length + 1), 87),
        ("length one too low", valid().number(at::LENGTH, length - 1), 87),
        ("count 0", Batch::with_section(0, &[]), 87),
        ("count is not delta + 1", valid().number(at::LAST_OFFSET_DELTA, 5).sealed(), 87),
        ("transactional without an id", with_attributes(valid(), 0x10), 87),
        ("control", with_attributes(valid(), 0x20), 87),
        ("gaps", with_attributes(valid(), 0x80), 87),
        ("id without sequence", valid().producer((5, 0), -1), 87),
        ("unknown id with a later sequence", valid().producer((5, 0), 9), 59),
        ("two hours ahead", valid().number(at::MAX_TIMESTAMP, ahead).sealed(), 32),
        ("codec 7", with_attributes(valid(), 7), 76),
        ("decompression bomb", with_attributes(bomb, Codec::Zstd.bits()), 10),
        ("noise as gzip", with_attributes(valid(), Codec::Gzip.bits()), 87),
        ("above the topic's limit", Batch::of_size(limits::BATCH_BYTES_MAX_DEFAULT + 1)?, 10),
    ];
    let mut cases = vec![
        ("null", None, 87),
        ("empty", Some(Vec::new()), 87),
        ("two batches", Some(valid().done().repeat(2)), 87),
    ];
    cases.extend(batches.map(|(name, batch, code)| (name, Some(batch.done()), code)));
    Ok(cases)
}

#[tokio::test]
async fn an_invalid_batch_gets_kafkas_code_and_a_message_and_is_not_stored() -> Result<()> {
    let bench = Bench::start().await?;
    let mut kafka = bench.connect().await?;
    for (name, records, code) in invalid_batches()? {
        let result = produce(&mut kafka, produce_request(TOPIC, records)).await?;
        ensure!((result.error_code.code(), result.base_offset) == (code, -1), "{name}: {result:?}");
        ensure!(result.error_message.is_some_and(|message| !message.is_empty()), "{name}");
    }
    let valid = || produce_request(TOPIC, Some(Batch::of(1).done()));
    let result = produce(&mut kafka, ProduceRequest { acks: 2, ..valid() }).await?;
    ensure!(result.error_code == KafkaError::InvalidRequiredAcks, "{result:?}");
    let result = &kafka.call(2, valid()).await?.responses[0].partition_responses[0];
    ensure!(result.error_code == KafkaError::UnsupportedVersion, "{result:?}");
    ensure!(list_offset(&mut kafka, TOPIC, -1).await?.offset == 0);

    create(&mut kafka, new_topic("state", &[("cleanup.policy", "compact")])).await?;
    let mut builder = BatchBuilder::new(TimestampMs::new(0));
    builder.push(&Record { key: Some("key".into()), ..Record::default() })?;
    builder.push(&Record::default())?;
    let batch = builder.finish_plain().bytes().to_vec();
    let result = produce(&mut kafka, produce_request("state", Some(batch))).await?;
    let indexes = result.record_errors.iter().map(|error| error.batch_index);
    ensure!(result.error_code == KafkaError::InvalidRecord && indexes.eq([1]), "{result:?}");
    bench.finish().await
}

#[tokio::test]
async fn each_batch_of_a_request_has_its_own_result() -> Result<()> {
    let bench = Bench::start().await?;
    let mut kafka = bench.connect().await?;
    let mut request = produce_request("missing", Some(Batch::of(1).done()));
    let batches = [
        (0, Batch::of(2)),
        (0, Batch::of(1).flip(at::CRC, 1)),
        (-1, Batch::of(1)),
        (0, Batch::of(1)),
    ];
    let data = |(index, batch): (i32, Batch)| PartitionProduceData {
        index,
        records: Some(batch.done().into()),
    };
    request
        .topic_data
        .push(TopicProduceData { name: TOPIC.into(), partition_data: batches.map(data).into() });
    let response = kafka.call(11, request).await?;
    let results = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    let results = results.map(|it| (it.index, it.error_code.code(), it.base_offset));
    ensure!(
        results.eq([(0, 3, -1), (0, 0, 0), (0, 2, -1), (-1, 3, -1), (0, 0, 2)]),
        "{response:?}"
    );
    bench.finish().await
}

#[tokio::test]
async fn careless_headers_are_repaired_and_a_retry_is_stored_once() -> Result<()> {
    let bench = Bench::start().await?;
    let mut kafka = bench.connect().await?;
    let without_id = Batch::of(3).producer((-1, 0), 0);
    let without_max = Batch::of(3).number(at::MAX_TIMESTAMP, -1_i64).sealed();
    append(&mut kafka, TOPIC, without_id.done()).await?;
    append(&mut kafka, TOPIC, without_max.done()).await?;
    let stored = batches(&fetch(&mut kafka, fetch_request(TOPIC, 0)).await?)?;
    let headers =
        stored.iter().map(|it| (it.header().base_sequence.get(), it.header().max_timestamp.get()));
    ensure!(headers.eq([(-1, TIME + 2); 2]), "{stored:?}");
    bench.shows("quipu_kafka_batches_repaired_total", &[], 2).await?;

    let id = kafka.call(5, InitProducerIdRequest::default()).await?;
    let at_sequence =
        |sequence| Batch::of(3).producer((id.producer_id, id.producer_epoch), sequence).done();
    for (sequence, offset) in [(0, 6), (3, 9), (0, 6)] {
        ensure!(append(&mut kafka, TOPIC, at_sequence(sequence)).await? == offset, "{sequence}");
    }
    for code in [KafkaError::NotLeaderOrFollower, KafkaError::OutOfOrderSequenceNumber] {
        let gap = produce(&mut kafka, produce_request(TOPIC, Some(at_sequence(7)))).await?;
        ensure!(gap.error_code == code, "{gap:?}");
    }
    let other_records = Batch::with_values(&["a", "b", "c"]);
    let later =
        (6..=37).map(|sequence| Batch::of(1).producer((id.producer_id, 0), sequence).done());
    let taken = other_records.producer((id.producer_id, id.producer_epoch), 0).done();
    let first = produce(&mut kafka, produce_request(TOPIC, Some(taken.clone()))).await?;
    for batch in later {
        append(&mut kafka, TOPIC, batch).await?;
    }
    // The stored batch is no longer remembered, so its records cannot be compared.
    let second = produce(&mut kafka, produce_request(TOPIC, Some(taken))).await?;
    for refused in [first, second] {
        ensure!(refused.error_code == KafkaError::OutOfOrderSequenceNumber, "{refused:?}");
    }
    bench.finish().await
}

#[tokio::test]
async fn acks_0_has_no_response_and_an_error_closes_after_the_earlier_responses() -> Result<()> {
    let mut bench = Bench::start().await?;
    let mut kafka = bench.connect().await?;
    let request =
        |acks, batch: Batch| ProduceRequest { acks, ..produce_request(TOPIC, Some(batch.done())) };
    kafka.send(11, &request(0, Batch::of(2))).await?;
    let id = kafka.send(11, &request(-1, Batch::of(1))).await?;
    kafka.send(11, &request(0, Batch::of(1).flip(at::CRC, 1))).await?;
    let response = kafka.receive::<ProduceRequest>(11, id).await?;
    ensure!(response.responses[0].partition_responses[0].base_offset == 2, "{response:?}");
    kafka.closed().await?;
    bench.has_closed("produce-failed", 1).await?;

    // A producer may disconnect immediately after its last request.
    let mut kafka = bench.connect().await?;
    for _ in 0..50 {
        kafka.send(11, &request(0, Batch::of(1))).await?;
    }
    kafka.finish().await?;
    kafka.closed().await?;
    ensure!(append(&mut bench.bystander, TOPIC, Batch::of(1).done()).await? == 53);
    bench.finish().await
}
