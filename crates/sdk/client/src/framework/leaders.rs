//! Completes descriptions with the figures of the leaders. A node knows offsets, sizes and log
//! indexes only for its own replicas. If a leader does not respond, its figures stay unknown.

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
    let only = (topics.len() == 1).then(|| topics[0].name.as_str());
    let query = |node| async move {
        let found = match only {
            Some(name) => vec![admin.describe_topic_at(node, name).await?],
            None => admin.list_topics_at(node).await?,
        };
        Ok(found.into_iter().map(|it| (it.topic_id, it.partitions)).collect::<BTreeMap<_, _>>())
    };
    let responses = responses(leaders.collect(), query).await;

    for TopicDescription { topic_id, partitions, .. } in topics {
        for (at, own) in partitions.iter_mut().enumerate().filter(|it| it.1.size_bytes.is_none()) {
            let led = own.leader.and_then(|node| responses.get(&node)?.get(topic_id)?.get(at));
            if let Some(led) = led {
                own.log_start = led.log_start;
                own.high_watermark = led.high_watermark;
                own.size_bytes = led.size_bytes;
            }
        }
    }
}

/// The high watermark of each partition of a topic. While a transaction is open, it is above the end
/// that readers see, and the offsets in between are valid positions.
pub async fn high_watermarks(admin: &Admin, topic: &str) -> Result<BTreeMap<u32, u64>> {
    let mut topics = [admin.describe_topic(topic).await?];
    // A follower's figure may be too low, so all of them are requested from the leaders.
    for partition in &mut topics[0].partitions {
        partition.size_bytes = None;
    }
    complete_topics(admin, &mut topics).await;
    Ok(topics[0].partitions.iter().filter_map(|it| Some((it.index, it.high_watermark?))).collect())
}

/// Adds the log indexes of the shards that the responding node has no replica of.
pub async fn complete_shards(admin: &Admin, cluster: &mut ClusterDescription) {
    let unknown = cluster.shards.iter().filter(|shard| shard.committed_index.is_none());
    let leaders = unknown.filter_map(|shard| shard.leader).collect();
    let responses = responses(leaders, |node| admin.describe_cluster_at(node)).await;

    for own in cluster.shards.iter_mut().filter(|shard| shard.committed_index.is_none()) {
        let view = own.leader.and_then(|node| responses.get(&node));
        let led = view.and_then(|view| view.shards.iter().find(|it| it.shard == own.shard));
        if let Some(led) = led {
            own.committed_index = led.committed_index;
            own.applied_index = led.applied_index;
        }
    }
}

/// Queries the nodes concurrently, and returns the responses that arrive in time.
async fn responses<T, F: Future<Output = Result<T>>>(
    nodes: BTreeSet<u64>,
    query: impl Fn(NodeId) -> F,
) -> BTreeMap<u64, T> {
    let queries =
        nodes.iter().map(|node| tokio::time::timeout(NODE_WAIT, query(NodeId::new(*node))));
    let results = join_all(queries).await;
    nodes.into_iter().zip(results).filter_map(|(node, it)| Some((node, it.ok()?.ok()?))).collect()
}
