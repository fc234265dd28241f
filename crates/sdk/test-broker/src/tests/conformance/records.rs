//! Publishing and reading without a group.

use anyhow::{Context, Result};
use quipu_client::framework::wall;
use quipu_client::{
    Acks, Codec, End, Error, ErrorCode, NewRecord, OffsetAt, OutOfRange, Start, TimestampMs,
    partition_for_key,
};

use super::{Fixture, assert_fails, read, value, values};

pub(super) async fn records_are_read_as_published_in_every_codec(it: &Fixture) -> Result<()> {
    it.create(1).await?;
    let mut sent = Vec::new();
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let producer = it.client.producer().compression(codec).build()?;
        for record in [
            it.record(&"fee ".repeat(500)).key("T-1").header("a", "1").header("a", "2"),
            it.record(""),
            NewRecord::tombstone(it.topic.as_str(), "T-1"),
        ] {
            let record = record.timestamp(TimestampMs::new(1_000));
            let receipt = producer.publish(record.clone()).await?;
            assert_eq!(receipt.offset, Some(sent.len() as u64));
            sent.push((record.key, record.value, record.headers, TimestampMs::new(1_000)));
        }
    }
    let read = read(it.replay()).await?.into_iter();
    assert_eq!(Vec::from_iter(read.map(|r| (r.key, r.value, r.headers, r.timestamp))), sent);
    Ok(())
}

pub(super) async fn the_records_of_a_key_stay_in_order_in_one_partition(
    it: &Fixture,
) -> Result<()> {
    it.create(3).await?;
    let producer = it.client.producer().batch_bytes(256).build()?;
    let mut expected = vec![Vec::new(); 3];
    for number in 0..600 {
        let key = format!("key-{}", number % 20);
        expected[partition_for_key(key.as_bytes(), 3) as usize].push(number.to_string());
        drop(producer.enqueue(it.record(&number.to_string()).key(key)).await?);
    }
    producer.flush().await?;
    let mut found = vec![Vec::new(); 3];
    for record in read(it.replay().fetch_bytes(1_024)).await? {
        let partition = &mut found[record.partition as usize];
        assert_eq!(record.offset, partition.len() as u64);
        partition.push(value(&record));
    }
    assert_eq!(found, expected);
    Ok(())
}

pub(super) async fn a_waiting_reader_receives_a_new_record(it: &Fixture) -> Result<()> {
    it.create(2).await?;
    it.publish(1, &["old"]).await?;
    let mut reader = it.client.reader(&it.topic).from(Start::Latest).open().await?;
    let (record, published) = tokio::join!(reader.next(), it.publish(1, &["new"]));
    published?;
    assert_eq!(value(&record.context("the reader ended")??), "new");
    Ok(())
}

pub(super) async fn a_batch_above_the_fetch_size_is_read(it: &Fixture) -> Result<()> {
    it.client
        .admin()
        .create_topic(it.new_topic().partitions(2).set("max-batch-bytes", "8MiB"))
        .await?;
    let producer = it.client.producer().compression(Codec::None).build()?;
    let large = it.record(&"x".repeat(5 << 20));
    for partition in 0..2 {
        producer.publish(large.clone().partition(partition)).await?;
    }
    let records = read(it.replay().fetch_bytes(1_024)).await?;
    assert_eq!(records.iter().filter(|record| record.value == large.value).count(), 2);
    Ok(())
}

/// Publishes the records `a` to `e`, with the timestamps 10 to 50, without waiting between them so
/// that they share a batch.
async fn publish_five(it: &Fixture) -> Result<()> {
    it.create(1).await?;
    let producer = it.client.producer().build()?;
    for (ms, value) in [(10, "a"), (20, "b"), (30, "c"), (40, "d"), (50, "e")] {
        drop(producer.enqueue(it.record(value).timestamp(TimestampMs::new(ms))).await?);
    }
    Ok(producer.flush().await?)
}

