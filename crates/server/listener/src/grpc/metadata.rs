//! The routing metadata for clients.

use bytes::Bytes;
use quipu_broker::cluster::{NodeView, PartitionView, TopicFilter, TopicMissing, TopicView};
use quipu_broker::nodes::NodeState;
use quipu_broker::topics::{Validation, YieldBudget};
use quipu_proto::v1;
use quipu_types::NodeId;
use quipu_types::limits::TIMESTAMP_AHEAD_MS_MAX;
use quipu_types::record::TimestampType;

use super::call::{Call, Handled};
use super::refusal::Refusal;
use super::{error_map, names, validate};

/// Handles a `Metadata` request.
pub(super) async fn handle(
    call: Call,
    request: v1::MetadataRequest,
) -> Handled<v1::MetadataResponse> {
    let filter = parse_filter(request)?;
    let (metadata, aliases) =
        call.caller.cluster_metadata_with_aliases(&filter, call.deadline).await?;

    let mut yield_budget = YieldBudget::default();
    let mut topics = Vec::with_capacity(metadata.topics.len());
    for lookup in metadata.topics {
        yield_budget.consume(lookup.as_ref().map_or(1, |topic| topic.partitions.len())).await;
        topics.push(encode_topic(lookup));
    }

    Ok(v1::MetadataResponse {
        cluster_id: metadata.cluster.to_string(),
        controller_node: metadata.controller.map(NodeId::get),
        nodes: metadata.nodes.into_iter().map(encode_node).collect(),
        topics,
        version: metadata.version.get(),
        is_isolated: metadata.is_isolated,
        time_ms: Some(call.caller.broker().cluster_time().get()),
        aliases: aliases.iter().map(names::encode_alias).collect(),
    })
}

pub(super) fn parse_filter(request: v1::MetadataRequest) -> Result<TopicFilter, Refusal> {
    validate::count(request.topic_ids.len(), "topic_ids")?;
    let mut ids = Vec::with_capacity(request.topic_ids.len());
    for (index, id) in request.topic_ids.iter().enumerate() {
        ids.push(validate::topic_id(id, || format!("topic_ids[{index}]"))?);
    }

    Ok(TopicFilter {
        ids: validate::deduplicate(ids, "topic_ids")?,
        names: validate::deduplicate(request.names, "names")?,
        is_all: request.all_topics,
    })
}

/// Converts a node to its protocol message.
pub(super) fn encode_node(node: NodeView) -> v1::Node {
    let state = match node.state {
        NodeState::Active => v1::NodeState::Active,
        NodeState::Drained { .. } => v1::NodeState::Drained,
        NodeState::Decommissioning => v1::NodeState::Decommissioning,
    };
    let drained_until_ms =
        if let NodeState::Drained { until_ms, .. } = node.state { until_ms } else { 0 };

    v1::Node {
        state: state.into(),
        drained_until_ms,
        drained_until_restart: matches!(node.state, NodeState::Drained { start: Some(_), .. }),
        node_id: node.node.get(),
        address: node.address,
        rack: node.rack,
        is_alive: node.is_alive,
        version: node.version,
        level_min: node.levels.min.get(),
        level_max: node.levels.max.get(),
    }
}

fn encode_topic(topic: Result<TopicView, TopicMissing>) -> v1::TopicMetadata {
    match topic {
        Ok(TopicView { topic, partitions }) => v1::TopicMetadata {
            name: topic.name.to_string(),
            topic_id: Bytes::copy_from_slice(&topic.id.to_bytes()),
            partitions: partitions.into_iter().map(encode_partition).collect(),
            max_batch_bytes: u32::try_from(topic.config.max_batch_bytes).unwrap_or(u32::MAX),
            error: None,
            partitions_first: topic.partitions_first,
            requires_keys: topic.config.cleanup.is_compacted(),
            requires_schemas: topic.config.validation != Validation::Off,
            is_store: topic.config.is_store,
            accepts_future_timestamps: topic.config.timestamp_ahead_max_ms
                > TIMESTAMP_AHEAD_MS_MAX.unsigned_abs(),
            has_log_append_time: topic.config.timestamp_type == TimestampType::LogAppend,
        },
        Err(TopicMissing::Name { name, error }) => v1::TopicMetadata {
            name,
            error: Some(error_map::error(&error)),
            ..v1::TopicMetadata::default()
        },
        Err(TopicMissing::Id { topic, error }) => v1::TopicMetadata {
            topic_id: Bytes::copy_from_slice(&topic.to_bytes()),
            error: Some(error_map::error(&error)),
            ..v1::TopicMetadata::default()
        },
    }
}

fn encode_partition(partition: PartitionView) -> v1::PartitionMetadata {
    v1::PartitionMetadata {
        leader_node: partition.leader.map(NodeId::get),
        replica_nodes: partition.replicas.into_iter().map(NodeId::get).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_is_named_ten_thousand_times_is_described_once() {
        let named = |name: &str| name.to_owned();
        let mut names = vec![named("wide"); 9_998];
        names.extend([named("other"), named("wide")]);
        let topic_ids = vec![Bytes::from(vec![7; 16]); 10_000];
        let request = v1::MetadataRequest { names, topic_ids, all_topics: false };
        let filter = parse_filter(request).expect("the request is within the limits");
        assert_eq!(filter.names, ["wide", "other"]);
        assert_eq!(filter.ids.len(), 1);
    }

    #[test]
    fn an_id_of_another_length_is_named() {
        let request = v1::MetadataRequest {
            topic_ids: vec![Bytes::from(vec![0; 16]), Bytes::from(vec![0; 3])],
            ..v1::MetadataRequest::default()
        };
        let refused = parse_filter(request).expect_err("3 bytes");
        assert_eq!(refused.to_string(), "topic_ids[1]: a topic id must have 16 bytes, got 3");
    }
}
