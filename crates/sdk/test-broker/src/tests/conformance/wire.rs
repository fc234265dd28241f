//! Requests that the client sends only after a failure, or never.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, stream};
use quipu_client::transport::Channel;
use quipu_proto::v1;
use quipu_proto::v1::groups_client::GroupsClient;
use quipu_proto::v1::log_client::LogClient;
use quipu_testkit::until;
use quipu_types::record::{BatchBuilder, Record};
use quipu_types::{ProducerEpoch, ProducerId, Sequence, TimestampMs, TopicId};

use super::{Fixture, WAIT, process, values};

/// Sends a request to each node in turn, until `send` accepts a response.
async fn on_any_node<T>(it: &Fixture, send: impl AsyncFn(Channel) -> Result<T>) -> Result<T> {
    let (bootstrap, transport) = it.builder.prepare().await?;
    let (send, transport) = (&send, &transport);
    let mut addresses = bootstrap.addresses().iter().cycle();
    until("a response from the leader", WAIT, || {
        let address = addresses.next().expect("there is an address");
        async move { send(transport.connect(address).await?).await }
    })
    .await
}

/// Creates the topic, and returns its id.
async fn create(it: &Fixture) -> Result<Bytes> {
    let topic = it.new_topic().set("max-batch-bytes", "1KiB").set("cleanup-policy", "compact");
    let id: TopicId = it.client.admin().create_topic(topic).await?.topic_id.parse()?;
    Ok(Bytes::copy_from_slice(&id.to_bytes()))
}

/// A batch of one record, whose key is its value. The id, epoch and sequence are the producer's.
fn batch(value: Option<&str>, (id, epoch, sequence): (i64, i16, i32)) -> Bytes {
    let value = value.map(|value| Bytes::copy_from_slice(value.as_bytes()));
    let mut builder = BatchBuilder::new(TimestampMs::new(0));
    builder.push(&Record { key: value.clone(), value, ..Record::default() }).unwrap();
    let mut batch = builder.finish_plain();
    let (id, epoch) = (ProducerId::new(id), ProducerEpoch::new(epoch));
    batch.set_producer(id, epoch, Sequence::new(sequence)).unwrap();
    batch.bytes().clone()
}

/// Returns the offset, followed by " again" for a duplicate, or the name of the error.
async fn produce(it: &Fixture, topic_id: &Bytes, records: Bytes) -> Result<String> {
    let batches = vec![v1::ProduceBatch { topic_id: topic_id.clone(), partition: 0, records }];
    let request = v1::ProduceRequest { batches, ..Default::default() };
    on_any_node(it, async |channel| {
        let requests = stream::iter([request.clone()]).chain(stream::pending());
        let mut responses = LogClient::new(channel).produce(requests).await?.into_inner();
        let mut response = responses.message().await?.context("the stream ended")?;
        let result = response.results.pop().unwrap_or_default();
        let Some(error) = response.error.or(result.error) else {
            let again = if result.is_duplicate { " again" } else { "" };
            return Ok(format!("{}{again}", result.base_offset.context("no offset")?));
        };
        ensure!(error.retry.unwrap_or_default() == v1::Retry::default(), "{}", error.message);
        Ok(error.name)
    })
    .await
}

pub(super) async fn a_repeated_batch_is_stored_once(it: &Fixture) -> Result<()> {
    let id = create(it).await?;
    for (value, producer, expected) in [
        ("a", (7, 0, 0), "0"),
        ("b", (7, 0, 1), "1"),
        ("a", (7, 0, 0), "0 again"),
        ("x", (7, 0, 0), "OUT_OF_ORDER_SEQUENCE"),
        ("c", (8, 0, 0), "2"),
        ("d", (-1, -1, -1), "3"),
        ("d", (-1, -1, -1), "4"),
    ] {
        assert_eq!(produce(it, &id, batch(Some(value), producer)).await?, expected);
    }
    assert_eq!(values(it.replay()).await?.concat(), "abcdd");
    for sequence in 2..=32 {
        produce(it, &id, batch(Some("e"), (7, 0, sequence))).await?;
    }
    assert_eq!(produce(it, &id, batch(Some("b"), (7, 0, 1))).await?, "1 again");
    assert_eq!(produce(it, &id, batch(Some("a"), (7, 0, 0))).await?, "DUPLICATE_SEQUENCE");
    Ok(())
}

pub(super) async fn gaps_and_old_epochs_of_a_producer_are_rejected(it: &Fixture) -> Result<()> {
    let id = create(it).await?;
    for (producer, expected) in [
        ((7, 0, 1), "UNKNOWN_PRODUCER"),
        ((7, 0, 0), "0"),
        ((7, 0, 2), "OUT_OF_ORDER_SEQUENCE"),
        ((7, 1, 1), "OUT_OF_ORDER_SEQUENCE"),
        ((7, 1, 0), "1"),
        ((7, 0, 1), "PRODUCER_FENCED"),
        ((7, 1, 1), "2"),
    ] {
        assert_eq!(produce(it, &id, batch(Some("a"), producer)).await?, expected, "{producer:?}");
    }
    Ok(())
}

pub(super) async fn invalid_batches_are_rejected_with_their_codes(it: &Fixture) -> Result<()> {
    let id = create(it).await?;
    let valid = batch(Some("a"), (7, 0, 0));
    let mut flipped = valid.to_vec();
    *flipped.last_mut().unwrap() ^= 1;
    for (topic_id, records, expected) in [
        (&id, flipped.into(), "CORRUPT_BATCH"),
        (&id, valid.slice(..20), "CORRUPT_BATCH"),
        (&id, batch(Some(&"x".repeat(1_000)), (7, 0, 0)), "RECORD_TOO_LARGE"),
        (&id, batch(None, (7, 0, 0)), "KEY_REQUIRED"),
        (&id.slice(1..), valid.clone(), "MALFORMED"),
        (&Bytes::from_static(&[9; 16]), valid.clone(), "UNKNOWN_TOPIC_ID"),
        (&id, valid, "0"),
    ] {
        assert_eq!(produce(it, topic_id, records).await?, expected);
    }
    Ok(())
}

pub(super) async fn a_silent_member_loses_its_partitions(it: &Fixture) -> Result<()> {
    it.create(2).await?;
    it.publish(0, &["a"]).await?;
    it.publish(1, &["a"]).await?;
    let subscription = v1::Subscription {
        topics: vec![it.topic.clone()],
        session_timeout_ms: 6_000,
        ..Default::default()
    };
    let request = v1::JoinRequest {
        group: it.group.clone(),
        member_id: "silent".to_owned(),
        subscription: Some(subscription),
        ..Default::default()
    };
    let _stream = on_any_node(it, async |channel| {
        let requests = stream::iter([request.clone()]).chain(stream::pending());
        let mut responses = GroupsClient::new(channel).join(requests).await?.into_inner();
        let response = responses.message().await?.context("the stream ended")?;
        ensure!(response.error.is_none(), "{response:?}");
        Ok(responses)
    })
    .await?;
    let mut consumer = it.subscribe().join().await?;
    assert_eq!([process(&mut consumer).await?, process(&mut consumer).await?], ["a", "a"]);
    let members = it.client.admin().describe_group(&it.group).await?.members;
    assert_eq!(Vec::from_iter(members.iter().map(|it| &it.member_id)), [consumer.member_id()]);
    Ok(())
}
