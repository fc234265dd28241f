//! Frames, headers and bodies that are invalid, incomplete or never read.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use quipu_kafka_wire::api::*;
use quipu_kafka_wire::{ApiKey, ApiRequest, KafkaError};
use quipu_types::limits;

use super::{Bench, TOPIC};
use crate::api::bad_input::batch::Batch;
use crate::kafka::requests::*;

const MEMORY: &str = "quipu_listener_request_memory_bytes";
const NULL_CLIENT_ID: &[u8] = &[0xFF, 0xFF];

/// A frame with correlation id 7. `rest` starts with the client id.
fn frame(key: i16, version: i16, rest: &[&[u8]]) -> Vec<u8> {
    let start = [key.to_be_bytes(), version.to_be_bytes(), [0, 0], [0, 7]].concat();
    let body = [start, rest.concat()].concat();
    [&i32::try_from(body.len()).expect("it is small").to_be_bytes(), &body[..]].concat()
}

/// The first six bytes of a frame.
fn announced(length: i32, api: ApiKey) -> Vec<u8> {
    [&length.to_be_bytes()[..], &api.key().to_be_bytes()].concat()
}

/// Each case has a name, its bytes, and the reason for which the node closes the connection.
fn invalid_frames() -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let metadata = |version, body: &[u8]| frame(3, version, &[NULL_CLIENT_ID, body]);
    let mut produce = produce_request(TOPIC, None);
    let partitions = &mut produce.topic_data[0].partition_data;
    partitions.resize(limits::REQUEST_PARTITIONS_MAX + 1, PartitionProduceData::default());
    // Each of 1,000 topics claims 1,000 partitions, which alone would fit into the frame.
    let nested = [&[0, 0, 3, 232][..], &[0, 0, 0, 0, 3, 232].repeat(1_000)].concat();
    // 16,383 topics of two bytes each, which need far more memory than that when decoded.
    let tiny = [&[0, 0x80, 0x80, 1][..], &[1, 0].repeat(16_383), &[0, 0, 0, 0]].concat();
    vec![
        ("length 0", vec![0, 0, 0, 0], "malformed"),
        ("length -1", vec![0xFF; 4], "malformed"),
        ("length 7", vec![0, 0, 0, 7], "malformed"),
        ("length 2 GiB", i32::MAX.to_be_bytes().into(), "too-large"),
        ("Produce above its limit", announced((17 << 20) + 1, ApiKey::Produce), "too-large"),
        ("SyncGroup above its limit", announced((8 << 20) + 1, ApiKey::SyncGroup), "too-large"),
        ("Metadata above its limit", announced((4 << 20) + 1, ApiKey::Metadata), "too-large"),
        ("HTTP", b"GET / HTTP/1.1\r\n\r\n".into(), "http"),
        ("gRPC", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".into(), "http"),
        ("TLS", vec![0x16, 3, 1, 2, 0, 1, 0, 1, 0xFC], "tls"),
        ("unknown API", frame(999, 0, &[NULL_CLIENT_ID]), "unsupported"),
        ("version too new", metadata(13, &[]), "unsupported"),
        ("version too old", frame(1, 3, &[NULL_CLIENT_ID]), "unsupported"),
        ("version -1", metadata(-1, &[]), "unsupported"),
        ("client id of length -2", frame(18, 0, &[&[0xFF, 0xFE]]), "malformed"),
        ("client id not UTF-8", frame(18, 0, &[&[0, 1, 0xFF]]), "malformed"),
        ("2^32 - 1 tags", metadata(9, &[0xFF, 0xFF, 0xFF, 0xFF, 0x0F]), "malformed"),
        ("varint of 6 bytes", metadata(9, &[0x80, 0x80, 0x80, 0x80, 0x80, 0]), "malformed"),
        ("body ends early", metadata(1, &[0, 0]), "malformed"),
        ("array longer than the frame", metadata(1, &[0, 0, 0, 9, 0, 0]), "malformed"),
        ("array of length -2", metadata(1, &[0xFF, 0xFF, 0xFF, 0xFE]), "malformed"),
        ("array of length 2^31 - 1", metadata(1, &[0x7F, 0xFF, 0xFF, 0xFF]), "malformed"),
        ("null array in version 0", metadata(0, &[0xFF; 4]), "malformed"),
        ("nested lengths", frame(35, 1, &[NULL_CLIENT_ID, &nested]), "malformed"),
        ("tiny elements", metadata(9, &tiny), "too-large"),
        ("too many batches", produce.encode(11, 0, None).into_bytes().into(), "too-large"),
    ]
}

