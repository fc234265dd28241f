//! A group whose consumers or tools use different protocols.

use anyhow::{Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_testkit::KafkaConnection;

use super::{describe, member, positions, settle, states};
use crate::groups::harness::next;
use crate::kafka::groups::consumer::{ASSIGNMENT, Consumer, GROUP, TOPIC, join_request, node};

#[tokio::test]
async fn both_describe_apis_show_a_member_that_got_its_id_in_version_0() -> Result<()> {
    let (node, _client) = node().await?;
    let kafka = &mut KafkaConnection::connect(node.kafka_address()).await?;
    let mut reader = member("");
    let joined = kafka.repeat(0, &reader.full()).await?;
    reader.apply(&joined);
    settle(kafka, &mut reader, 1).await?;

    let group = describe(kafka).await?;
    ensure!(group.group_state == "Stable" && group.assignor_name == "uniform", "{group:?}");
    let shown = &group.members[0];
    ensure!(shown.member_id == reader.id && shown.member_epoch == reader.epoch, "{shown:?}");
    ensure!(shown.client_id == "test" && shown.client_host == "127.0.0.1", "{shown:?}");
    ensure!(shown.subscribed_topic_names == [TOPIC], "{shown:?}");
    ensure!(shown.assignment == shown.target_assignment, "{shown:?}");
    let assigned = &shown.assignment.topic_partitions[0];
    ensure!(assigned.topic_name == TOPIC && assigned.partitions == [0], "{assigned:?}");

    let classic = Consumer::connect(&node).await?.describe().await?;
    ensure!(classic.members[0].member_assignment == ASSIGNMENT, "{classic:?}");
    Ok(())
}

#[tokio::test]
async fn the_later_protocol_waits_until_the_members_of_the_other_have_left() -> Result<()> {
    let (node, _client) = node().await?;
    let kafka = &mut KafkaConnection::connect(node.kafka_address()).await?;
    let mut classic = Consumer::alone(&node).await?;
    let mut upgraded = member("upgraded");
    ensure!(kafka.attempt(&upgraded.full()).await? == KafkaError::CoordinatorLoadInProgress);
    ensure!(classic.commit(4).await? == KafkaError::None);
    ensure!(describe(kafka).await?.error_code == KafkaError::GroupIdNotFound);
    ensure!(states(kafka, "classic").await? == ["Stable"]);

    ensure!(classic.leave().await? == KafkaError::None);
    settle(kafka, &mut upgraded, 1).await?;
    let stored = positions(kafka, &upgraded).await?;
    ensure!(stored.topics[0].partitions[0].committed_offset == 4, "{stored:?}");
    ensure!(states(kafka, "classic").await?.is_empty());

    let rolled_back = Consumer::connect(&node).await?.join(join_request()).await?;
    ensure!(rolled_back.error_code == KafkaError::CoordinatorLoadInProgress, "{rolled_back:?}");
    ensure!(kafka.attempt(&upgraded.commit(&[(TOPIC, 0, 6)])).await? == KafkaError::None);
    ensure!(kafka.attempt(&upgraded.leave()).await? == KafkaError::None);
    ensure!(Consumer::alone(&node).await?.position(TOPIC).await?.0 == 6);
    Ok(())
}

#[tokio::test]
async fn a_quipu_consumer_takes_over_from_a_kafka_member_of_its_group() -> Result<()> {
    let (node, client) = node().await?;
    let kafka = &mut KafkaConnection::connect(node.kafka_address()).await?;
    let mut reader = member("reader");
    settle(kafka, &mut reader, 1).await?;
    let mut native = client.subscribe([TOPIC]).group(GROUP).join().await?;
    ensure!(describe(kafka).await?.members.len() == 2);

    ensure!(kafka.attempt(&reader.commit(&[(TOPIC, 0, 4)])).await? == KafkaError::None);
    ensure!(kafka.attempt(&reader.leave()).await? == KafkaError::None);
    let message = next(&mut native).await?;
    ensure!(message.offset == 4, "it continued at {}", message.offset);
    Ok(())
}
