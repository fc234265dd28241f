//! DeleteGroups and OffsetDelete.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quipu_client::NewTopic;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::*;
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, until};

use super::consumer::{Consumer, GROUP, TOPIC, WAIT, join_request, node};

/// A topic that the group does not subscribe to.
const OTHER: &str = "fines";

#[tokio::test]
async fn groups_and_positions_are_deleted_only_while_no_member_uses_them() -> Result<()> {
    let (node, client) = node().await?;
    client.admin().create_topic(NewTopic::new(OTHER).partitions(1)).await?;
    let mut tool = Consumer::connect(&node).await?;
    ensure!(delete_offsets(&mut tool, &[(TOPIC, 0)]).await? == (69, vec![]));

    let mut member = Consumer::alone(&node).await?;
    ensure!(delete_offsets(&mut tool, &[(OTHER, 0)]).await? == (0, vec![0]), "before any commit");
    member.commit_all(&[(TOPIC, 0, 4, ""), (OTHER, 0, 0, "")]).await?;
    ensure!(tool.position(OTHER).await?.0 == 0);
    let partitions = [("missing", 0), (TOPIC, 0), (OTHER, 1), (OTHER, 0)];
    ensure!(delete_offsets(&mut tool, &partitions).await? == (0, vec![3, 86, 3, 0]));
    ensure!((tool.position(TOPIC).await?.0, tool.position(OTHER).await?.0) == (4, -1));
    let groups = ["", "quipu.dlq", GROUP, GROUP, "unknown"];
    ensure!(delete_groups(&mut tool, &groups).await? == [24, 24, 68, 69]);
    ensure!(member.leave().await? == KafkaError::None);

    let native = client.subscribe([TOPIC]).group(GROUP).join().await?;
    ensure!(delete_offsets(&mut tool, &[(TOPIC, 0), (OTHER, 0)]).await? == (0, vec![86, 0]));
    native.shutdown(WAIT).await?;

    let mut worker = Consumer::connect(&node).await?;
    worker.join(JoinGroupRequest { protocol_type: "connect".into(), ..join_request() }).await?;
    ensure!(delete_offsets(&mut tool, &[(OTHER, 0)]).await? == (68, vec![]));
    ensure!(worker.leave().await? == KafkaError::None);

    ensure!(delete_offsets(&mut tool, &[(TOPIC, 0)]).await? == (0, vec![0]));
    ensure!(tool.position(TOPIC).await?.0 == -1);
    ensure!(delete_groups(&mut tool, &[GROUP]).await? == [0]);
    ensure!(tool.describe().await?.group_state == "Dead");
    Ok(())
}

#[tokio::test]
async fn a_new_coordinator_does_not_delete_a_large_group_whose_members_have_yet_to_rejoin()
-> Result<()> {
    const REJOIN_TIME: Duration = Duration::from_secs(8);
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() })?;
    let port = free_ports(1)?[0];
    cluster.node(1).set_flag(&format!("listeners.kafka={port}"));
    cluster.node(1).set_flag("kafka.group-initial-delay=0s");
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    cluster.client().await?.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    until("a position to be stored", WAIT, async || {
        ensure!(Consumer::connect_to(port).await?.commit(0).await? == KafkaError::None);
        Ok(())
    })
    .await?;
    // The members of this group are too large to be saved.
    let mut large = join_request();
    large.protocols[0].metadata = vec![0; 7 << 19].into();
    ensure!(Consumer::connect_to(port).await?.join(large).await?.error_code == KafkaError::None);

    cluster.kill_all()?;
    let restarted = Instant::now();
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let mut tool = until("the coordinator", WAIT, async || {
        let mut tool = Consumer::connect_to(port).await?;
        ensure!(tool.describe().await?.group_state == "Empty");
        Ok(tool)
    })
    .await?;
    let (deleted, joined) = tokio::join!(delete_groups(&mut tool, &[GROUP]), async {
        Consumer::connect_to(port).await?.join(join_request()).await
    });
    let (deleted, joined) = (deleted?, joined?);
    // On a very slow machine, the member is too late.
    ensure!(deleted == [68] || restarted.elapsed() >= REJOIN_TIME, "{deleted:?} {joined:?}");
    cluster.end();
    Ok(())
}

/// The codes of the groups, in order of name.
async fn delete_groups(tool: &mut Consumer, groups: &[&str]) -> Result<Vec<i16>> {
    let groups_names = groups.iter().map(|group| (*group).to_owned()).collect();
    let results = tool.connection.call(2, DeleteGroupsRequest { groups_names }).await?.results;
    Ok(results.iter().map(|result| result.error_code.code()).collect())
}

/// The code of the group, and the codes of the partitions.
async fn delete_offsets(tool: &mut Consumer, of: &[(&str, i32)]) -> Result<(i16, Vec<i16>)> {
    let topics = of.iter().map(|&(name, partition_index)| OffsetDeleteRequestTopic {
        name: name.to_owned(),
        partitions: vec![OffsetDeleteRequestPartition { partition_index }],
    });
    let request = OffsetDeleteRequest { group_id: GROUP.to_owned(), topics: topics.collect() };
    let deleted = tool.connection.call(0, request).await?;
    let codes = deleted.topics.iter().map(|topic| topic.partitions[0].error_code.code());
    Ok((deleted.error_code.code(), codes.collect()))
}
