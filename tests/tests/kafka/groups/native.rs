//! Kafka's groups as Quipu's clients and commands see them, and the other way round.

use anyhow::{Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::ListGroupsRequest;
use quipu_testkit::{metrics, until};
use quipu_types::ErrorCode;

use super::consumer::{ASSIGNMENT, Consumer, GROUP, SUBSCRIPTION, TOPIC, WAIT, join_request, node};
use crate::cli::operator::Operator;
use crate::groups::harness::next;

#[tokio::test]
async fn the_group_commands_and_the_metrics_show_kafka_consumers() -> Result<()> {
    let (node, _client) = node().await?;
    let mut member = Consumer::alone(&node).await?;
    let (operator, servers) = (Operator::new()?, node.client_address().to_string());
    let quipu = async |args: &[&str]| {
        let args = [&["--output", "json", "group"][..], args].concat();
        operator.run_with(&args, &[("QUIPU_SERVERS", &servers)]).await?.good()?.json()
    };
    // Before its first commit, the group exists only in the node's memory.
    for (positions, lag) in [(0, 10), (1, 6)] {
        let listed = &quipu(&["list"]).await?[0];
        ensure!(listed["group"] == GROUP && listed["state"] == "stable", "{listed}");
        ensure!(listed["members"] == 1 && listed["positions"] == positions, "{listed}");
        let group = quipu(&["describe", GROUP]).await?;
        ensure!(group["assignor"] == "range" && group["epoch"] == listed["epoch"], "{group}");
        ensure!(group["members"][0]["assigned"][0] == "fees/0", "{group}");
        let partition = &group["partitions"][0];
        ensure!(partition["owner"] == member.id && partition["lag"] == lag, "{group}");
        ensure!(member.commit(4).await? == KafkaError::None);
    }
    until("the group's metrics", WAIT, async || {
        let value = |metric| metrics::at(node.metrics_address(), metric, &[]);
        let found = (value("quipu_group_members").await?, value("quipu_group_lag_messages").await?);
        ensure!(found == (1.0, 6.0), "{found:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_positions_of_kafka_consumers_change_only_if_they_are_fenced() -> Result<()> {
    let (node, client) = node().await?;
    let (mut member, admin) = (Consumer::alone(&node).await?, client.admin());
    ensure!(member.commit(8).await? == KafkaError::None);
    for result in [
        admin.reset_offsets(GROUP, [(TOPIC, 0, 2)]).await,
        admin.commit_offsets(GROUP, [(TOPIC, 0, 2)]).await,
        admin.delete_group(GROUP).await,
    ] {
        let code = result.err().and_then(|error| error.code());
        ensure!(code == Some(ErrorCode::GroupNotEmpty), "{code:?}");
    }
    ensure!(member.heartbeat().await? == KafkaError::None);

    admin.fence_and_reset_offsets(GROUP, [(TOPIC, 0, 2)]).await?;
    ensure!(member.commit(9).await? == KafkaError::UnknownMemberId);
    ensure!(member.position(TOPIC).await?.0 == 2);
    ensure!(member.describe().await?.group_state == "Empty");
    admin.delete_group(GROUP).await?;
    ensure!(member.describe().await?.group_state == "Dead");
    Consumer::alone(&node).await.map(drop)
}

#[tokio::test]
async fn classic_and_quipu_consumers_share_positions_but_never_a_group() -> Result<()> {
    let (node, client) = node().await?;
    let mut kafka = Consumer::alone(&node).await?;
    ensure!(kafka.commit(4).await? == KafkaError::None);
    let subscribe = || client.subscribe([TOPIC]).group(GROUP).join();
    let code = subscribe().await.err().and_then(|error| error.code());
    ensure!(code == Some(ErrorCode::InvalidGroup), "{code:?}");
    ensure!(kafka.leave().await? == KafkaError::None);

    let mut native = subscribe().await?;
    let message = next(&mut native).await?;
    ensure!(message.offset == 4, "it continued at {}", message.offset);
    let mut kafka = Consumer::connect(&node).await?;
    ensure!(kafka.join(join_request()).await?.error_code == KafkaError::InconsistentGroupProtocol);
    ensure!(kafka.commit(9).await? == KafkaError::UnknownMemberId);
    for (state, count) in [("STABLE", 1), ("Empty", 0)] {
        let request = ListGroupsRequest { states_filter: vec![state.into()], ..Default::default() };
        let listed = kafka.connection.call(5, request).await?.groups;
        ensure!(listed.len() == count, "{listed:?}");
    }
    let group = kafka.describe().await?;
    ensure!(group.group_state == "Stable" && group.protocol_type == "consumer", "{group:?}");
    let member = &group.members[0];
    ensure!(member.member_metadata == SUBSCRIPTION && member.member_assignment == ASSIGNMENT);

    message.ack_later();
    native.shutdown(WAIT).await?;
    ensure!(Consumer::alone(&node).await?.position(TOPIC).await?.0 == 5);
    Ok(())
}