pub(super) async fn a_replay_starts_and_ends_at_offsets_and_times(it: &Fixture) -> Result<()> {
    publish_five(it).await?;
    let at = TimestampMs::new;
    for (start, end, expected) in [
        (Start::Offset(1), End::Offset(3), "bc"),
        (Start::Last(2), End::Latest, "de"),
        (Start::Timestamp(at(30)), End::Latest, "cde"),
        (Start::Timestamp(at(11)), End::Timestamp(at(35)), "bc"),
        (Start::Timestamp(at(51)), End::Latest, ""),
    ] {
        let found = values(it.replay().from(start).until(end)).await?.concat();
        assert_eq!(found, expected, "{start:?} to {end:?}");
    }
    let found = it.client.admin().list_offsets(&it.topic, &[], OffsetAt::Timestamp(at(25))).await?;
    assert_eq!(found[&0].map(|found| (found.offset, found.timestamp)), Some((2, Some(at(30)))));
    Ok(())
}

pub(super) async fn deleted_records_cannot_be_read(it: &Fixture) -> Result<()> {
    publish_five(it).await?;
    let admin = it.client.admin();
    assert_eq!(admin.delete_records(&it.topic, 0, Some(2)).await?, 2);
    assert_eq!(admin.delete_records(&it.topic, 0, Some(1)).await?, 2);
    assert_fails(admin.delete_records(&it.topic, 0, Some(6)).await, ErrorCode::OffsetOutOfRange);
    assert_fails(admin.delete_records(&it.topic, 1, None).await, ErrorCode::UnknownPartition);
    assert_eq!(values(it.replay()).await?.concat(), "cde");
    let by_time = it.replay().from(Start::Timestamp(TimestampMs::new(0)));
    assert_eq!(values(by_time).await?.concat(), "cde");
    let below = values(it.replay().from(Start::Offset(1))).await;
    let Err(Error::OffsetOutOfRange(error)) = below else { panic!("{below:?}") };
    assert_eq!((error.offset, error.log_start, error.high_watermark), (1, 2, 5));
    let skipping = it.replay().from(Start::Offset(1)).on_out_of_range(OutOfRange::Earliest);
    assert_eq!(values(skipping).await?.concat(), "cde");
    assert_eq!(admin.delete_records(&it.topic, 0, None).await?, 5);
    assert_eq!(it.client.publish(it.record("f")).await?.offset, Some(5));
    Ok(())
}

pub(super) async fn the_settings_of_a_topic_limit_its_records(it: &Fixture) -> Result<()> {
    let topic = it.new_topic().set("max-batch-bytes", "1KiB").set("cleanup-policy", "compact");
    it.client.admin().create_topic(topic.set("min-acks", "quorum")).await?;
    // This client learns the settings from the metadata, not from the creation of the topic.
    let client = it.builder.clone().connect().await?;
    let large = client.publish(it.record(&"x".repeat(2_000)).key("k")).await;
    assert!(matches!(&large, Err(Error::TooLarge(error)) if error.limit == 1_024), "{large:?}");
    assert_fails(client.publish(it.record("no key")).await, ErrorCode::KeyRequired);
    let later = TimestampMs::new(wall().get() + 2 * 3_600_000);
    let early = client.publish(it.record("early").key("k").timestamp(later)).await;
    assert_fails(early, ErrorCode::InvalidTimestamp);
    let weak = client.producer().acks(Acks::Leader).build()?;
    assert_fails(weak.publish(it.record("weak").key("k")).await, ErrorCode::InvalidAcks);
    client.publish(it.record("valid").key("k")).await?;
    assert_eq!(values(it.replay()).await?, ["valid"]);
    Ok(())
}

pub(super) async fn the_leader_sets_the_timestamps_of_a_log_append_topic(
    it: &Fixture,
) -> Result<()> {
    it.client.admin().create_topic(it.new_topic().set("timestamp-type", "log-append")).await?;
    let receipt = it.client.publish(it.record("a").timestamp(TimestampMs::new(7))).await?;
    assert!(receipt.timestamp.get().abs_diff(wall().get()) < 3_600_000, "{receipt:?}");
    assert_eq!(read(it.replay()).await?[0].timestamp, receipt.timestamp);
    Ok(())
}
