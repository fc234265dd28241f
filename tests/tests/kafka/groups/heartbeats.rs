//! The consumer group protocol (KIP-848).

mod bad_input;
mod members;
mod sharing;

use anyhow::{Context, Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_testkit::{GroupMember, KafkaConnection};

use super::consumer::{GROUP, TOPIC, WAIT};

/// A member of [`GROUP`] that subscribes to [`TOPIC`], and has not joined yet.
fn member(id: &str) -> GroupMember {
    GroupMember::new(GROUP, id, &[TOPIC])
}

fn static_member(id: &str, instance: &str) -> GroupMember {
    GroupMember { instance: Some(instance.to_owned()), ..member(id) }
}

/// Sends heartbeats until the member has `count` partitions, and has reported that.
async fn settle(kafka: &mut KafkaConnection, member: &mut GroupMember, count: usize) -> Result<()> {
    let beating = async {
        loop {
            let reported = member.clone();
            let response = member.beat(kafka).await?;
            ensure!(response.error_code == KafkaError::None, "{response:?}");
            let is_unchanged = reported.epoch == member.epoch && reported.owned == member.assigned;
            if is_unchanged && member.assigned.len() == count {
                return anyhow::Ok(());
            }
        }
    };
    let settled = tokio::time::timeout(WAIT, beating).await;
    settled.with_context(|| format!("{member:?} does not get {count} partitions"))?
}

async fn describe(kafka: &mut KafkaConnection) -> Result<DescribedConsumerGroup> {
    let group_ids = vec![GROUP.to_owned(); 2];
    let request = ConsumerGroupDescribeRequest { group_ids, ..Default::default() };
    let mut groups = kafka.call(1, request).await?.groups;
    ensure!(groups.len() == 1, "a group that is named twice is described once: {groups:?}");
    Ok(groups.remove(0))
}

/// The states of the groups that have a type.
async fn states(kafka: &mut KafkaConnection, group_type: &str) -> Result<Vec<String>> {
    let request = ListGroupsRequest { types_filter: vec![group_type.into()], ..Default::default() };
    let groups = kafka.call(5, request).await?.groups;
    Ok(groups.into_iter().map(|group| group.group_state).collect())
}

/// Requests all positions of the group in the name of a member.
async fn positions(
    kafka: &mut KafkaConnection,
    member: &GroupMember,
) -> Result<OffsetFetchResponseGroup> {
    let group = OffsetFetchRequestGroup {
        group_id: GROUP.to_owned(),
        member_id: Some(member.id.clone()),
        member_epoch: member.epoch,
        topics: None,
    };
    let request = OffsetFetchRequest { groups: vec![group], ..Default::default() };
    kafka.call(9, request).await?.groups.pop().context("no group")
}
