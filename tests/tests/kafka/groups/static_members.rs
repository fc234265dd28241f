//! Members with an instance id.

use anyhow::{Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{JoinGroupRequest, SyncGroupRequest};

use super::consumer::{ASSIGNMENT, Consumer, GROUP, join_request, node};

#[tokio::test]
async fn a_restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() -> Result<()> {
    let (node, _client) = node().await?;
    let instance = "x".repeat(249);
    let (_, long) = Consumer::start_static(&node, 9, &format!("{instance}x")).await?;
    ensure!(long.error_code == KafkaError::InvalidRequest, "{long:?}");
    let (mut old, joined) = Consumer::start_static(&node, 5, &instance).await?;
    ensure!(joined.error_code == KafkaError::None, "{joined:?}");
    ensure!(joined.members[0].group_instance_id == old.instance, "{joined:?}");
    ensure!(old.sync(&[&joined.member_id]).await? == ASSIGNMENT);

    for version in 5..=9 {
        let (mut new, joined) = Consumer::start_static(&node, version, &instance).await?;
        ensure!(new.generation == 1 && new.id != old.id, "{joined:?}");
        // Before version 9, the leader is kept from assigning by naming its predecessor.
        let expected = if version < 9 { (&old.id, false, 0) } else { (&new.id, true, 1) };
        let found = (&joined.leader, joined.skip_assignment, joined.members.len());
        ensure!(found == expected, "{joined:?}");
        ensure!(joined.protocol_type.as_deref() == (version >= 7).then_some("consumer"));
        ensure!(new.sync(&[]).await? == ASSIGNMENT);
        for code in codes_of_all_requests(&mut old).await? {
            ensure!(code == KafkaError::FencedInstanceId, "{code:?}");
        }
        ensure!(new.heartbeat().await? == KafkaError::None);
        ensure!(new.commit(4).await? == KafkaError::None);
        old = new;
    }
    ensure!(old.describe().await?.members[0].group_instance_id == old.instance);

    let mut tool = Consumer { instance: Some(instance), ..Consumer::connect(&node).await? };
    ensure!(tool.leave().await? == KafkaError::None, "it names only the instance id");
    ensure!(tool.leave().await? == KafkaError::UnknownMemberId);
    for code in codes_of_all_requests(&mut old).await? {
        ensure!(code == KafkaError::UnknownMemberId, "{code:?}");
    }
    Ok(())
}

async fn codes_of_all_requests(member: &mut Consumer) -> Result<[KafkaError; 5]> {
    let (member_id, group_instance_id) = (member.id.clone(), member.instance.clone());
    let sync = SyncGroupRequest {
        group_id: GROUP.to_owned(),
        generation_id: member.generation,
        member_id: member_id.clone(),
        group_instance_id: group_instance_id.clone(),
        ..Default::default()
    };
    let join = JoinGroupRequest { member_id, group_instance_id, ..join_request() };
    Ok([
        member.connection.call(9, join).await?.error_code,
        member.connection.call(5, sync).await?.error_code,
        member.heartbeat().await?,
        member.commit(1).await?,
        member.leave().await?,
    ])
}