#[tokio::test]
async fn an_invalid_frame_closes_its_connection_and_is_counted_and_logged() -> Result<()> {
    let bench = Bench::start().await?;
    let mut counts = BTreeMap::new();
    for (name, bytes, reason) in invalid_frames() {
        let mut kafka = bench.connect().await?;
        kafka.write(&bytes).await?;
        kafka.closed().await.context(name)?;
        let count = counts.entry(reason).or_insert(0);
        *count += 1;
        bench.has_closed(reason, *count).await.context(name)?;
    }
    let log = bench.node.log();
    ensure!(log.contains("sent HTTP") && log.contains("TLS handshake"), "{log}");
    bench.finish().await
}

#[tokio::test]
async fn what_a_newer_client_may_add_does_not_close_the_connection() -> Result<()> {
    let bench = Bench::start().await?;
    let mut kafka = bench.connect().await?;
    kafka.write(&frame(18, 99, &[NULL_CLIENT_ID, b"unknown layout"])).await?;
    let response = kafka.receive::<ApiVersionsRequest>(0, 7).await?;
    ensure!(response.error_code == KafkaError::UnsupportedVersion, "{response:?}");
    ensure!(response.api_keys == [ApiVersion::from(ApiKey::ApiVersions)], "{response:?}");

    let (unknown_tag, body): (&[u8], &[u8]) = (&[1, 42, 2, 0xAB, 0xCD], &[2, b'a', 2, b'1']);
    kafka.write(&frame(18, 3, &[NULL_CLIENT_ID, unknown_tag, body, unknown_tag, b"rest"])).await?;
    let response = kafka.receive::<ApiVersionsRequest>(3, 7).await?;
    ensure!(response.api_keys.len() == ApiKey::ALL.len(), "{response:?}");
    bench.shows("quipu_kafka_requests_with_trailing_bytes_total", &[], 1).await?;
    bench.finish().await
}

#[tokio::test]
async fn unfinished_frames_append_nothing_and_leave_memory_for_other_clients() -> Result<()> {
    let mut bench = Bench::start().await?;
    let request = produce_request(TOPIC, Some(Batch::of(3).done()));
    let whole = request.encode(11, 0, None).into_bytes();
    let mut kafka = bench.connect().await?;
    kafka.write(&whole[..whole.len() - 1]).await?;
    kafka.finish().await?;
    kafka.closed().await?;
    bench.has_closed("incomplete", 1).await?;
    ensure!(list_offset(&mut bench.bystander, TOPIC, -1).await?.offset == 0);

    // Together these frames are larger than the node's request memory.
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let mut kafka = bench.connect().await?;
        kafka.write(&[announced(16 << 20, ApiKey::Produce), vec![0; 70_000]].concat()).await?;
        stalled.push(kafka);
    }
    bench.shows(MEMORY, &[], 64 << 20).await?;
    append(&mut bench.bystander, TOPIC, Batch::of(1).done()).await?;
    let record = quipu_client::NewRecord::new(TOPIC, vec![7; 500_000]);
    bench.node.client().await?.publish(record).await?;
    drop(stalled);
    bench.has_closed("incomplete", 21).await?;
    bench.finish().await
}

#[tokio::test]
#[ignore = "long: waits for two timeouts of 30 s"]
async fn a_client_that_stops_sending_or_reading_is_closed() -> Result<()> {
    let mut bench = Bench::start().await?;
    for _ in 0..16 {
        append(&mut bench.bystander, TOPIC, Batch::of_size(1 << 20)?.done()).await?;
    }
    let mut not_reading = bench.connect().await?;
    let mut request = fetch_request(TOPIC, 0);
    request.topics[0].partitions[0].partition_max_bytes = i32::MAX;
    // More than the socket buffers hold.
    for _ in 0..10 {
        not_reading.send(12, &request).await?;
    }
    let mut not_sending = bench.connect().await?;
    not_sending.write(&[announced(1 << 20, ApiKey::Produce), vec![0; 70_000]].concat()).await?;
    not_sending.closed().await?;
    bench.has_closed("timeout", 1).await?;
    let labels = ["listener=\"kafka\"", "reason=\"not-taken\""];
    bench.shows("quipu_connections_refused_total", &labels, 1).await?;
    bench.shows("quipu_fetch_memory_bytes", &[], 0).await?;
    bench.finish().await
}
