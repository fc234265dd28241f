//! How members get and release partitions, and who may commit their positions.

use anyhow::{Context, Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_testkit::{DevNode, GroupMember, KafkaConnection, TransactionalProducer};

use super::{describe, member, positions, settle, states, static_member};
use crate::kafka::groups::consumer::{GROUP, TOPIC, node};
use crate::kafka::requests::{create, new_topic};

#[tokio::test]
async fn a_partition_and_the_right_to_commit_move_once_the_owner_reports_the_release() -> Result<()>
{
    let node = DevNode::start(&[]).await?;
    let kafka = &mut KafkaConnection::connect(node.kafka_address()).await?;
    create(kafka, CreatableTopic { num_partitions: 2, ..new_topic(TOPIC, &[]) }).await?;
    // The ids have the forms that librdkafka and franz-go choose.
    let mut first = member("q+Zt/0kXQ1y3rPb8mJd2Lw");
    let mut second = member("Vx-4_cT9n0aKe7HsYu1oBg==");
    settle(kafka, &mut first, 2).await?;
    let outdated = first.clone();
    settle(kafka, &mut second, 0).await?;

    // Heartbeats without a list of partitions release nothing, even in the new epoch.
    for _ in 0..2 {
        let response = kafka.call(1, first.brief()).await?;
        first.apply(&response);
    }
    let &(_, moving) =
        first.owned.difference(&first.assigned).next().context("nothing is revoked")?;
    let waiting = second.beat(kafka).await?;
    ensure!(second.assigned.is_empty() && waiting.heartbeat_interval_ms > 0, "{waiting:?}");
    ensure!(states(kafka, "consumer").await? == ["Reconciling"]);
    ensure!(kafka.attempt(&first.commit(&[(TOPIC, moving, 0)])).await? == KafkaError::None);

    settle(kafka, &mut first, 1).await?;
    settle(kafka, &mut second, 1).await?;
    ensure!(second.indexes() == [moving]);

    let position = [(TOPIC, moving, 1)];
    ensure!(kafka.attempt(&outdated.commit(&position)).await? == KafkaError::StaleMemberEpoch);
    let producer = TransactionalProducer::init(kafka, "copy", 60_000).await?;
    ensure!(kafka.transact(&producer.add_group(GROUP)).await? == KafkaError::None);
    let stage = |member: &GroupMember| TxnOffsetCommitRequest {
        member_id: member.id.clone(),
        generation_id: member.epoch,
        ..producer.stage(GROUP, &position)
    };
    ensure!(kafka.transact(&stage(&outdated)).await? == KafkaError::IllegalGeneration);
    ensure!(kafka.transact(&stage(&second)).await? == KafkaError::None);
    ensure!(kafka.transact(&producer.stage(GROUP, &position)).await? == KafkaError::None);
    ensure!(kafka.transact(&producer.end(true)).await? == KafkaError::None);

    ensure!(kafka.call(1, second.leave()).await?.member_epoch == -1);
    settle(kafka, &mut first, 2).await
}

#[tokio::test]
async fn a_static_member_keeps_its_partition_until_an_administrator_removes_it() -> Result<()> {
    let (node, _client) = node().await?;
    let kafka = &mut KafkaConnection::connect(node.kafka_address()).await?;
    let mut stopped = static_member("stopped", "red");
    let mut other = member("other");
    settle(kafka, &mut stopped, 1).await?;
    settle(kafka, &mut other, 0).await?;
    ensure!(kafka.attempt(&stopped.commit(&[(TOPIC, 0, 4)])).await? == KafkaError::None);
    ensure!(kafka.call(1, stopped.leave()).await?.member_epoch == -2);

    settle(kafka, &mut other, 0).await?;
    let mut restarted = static_member("restarted", "red");
    settle(kafka, &mut restarted, 1).await?;
    let stored = positions(kafka, &restarted).await?;
    ensure!(stored.topics[0].partitions[0].committed_offset == 4, "{stored:?}");

    let red = MemberIdentity { group_instance_id: Some("red".into()), ..Default::default() };
    let remove =
        LeaveGroupRequest { group_id: GROUP.into(), members: vec![red], ..Default::default() };
    for expected in [KafkaError::None, KafkaError::UnknownMemberId] {
        let removed = kafka.call(5, remove.clone()).await?;
        ensure!(removed.members[0].error_code == expected, "{removed:?}");
    }
    ensure!(kafka.attempt(&restarted.brief()).await? == KafkaError::UnknownMemberId);
    settle(kafka, &mut other, 1).await
}

#[tokio::test]
async fn a_regex_matches_whole_names_and_picks_up_a_new_topic() -> Result<()> {
    let (node, _client) = node().await?;
    let kafka = &mut KafkaConnection::connect(node.kafka_address()).await?;
    create(kafka, new_topic("coffees", &[])).await?;
    let mut reader = GroupMember::new(GROUP, "reader", &[]);
    reader.regex = Some("fees|fines".to_owned());
    settle(kafka, &mut reader, 1).await?;

    let topic_id = create(kafka, new_topic("fines", &[])).await?.topic_id;
    settle(kafka, &mut reader, 2).await?;
    ensure!(reader.assigned.contains(&(topic_id, 0)), "{reader:?}");
    ensure!(describe(kafka).await?.members[0].subscribed_topic_regex == reader.regex);

    // An assignment has only the id of the topic.
    let topics = Some(vec![MetadataRequestTopic { topic_id, name: None }]);
    let found = kafka.call(12, MetadataRequest { topics, ..Default::default() }).await?.topics;
    ensure!(found[0].name.as_deref() == Some("fines"), "{found:?}");
    Ok(())
}
