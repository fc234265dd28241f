//! Offset commits.

use anyhow::{Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{OffsetFetchRequest, OffsetFetchRequestGroup};

use super::consumer::{Consumer, GROUP, TOPIC, node};

#[tokio::test]
async fn each_partition_of_a_commit_has_its_own_result_and_metadata_is_unchanged() -> Result<()> {
    let (node, _client) = node().await?;
    let mut member = Consumer::alone(&node).await?;
    let (text, long) = (" é\0\"\\\n ", "x".repeat(4_097));
    let positions = [
        ("missing", 0, 1, ""),
        (TOPIC, 1, 1, ""),
        (TOPIC, 0, 4, text),
        (TOPIC, -1, 1, ""),
        (TOPIC, 0, 5, long.as_str()),
    ];
    let codes = member.commit_all(&positions).await?;
    ensure!(codes.iter().map(|code| code.code()).eq([3, 3, 0, 3, 12]), "{codes:?}");
    ensure!(member.position(TOPIC).await? == (4, text.to_owned()));
    ensure!(member.position("missing").await? == (-1, String::new()));

    let groups = [GROUP, "unknown", "", GROUP].map(|group| OffsetFetchRequestGroup {
        group_id: group.to_owned(),
        topics: None,
        ..Default::default()
    });
    let request = OffsetFetchRequest { groups: groups.into(), ..Default::default() };
    let groups = member.connection.call(9, request).await?.groups;
    let found = groups.iter().map(|group| (group.error_code.code(), group.topics.len()));
    ensure!(found.eq([(0, 1), (0, 0), (24, 0)]), "{groups:?}");
    ensure!(groups[0].topics[0].partitions[0].committed_offset == 4, "{groups:?}");
    Ok(())
}

#[tokio::test]
async fn a_client_that_is_no_member_commits_and_resets_only_while_the_group_is_empty() -> Result<()>
{
    let (node, _client) = node().await?;
    let (mut member, mut tool) = (Consumer::alone(&node).await?, Consumer::connect(&node).await?);
    ensure!(tool.commit(1).await? == KafkaError::UnknownMemberId);
    ensure!(member.leave().await? == KafkaError::None);
    // Negative offsets move a stored position to the end or the start, and never create one.
    for (offset, stored) in [(-1, -1), (-2, -1), (4, 4), (-1_001, 4), (-1, 10), (-2, 0)] {
        ensure!(tool.commit(offset).await? == KafkaError::None);
        let position = tool.position(TOPIC).await?.0;
        ensure!(position == stored, "{position} after a commit of {offset}");
    }
    Ok(())
}
