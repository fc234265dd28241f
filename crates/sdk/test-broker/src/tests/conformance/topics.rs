//! The administration of topics.

use anyhow::{Result, ensure};
use quipu_client::{ErrorCode, NewTopic, OffsetAt};
use quipu_testkit::until;

use super::{Fixture, WAIT, assert_fails, values};

pub(super) async fn a_topic_is_described_with_its_partitions_and_settings(
    it: &Fixture,
) -> Result<()> {
    let admin = it.client.admin();
    admin.create_topic(it.new_topic().partitions(2).set("max-batch-bytes", "2048")).await?;
    it.publish(1, &["a", "b"]).await?;
    let topic = until("the new end of the partition", WAIT, || async {
        let topic = admin.describe_topic(&it.topic).await?;
        let bounds =
            Vec::from_iter(topic.partitions.iter().map(|p| (p.log_start, p.high_watermark)));
        ensure!(bounds == [(Some(0), Some(0)), (Some(0), Some(2))], "{bounds:?}");
        ensure!(admin.list_topics().await?.iter().any(|listed| listed.name == it.topic));
        Ok(topic)
    })
    .await?;
    let settings = topic.config.iter().map(|entry| {
        format!("{}={}{}", entry.key, entry.value, if entry.is_default { "" } else { " (set)" })
    });
    assert_eq!(
        Vec::from_iter(settings).join(", "),
        "min-insync=2, min-acks=none, max-batch-bytes=2KiB (set), timestamp-type=create, \
         retention-time=unlimited, retention-bytes=unlimited, segment-bytes=128MiB, \
         segment-time=7d, cleanup-policy=delete, tombstone-retention=1d, compaction-lag-min=0ms, \
         compaction-lag-max=7d, schema-validation=off, schema-subject=, event-types=, \
         timestamp-ahead-max=1h, streams=off, compression=producer, retention-waits=7d, \
         delay-max=auto, archive=off, local-retention-time=1d, local-retention-bytes=unlimited"
    );
    Ok(())
}

pub(super) async fn invalid_topics_are_rejected_with_their_codes(it: &Fixture) -> Result<()> {
    let admin = it.client.admin();
    for (topic, code) in [
        (NewTopic::new("a/b"), ErrorCode::InvalidTopicName),
        (NewTopic::new("__quipu_fees"), ErrorCode::TopicProtected),
        (NewTopic::new("a".repeat(250)), ErrorCode::InvalidTopicName),
        (it.new_topic().partitions(10_001), ErrorCode::InvalidPartitions),
        (it.new_topic().replication(8), ErrorCode::InvalidReplication),
        (it.new_topic().set("colour", "red"), ErrorCode::InvalidConfig),
        (it.new_topic().set("max-batch-bytes", "9MiB"), ErrorCode::InvalidConfig),
        (it.new_topic().set("cleanup-policy", "never"), ErrorCode::InvalidConfig),
    ] {
        assert_fails(admin.create_topic(topic).await, code);
    }
    assert_fails(admin.describe_topic(&it.topic).await, ErrorCode::UnknownTopic);
    assert_fails(admin.describe_topic("a/b").await, ErrorCode::InvalidTopicName);
    assert_fails(admin.delete_topic(&it.topic).await, ErrorCode::UnknownTopic);
    assert_fails(it.client.publish(it.record("a")).await, ErrorCode::UnknownTopic);
    assert_fails(it.replay().open().await, ErrorCode::UnknownTopic);
    assert_fails(it.subscribe().join().await, ErrorCode::UnknownTopic);
    it.create(1).await?;
    assert_fails(admin.create_topic(it.new_topic()).await, ErrorCode::TopicExists);
    Ok(())
}

pub(super) async fn a_validated_topic_is_not_created(it: &Fixture) -> Result<()> {
    let admin = it.client.admin();
    admin.create_topic(it.new_topic().validate_only()).await?;
    assert_fails(admin.describe_topic(&it.topic).await, ErrorCode::UnknownTopic);
    Ok(())
}

pub(super) async fn a_topic_grows_but_does_not_shrink(it: &Fixture) -> Result<()> {
    let admin = it.client.admin();
    it.create(2).await?;
    assert!(admin.preview_add_partitions(&it.topic, 5).await?.is_changed);
    let grown = admin.add_partitions(&it.topic, 3).await?;
    assert_eq!((grown.before, grown.topic.partitions.len(), grown.is_changed), (2, 3, true));
    assert_fails(admin.add_partitions(&it.topic, 1).await, ErrorCode::InvalidPartitions);
    it.publish(2, &["a"]).await?;
    let beyond = admin.list_offsets(&it.topic, &[3], OffsetAt::Latest).await;
    assert_fails(beyond, ErrorCode::UnknownPartition);
    Ok(())
}

pub(super) async fn a_recreated_topic_is_empty(it: &Fixture) -> Result<()> {
    let admin = it.client.admin();
    let first = admin.create_topic(it.new_topic()).await?;
    it.publish(0, &["old"]).await?;
    admin.commit_offsets(&it.group, [(&it.topic, 0, 1)]).await?;
    admin.delete_topic(&it.topic).await?;
    let second = admin.create_topic(it.new_topic()).await?;
    assert_ne!(first.topic_id, second.topic_id);
    until("the old records and positions to disappear", WAIT, || async {
        ensure!(values(it.replay()).await?.is_empty(), "there are records");
        ensure!(admin.fetch_offsets(&it.group).await?.is_empty(), "there are positions");
        Ok(())
    })
    .await
}
