//! Invalid requests of members.

use anyhow::{Result, ensure};
use quipu_kafka_wire::KafkaError as K;
use quipu_kafka_wire::api::ConsumerGroupHeartbeatRequest as Beat;
use quipu_testkit::{GroupMember, KafkaConnection};
use quipu_types::limits::MEMBER_ID_BYTES_MAX;

use super::{describe, member, positions, settle, states, static_member};
use crate::kafka::groups::consumer::{TOPIC, node};

/// Each heartbeat has one defect. `owner` is a static member with the instance id `red`.
fn invalid_heartbeats(owner: &GroupMember) -> Vec<(Beat, K)> {
    let join = || member("new").full();
    let text = |text: &str| Some(text.to_owned());
    // If any part of it were applied, the owner would lose its partition.
    let change = || Beat { subscribed_topic_names: Some(vec!["fines".into()]), ..owner.brief() };
    vec![
        (Beat { group_id: String::new(), ..join() }, K::InvalidRequest),
        (member("").full(), K::InvalidRequest),
        (member("a b").full(), K::InvalidRequest),
        (member(&"x".repeat(MEMBER_ID_BYTES_MAX + 1)).full(), K::InvalidRequest),
        (Beat { subscribed_topic_names: None, ..join() }, K::InvalidRequest),
        (Beat { topic_partitions: owner.full().topic_partitions, ..join() }, K::InvalidRequest),
        (Beat { rebalance_timeout_ms: -1, ..join() }, K::InvalidRequest),
        (Beat { server_assignor: text("fair"), ..join() }, K::UnsupportedAssignor),
        (Beat { subscribed_topic_regex: text("("), ..join() }, K::InvalidRegularExpression),
        (Beat { instance_id: text("red"), ..join() }, K::UnreleasedInstanceId),
        (Beat { member_epoch: owner.epoch, ..join() }, K::UnknownMemberId),
        (Beat { group_id: "absent".into(), ..change() }, K::UnknownMemberId),
        (Beat { member_id: "new".into(), ..change() }, K::FencedInstanceId),
        (Beat { member_epoch: -3, ..change() }, K::InvalidRequest),
        (Beat { member_epoch: owner.epoch + 1, ..change() }, K::FencedMemberEpoch),
        (Beat { member_epoch: i32::MAX, ..change() }, K::FencedMemberEpoch),
        (Beat { server_assignor: text("fair"), ..change() }, K::UnsupportedAssignor),
        (Beat { subscribed_topic_regex: text("("), ..change() }, K::InvalidRegularExpression),
        (Beat { member_epoch: -2, ..member("dynamic").brief() }, K::InvalidRequest),
    ]
}

#[tokio::test]
async fn invalid_requests_get_kafkas_codes_and_have_no_effect() -> Result<()> {
    let (node, _client) = node().await?;
    let kafka = &mut KafkaConnection::connect(node.kafka_address()).await?;
    let mut owner = static_member("owner", "red");
    settle(kafka, &mut owner, 1).await?;
    settle(kafka, &mut member("dynamic"), 0).await?;
    settle(kafka, &mut owner, 1).await?;
    let before = describe(kafka).await?;

    for (request, expected) in invalid_heartbeats(&owner) {
        let response = kafka.call(1, request.clone()).await?;
        ensure!(response.error_code == expected, "{request:?}: {response:?}");
        ensure!(response.error_message.is_some(), "{request:?}: {response:?}");
        let after = describe(kafka).await?;
        ensure!(after == before, "{request:?} changed {before:?} to {after:?}");
    }
    ensure!(states(kafka, "consumer").await? == ["Stable"]);

    for (sender, expected) in [
        (GroupMember { epoch: owner.epoch, ..member("new") }, K::UnknownMemberId),
        (GroupMember { epoch: owner.epoch + 1, ..owner.clone() }, K::StaleMemberEpoch),
    ] {
        let committed = kafka.attempt(&sender.commit(&[(TOPIC, 0, 4)])).await?;
        let fetched = positions(kafka, &sender).await?.error_code;
        ensure!([committed, fetched] == [expected; 2], "{sender:?}: {committed:?}, {fetched:?}");
    }
    let stored = positions(kafka, &owner).await?;
    ensure!(stored.error_code == K::None && stored.topics.is_empty(), "{stored:?}");
    Ok(())
}
