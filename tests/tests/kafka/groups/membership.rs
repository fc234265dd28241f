//! Rebalances, sessions and invalid requests.

use anyhow::{Result, ensure};
use quipu_client::GroupState;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{FindCoordinatorRequest, JoinGroupRequest};
use quipu_testkit::until;

use super::consumer::{ASSIGNMENT, Consumer, GROUP, SUBSCRIPTION, WAIT, join_request, node};

#[tokio::test]
async fn a_member_takes_over_from_one_that_disconnected() -> Result<()> {
    let (node, client) = node().await?;
    let (mut first, mut second) = (Consumer::alone(&node).await?, Consumer::connect(&node).await?);
    let is_rebalancing = || {
        until("a rebalance", WAIT, async || {
            let group = client.admin().describe_group(GROUP).await?;
            ensure!(group.summary.state() == GroupState::Reconciling, "{group:?}");
            Ok(())
        })
    };
    let rejoin = async {
        is_rebalancing().await?;
        ensure!(first.heartbeat().await? == KafkaError::RebalanceInProgress);
        ensure!(first.commit(3).await? == KafkaError::None, "it commits before it rejoins");
        first.join(join_request()).await
    };
    let short = JoinGroupRequest { session_timeout_ms: 6_000, ..join_request() };
    let (leader, follower) = tokio::try_join!(rejoin, second.join(short))?;
    ensure!((leader.members.len(), follower.members.len()) == (2, 0), "{leader:?} {follower:?}");
    ensure!(leader.members.iter().all(|member| member.metadata == SUBSCRIPTION), "{leader:?}");
    let (to_first, to_second) = ([leader.member_id.as_str()], [follower.member_id.as_str()]);
    let assigned = tokio::try_join!(second.sync(&to_first), first.sync(&to_second))?;
    ensure!(assigned.0 == ASSIGNMENT && assigned.1.is_empty(), "only the leader assigns");
    until("the summary has the Kafka members", WAIT, || async {
        let groups = quipu_insight::summary::Summary::all(&client).await?.groups;
        ensure!(groups.get(GROUP).is_some_and(|group| group.members == 2), "{groups:?}");
        Ok(())
    })
    .await?;

    drop(second);
    is_rebalancing().await?;
    let joined = first.join(join_request()).await?;
    ensure!((joined.generation_id, joined.members.len()) == (3, 1), "{joined:?}");
    ensure!(first.sync(&to_first).await? == ASSIGNMENT);
    ensure!(first.position("fees").await?.0 == 3);
    Ok(())
}

#[tokio::test]
async fn invalid_requests_get_kafkas_codes_and_do_not_disturb_the_group() -> Result<()> {
    let (node, _client) = node().await?;
    let (mut member, mut other) = (Consumer::alone(&node).await?, Consumer::connect(&node).await?);
    let (mut sticky, valid) = (join_request(), join_request);
    sticky.protocols[0].name = "sticky".to_owned();
    for (request, expected) in [
        (JoinGroupRequest { group_id: String::new(), ..valid() }, KafkaError::InvalidGroupId),
        (JoinGroupRequest { session_timeout_ms: 5, ..valid() }, KafkaError::InvalidSessionTimeout),
        (JoinGroupRequest { session_timeout_ms: -1, ..valid() }, KafkaError::InvalidSessionTimeout),
        (JoinGroupRequest { member_id: "gone".into(), ..valid() }, KafkaError::UnknownMemberId),
        (JoinGroupRequest { member_id: "a b".into(), ..valid() }, KafkaError::UnknownMemberId),
        (sticky, KafkaError::InconsistentGroupProtocol),
    ] {
        let joined = other.connection.call(4, request).await?;
        ensure!(joined.error_code == expected, "{joined:?} instead of {expected:?}");
    }
    (other.id, other.generation) = (member.id.clone(), member.generation - 1);
    ensure!(other.heartbeat().await? == KafkaError::IllegalGeneration);
    ensure!(other.commit(1).await? == KafkaError::IllegalGeneration);
    (other.id, other.generation) = ("gone".to_owned(), member.generation);
    for code in [other.heartbeat().await?, other.commit(1).await?, other.leave().await?] {
        ensure!(code == KafkaError::UnknownMemberId, "{code:?}");
    }
    let port = i32::from(node.kafka_address().port());
    let invalid = (KafkaError::InvalidRequest, -1);
    let found = (KafkaError::None, port);
    for (key_type, expected) in [(0, found), (1, found), (9, invalid)] {
        let request = FindCoordinatorRequest { key: GROUP.into(), key_type, ..Default::default() };
        let found = other.connection.call(3, request).await?;
        ensure!((found.error_code, found.port) == expected, "{found:?}");
    }
    ensure!(member.heartbeat().await? == KafkaError::None);
    ensure!(member.position("fees").await?.0 == -1);
    Ok(())
}
