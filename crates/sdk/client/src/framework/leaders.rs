//! Completes descriptions of topics and shards by querying their leaders. A node knows offsets,
//! sizes and log indexes only for its own replicas. If a leader does not respond, its values stay
//! unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;

use crate::{Admin, ClusterDescription, NodeId, Result, TopicDescription};

/// How long a node may take to respond.
pub const NODE_WAIT: Duration = Duration::from_secs(4);

/// Adds the offsets and sizes of the partitions that the responding node has no replica of.
pub async fn complete_topics(admin: &Admin, topics: &mut [TopicDescription]) {
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let leaders = partitions.filter(|it| it.size_bytes.is_none()).filter_map(|it| it.leader);
    let single_topic = if let [topic] = &*topics { Some(topic.name.as_str()) } else { None };
    let query = |node| async move {
        let descriptions = match single_topic {
            Some(name) => vec![admin.describe_topic_at(node, name).await?],
            None => admin.list_topics_at(node).await?,
        };
        Ok(descriptions
            .into_iter()
            .map(|it| (it.topic_id, it.partitions))
            .collect::<BTreeMap<_, _>>())
    };
    let responses = query_nodes(leaders.collect(), query).await;

    for TopicDescription { topic_id, partitions, .. } in topics {
        for (index, partition) in partitions.iter_mut().enumerate() {
            if partition.size_bytes.is_some() {
                continue;
            }
            let at_leader =
                partition.leader.and_then(|node| responses.get(&node)?.get(topic_id)?.get(index));
            if let Some(at_leader) = at_leader {
                partition.log_start = at_leader.log_start;
                partition.high_watermark = at_leader.high_watermark;
                partition.size_bytes = at_leader.size_bytes;
                partition.archive = at_leader.archive;
                partition.gaps.clone_from(&at_leader.gaps);
            }
        }
    }
}

/// The high watermark of each partition of a topic. While a transaction is open, it is above the end
/// that readers see, and the offsets in between are valid positions.
pub async fn high_watermarks(admin: &Admin, topic: &str) -> Result<BTreeMap<u32, u64>> {
    let mut topics = [admin.describe_topic(topic).await?];
    // The description may come from a follower, whose high watermark may be too low. Clear each
    // partition's size, because `complete_topics` queries the leader of a partition without one.
    for partition in &mut topics[0].partitions {
        partition.size_bytes = None;
    }
    complete_topics(admin, &mut topics).await;
    Ok(topics[0].partitions.iter().filter_map(|it| Some((it.index, it.high_watermark?))).collect())
}

/// Adds the log indexes of the shards that the responding node has no replica of.
pub async fn complete_shards(admin: &Admin, cluster: &mut ClusterDescription) {
    let incomplete_shards = cluster.shards.iter().filter(|shard| shard.committed_index.is_none());
    let leaders = incomplete_shards.filter_map(|shard| shard.leader).collect();
    let responses = query_nodes(leaders, |node| admin.describe_cluster_at(node)).await;

    for shard in cluster.shards.iter_mut().filter(|shard| shard.committed_index.is_none()) {
        let view = shard.leader.and_then(|node| responses.get(&node));
        let at_leader =
            view.and_then(|view| view.shards.iter().find(|other| other.shard == shard.shard));
        if let Some(at_leader) = at_leader {
            shard.committed_index = at_leader.committed_index;
            shard.applied_index = at_leader.applied_index;
        }
    }
}

/// Queries the nodes concurrently, and returns the responses that arrive in time.
async fn query_nodes<T, F: Future<Output = Result<T>>>(
    nodes: BTreeSet<u64>,
    query: impl Fn(NodeId) -> F,
) -> BTreeMap<u64, T> {
    let queries =
        nodes.iter().map(|node| tokio::time::timeout(NODE_WAIT, query(NodeId::new(*node))));
    let results = join_all(queries).await;

    let mut responses = BTreeMap::new();
    for (node, result) in nodes.into_iter().zip(results) {
        // After a timeout or an error, the node's figures stay unknown.
        if let Ok(Ok(response)) = result {
            responses.insert(node, response);
        }
    }
    responses
}
