//! Why a consumer group is behind, and where a reset would move it.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt;
use quipu_client::framework::leaders;
use quipu_client::{Admin, Client, GroupDescription, GroupPartition, Result, Start, TimestampMs};
use serde::Serialize;

use crate::document;
use crate::text::duration;

/// Number of topics that are described concurrently.
const DESCRIBES_IN_FLIGHT: usize = 16;

/// Describes a group, including the partitions of its topics in which it has neither an owner nor a
/// position. A consumer that crashed before it committed there has yet to read all their records.
pub async fn describe_with_all_partitions(admin: &Admin, name: &str) -> Result<GroupDescription> {
    let mut group = admin.describe_group(name).await?;
    let listed: BTreeSet<_> =
        group.partitions.iter().map(|it| (it.topic.clone(), it.partition)).collect();
    let names: BTreeSet<&str> =
        listed.iter().map(|(topic, _)| topic.as_str()).filter(|name| !name.is_empty()).collect();

    let responses: Vec<_> = futures::stream::iter(names)
        .map(|name| admin.describe_topic(name))
        .buffered(DESCRIBES_IN_FLIGHT)
        .collect()
        .await;
    // Errors are ignored, because the caller may be allowed to see the group but not its topics.
    let mut topics: Vec<_> = responses.into_iter().flatten().collect();

    let is_listed = |topic: &str, index| listed.contains(&(topic.to_owned(), index));
    topics.retain(|topic| topic.partitions.iter().any(|it| !is_listed(&topic.name, it.index)));
    leaders::complete_topics(admin, &mut topics).await;

    for topic in topics {
        let missing = topic.partitions.iter().filter(|it| !is_listed(&topic.name, it.index));
        group.partitions.extend(missing.map(|partition| {
            GroupPartition {
                topic: topic.name.clone(),
                partition: partition.index,
                owner: None,
                committed: None,
                committed_at_ms: None,
                log_start: partition.log_start,
                end: partition.high_watermark,
                lag: partition
                    .high_watermark
                    .zip(partition.log_start)
                    .map(|(end, start)| partition.gaps.count(start..end)),
                lag_ms: None,
            }
        }));
    }

    group.partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok(group)
}

/// A partition on which a group makes no progress.
#[derive(Serialize)]
pub struct Stuck {
    pub group: String,
    pub partition: String,
    pub position: Option<u64>,
    pub lag: u64,
    pub lag_ms: u64,
    pub owner: Option<String>,
    /// The service and the host of the owner, whose id alone does not identify a process.
    pub service: Option<String>,
    pub host: Option<String>,
    pub why: String,
}

/// Why a partition has unread records. `None` if it has none.
pub fn explain_lag(group: &GroupDescription, partition: &GroupPartition) -> Option<Stuck> {
    let lag = partition.lag.filter(|lag| *lag > 0)?;
    let owner = partition.owner.as_ref();
    let member =
        owner.and_then(|owner| group.members.iter().find(|member| member.member_id == *owner));

    let name = name(partition);
    let why = match (owner, member) {
        (None, _) if group.members.is_empty() => "the group has no members".to_owned(),
        (None, _) => "no member reads the topic".to_owned(),
        (Some(_), None) => "its owner is no longer a member".to_owned(),
        (Some(_), Some(member)) if member.revoking.contains(&name) => {
            "it was revoked from its owner, which has not confirmed the release".to_owned()
        }
        (Some(_), Some(member)) if !member.is_connected => {
            let remaining = member.expires_in_ms.map_or_else(|| "-".to_owned(), duration);
            format!("its owner is not connected; its session expires in {remaining}")
        }
        (Some(_), Some(_)) => match (partition.committed, partition.committed_at_ms) {
            (Some(_), Some(at_ms)) => {
                format!("last acked {}", document::time(TimestampMs::new(at_ms)))
            }
            _ => "nothing was acked yet".to_owned(),
        },
    };

    Some(Stuck {
        group: group.summary.group.clone(),
        partition: name,
        position: partition.committed,
        lag,
        lag_ms: partition.lag_ms.unwrap_or_default(),
        owner: partition.owner.clone(),
        service: member.map(|member| member.client.clone()),
        host: member.map(|member| member.host.clone()),
        why,
    })
}

/// Formats a topic and a partition as `fees/3`.
pub fn name(partition: &GroupPartition) -> String {
    format!("{}/{}", partition.topic, partition.partition)
}

/// The offset in each partition at which a reader would start for `to`. `note` gets a sentence for
/// each offset that its partition does not have.
pub async fn positions(
    client: &Client,
    topic: &str,
    to: Start,
    mut note: impl FnMut(&str),
) -> Result<BTreeMap<u32, u64>> {
    let find_starts = |to| client.reader(topic).from(to).find_starts();
    let Start::Offset(offset) = to else { return find_starts(to).await };

    // Clamp the offset, because a position beyond the end would skip all records that are written
    // until the partition reaches that position.
    let log_starts = find_starts(Start::Earliest).await?;
    let mut ends = find_starts(Start::Latest).await?;
    if ends.values().any(|end| offset > *end) {
        // The offset may be above an open transaction, where `Latest` stops.
        for (index, high_watermark) in leaders::high_watermarks(&client.admin(), topic).await? {
            ends.entry(index).and_modify(|end| *end = high_watermark.max(*end));
        }
    }

    let mut positions = BTreeMap::new();
    for (partition, end) in ends {
        let first = log_starts.get(&partition).copied().unwrap_or(end);
        let position = offset.clamp(first, end);
        if position != offset {
            note(&format!(
                "{topic}/{partition} has offsets {first} to {end}; using {position} instead of {offset}"
            ));
        }
        positions.insert(partition, position);
    }
    Ok(positions)
}
