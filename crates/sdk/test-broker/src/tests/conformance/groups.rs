//! Consumer groups.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use quipu_client::{Consumer, ErrorCode, GroupState, NewRecord, NewTopic, Start, TopicPartition};
use quipu_testkit::until;

use super::{Fixture, WAIT, assert_fails, next, process, value};

/// Waits until the consumers have this many partitions each.
async fn assigned(consumers: &[&Consumer], count: usize) -> Result<()> {
    until("the assignment", WAIT, || async {
        let found = Vec::from_iter(consumers.iter().map(|consumer| consumer.assignment()));
        ensure!(found.iter().all(|partitions| partitions.len() == count), "{found:?}");
        Ok(())
    })
    .await
}

pub(super) async fn a_group_continues_after_its_last_commit(it: &Fixture) -> Result<()> {
    it.create(1).await?;
    it.publish(0, &["a", "b", "c"]).await?;
    let mut first = it.subscribe().join().await?;
    assert_eq!(process(&mut first).await?, "a");
    let unacknowledged = next(&mut first).await?;
    assert_eq!(value(&unacknowledged), "b");
    drop(unacknowledged);
    first.shutdown(WAIT).await?;

    let admin = it.client.admin();
    let place = TopicPartition::new(it.topic.as_str(), 0);
    assert_eq!(admin.fetch_offsets(&it.group).await?[&place].offset, 1);
    until("an empty group with a lag of 2", WAIT, || async {
        let group = admin.describe_group(&it.group).await?;
        let found = Vec::from_iter(group.partitions.iter().map(|p| (p.committed, p.end, p.lag)));
        ensure!(
            group.summary.state() == GroupState::Empty && found == [(Some(1), Some(3), Some(2))]
        );
        Ok(())
    })
    .await?;

    let mut second = it.subscribe().join().await?;
    assert_eq!([process(&mut second).await?, process(&mut second).await?], ["b", "c"]);
    Ok(())
}

pub(super) async fn each_group_receives_every_record(it: &Fixture) -> Result<()> {
    it.create(1).await?;
    it.publish(0, &["a", "b"]).await?;
    for suffix in ["first", "second"] {
        let group = format!("{}-{suffix}", it.group);
        let mut consumer = it.subscribe().group(group.as_str()).join().await?;
        assert_eq!([process(&mut consumer).await?, process(&mut consumer).await?], ["a", "b"]);
        assert!(it.client.admin().list_groups().await?.iter().any(|listed| listed.group == group));
    }
    Ok(())
}

pub(super) async fn members_share_the_partitions_and_take_over_from_each_other(
    it: &Fixture,
) -> Result<()> {
    it.create(2).await?;
    let mut first = it.subscribe().join().await?;
    assigned(&[&first], 2).await?;
    let mut second = it.subscribe().join().await?;
    assigned(&[&first, &second], 1).await?;
    let (kept, moved) = (first.assignment()[0].partition, second.assignment()[0].partition);
    assert_ne!(kept, moved);
    it.publish(kept, &["kept"]).await?;
    it.publish(moved, &["moved"]).await?;
    assert_eq!([process(&mut first).await?, process(&mut second).await?], ["kept", "moved"]);
    second.shutdown(WAIT).await?;
    it.publish(moved, &["taken over"]).await?;
    assert_eq!(process(&mut first).await?, "taken over");
    Ok(())
}

pub(super) async fn a_group_reads_new_topics_and_new_partitions(it: &Fixture) -> Result<()> {
    let admin = it.client.admin();
    it.create(1).await?;
    let pattern = format!(r"{}\.[a-z]", it.topic);
    let mut consumer = it.subscribe().regex(pattern).join().await?;
    assigned(&[&consumer], 1).await?;
    for suffix in ["no-match", "a"] {
        let name = format!("{}.{suffix}", it.topic);
        admin.create_topic(NewTopic::new(&name)).await?;
        it.client.publish(NewRecord::new(name, suffix)).await?;
    }
    assert_eq!(process(&mut consumer).await?, "a");
    admin.add_partitions(&it.topic, 2).await?;
    it.publish(1, &["b"]).await?;
    assert_eq!(process(&mut consumer).await?, "b");
    admin.delete_topic(&format!("{}.a", it.topic)).await?;
    assigned(&[&consumer], 2).await?;
    let topics = BTreeSet::from_iter(consumer.assignment().into_iter().map(|it| it.topic));
    assert_eq!(topics, BTreeSet::from([it.topic.as_str().into()]));
    Ok(())
}

pub(super) async fn a_group_can_start_at_the_end(it: &Fixture) -> Result<()> {
    it.create(1).await?;
    it.publish(0, &["old"]).await?;
    let mut consumer = it.subscribe().start_at(Start::Latest).join().await?;
    it.publish(0, &["new"]).await?;
    assert_eq!(process(&mut consumer).await?, "new");
    Ok(())
}

pub(super) async fn a_group_that_starts_at_the_end_misses_no_topic_created_while_it_was_down(
    it: &Fixture,
) -> Result<()> {
    let pattern = it.client.subscribe_glob(&format!("{}.*", it.topic));
    let member = pattern.group(&it.group).start_at(Start::Latest);
    // The pattern matches nothing at first, so the group has no position.
    member.clone().join().await?.shutdown(WAIT).await?;
    for suffix in ["a", "b"] {
        let name = format!("{}.{suffix}", it.topic);
        it.client.admin().create_topic(NewTopic::new(&name)).await?;
        it.client.publish(NewRecord::new(name, suffix)).await?;
        let mut consumer = member.clone().join().await?;
        assert_eq!(process(&mut consumer).await?, suffix);
        consumer.shutdown(WAIT).await?;
    }
    Ok(())
}

pub(super) async fn a_group_that_starts_at_the_end_misses_nothing_of_a_topic_created_again(
    it: &Fixture,
) -> Result<()> {
    let (admin, other) = (it.client.admin(), format!("{}.other", it.topic));
    it.create(1).await?;
    it.subscribe().start_at(Start::Latest).join().await?.shutdown(WAIT).await?;
    admin.delete_topic(&it.topic).await?;
    it.create(1).await?;
    it.publish(0, &["again"]).await?;
    // The start setting still applies to a topic that the group names for the first time.
    admin.create_topic(NewTopic::new(&other)).await?;
    it.client.publish(NewRecord::new(other.as_str(), "old")).await?;
    let both = it.client.subscribe([&it.topic, &other]).group(&it.group);
    let mut consumer = both.start_at(Start::Latest).join().await?;
    assert_eq!(process(&mut consumer).await?, "again");
    it.client.publish(NewRecord::new(other, "new")).await?;
    assert_eq!(process(&mut consumer).await?, "new");
    Ok(())
}

pub(super) async fn a_reset_with_a_fence_delivers_records_again(it: &Fixture) -> Result<()> {
    it.create(1).await?;
    it.publish(0, &["a", "b"]).await?;
    let mut consumer = it.subscribe().join().await?;
    assert_eq!([process(&mut consumer).await?, process(&mut consumer).await?], ["a", "b"]);
    it.client.admin().fence_and_reset_offsets(&it.group, [(&it.topic, 0, 1)]).await?;
    assert_eq!(process(&mut consumer).await?, "b");
    Ok(())
}

pub(super) async fn the_positions_in_a_topic_are_deleted_unless_a_member_reads_it(
    it: &Fixture,
) -> Result<()> {
    let (admin, group, old) = (it.client.admin(), it.group.as_str(), format!("{}.old", it.topic));
    it.create(1).await?;
    admin.create_topic(NewTopic::new(&old)).await?;
    assert_fails(admin.delete_offsets(group, &old).await, ErrorCode::UnknownGroup);
    assert_fails(admin.delete_offsets("quipu.dlq", &old).await, ErrorCode::InvalidGroup);
    admin.reset_offsets(group, [(&it.topic, 0, 0), (&old, 0, 0)]).await?;
    let member = it.subscribe().join().await?;
    assigned(&[&member], 1).await?;
    assert_fails(admin.delete_offsets(group, &it.topic).await, ErrorCode::GroupNotEmpty);
    admin.delete_offsets(group, &old).await?;
    let kept = Vec::from_iter(admin.fetch_offsets(group).await?.into_keys());
    assert_eq!(kept, [TopicPartition::new(it.topic.as_str(), 0)]);
    Ok(())
}

pub(super) async fn an_instance_id_has_one_holder_and_survives_a_restart(
    it: &Fixture,
) -> Result<()> {
    it.create(2).await?;
    let first = it.subscribe().instance("one").join().await?;
    assert_fails(it.subscribe().instance("one").join().await, ErrorCode::InstanceInUse);
    let other = it.subscribe().instance("two").join().await?;
    assigned(&[&first, &other], 1).await?;
    let held = first.assignment();
    first.shutdown(WAIT).await?;
    assert_eq!(it.client.admin().describe_group(&it.group).await?.members.len(), 2);
    let restarted = it.subscribe().instance("one").join().await?;
    assigned(&[&restarted, &other], 1).await?;
    assert_eq!(restarted.assignment(), held);
    Ok(())
}

pub(super) async fn invalid_requests_about_groups_are_rejected_with_their_codes(
    it: &Fixture,
) -> Result<()> {
    let (admin, group) = (it.client.admin(), it.group.as_str());
    let at = |partition, offset| [(it.topic.as_str(), partition, offset)];
    it.create(1).await?;
    assert_fails(it.subscribe().group("a\nb").join().await, ErrorCode::InvalidGroup);
    assert_fails(it.subscribe().regex("a)|(b").join().await, ErrorCode::InvalidSubscription);
    assert_fails(admin.describe_group(group).await, ErrorCode::UnknownGroup);
    assert_fails(admin.delete_group(group).await, ErrorCode::UnknownGroup);
    assert_fails(admin.delete_group("quipu.dlq").await, ErrorCode::InvalidGroup);
    assert_fails(admin.commit_offsets(group, at(0, 1)).await, ErrorCode::InvalidCommit);
    assert_fails(admin.commit_offsets(group, at(1, 0)).await, ErrorCode::UnknownPartition);
    assert!(admin.fetch_offsets(group).await?.is_empty());

    let member = it.subscribe().join().await?;
    assert_fails(admin.commit_offsets(group, at(0, 0)).await, ErrorCode::GroupNotEmpty);
    assert_fails(admin.reset_offsets(group, at(0, 0)).await, ErrorCode::GroupNotEmpty);
    assert_fails(admin.delete_group(group).await, ErrorCode::GroupNotEmpty);
    member.shutdown(WAIT).await?;
    until("the deletion of the group", WAIT, || async { Ok(admin.delete_group(group).await?) })
        .await?;
    assert_fails(admin.describe_group(group).await, ErrorCode::UnknownGroup);
    Ok(())
}
