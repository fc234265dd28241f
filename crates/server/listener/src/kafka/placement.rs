//! ElectLeaders and ListPartitionReassignments. Leaders and replicas belong to shards, so an
//! election also moves the other partitions of a shard.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use quipu_broker::cluster::{PartitionView, TopicFilter, TopicMissing};
use quipu_broker::nodes::MoveView;
use quipu_broker::topics::YieldBudget;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    ElectLeadersRequest, ElectLeadersResponse, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, OngoingPartitionReassignment, OngoingTopicReassignment,
    PartitionElectionResult, ReplicaElectionResult,
};
use quipu_runtime::Deadline;
use quipu_types::{ErrorCode, NodeId, OperationError};

use super::call::{Call, Failure, PartitionsByTopic, broker_id, merge_partitions};
use super::topics::check_deadline;

/// Kafka's election types.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// Handles ElectLeaders. A request for all topics omits the partitions that need no election.
pub(super) async fn elect(call: &Call<'_>, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let ElectLeadersRequest { election_type, topic_partitions, timeout_ms } = request;
    let requested = topic_partitions.map(|topics| {
        merge_partitions(topics.into_iter().map(|entry| (entry.topic, entry.partitions)))
    });
    if let Err(error) = call.caller.require_operate().await {
        return error_response(requested, &call.record_failure(&error));
    }
    if ![PREFERRED, UNCLEAN].contains(&election_type) {
        let message = format!("election type {election_type} is unknown: use 0 or 1");
        return error_response(requested, &call.reject(ErrorCode::Malformed, message));
    }

    let deadline = call.deadline(timeout_ms);
    call.caller.refresh_metadata(deadline).await;
    let filter = topic_filter(requested.as_ref());
    let metadata = match call.caller.cluster_metadata(&filter, deadline).await {
        Ok(metadata) => metadata,
        Err(error) => return error_response(requested, &call.record_failure(&error)),
    };

    // One transfer at a time, because each briefly blocks the writes of its shard.
    let mut failures_by_shard = BTreeMap::new();
    let mut replica_election_results = Vec::new();
    for lookup in metadata.topics {
        let (topic, partitions, topic_error) = match lookup {
            Ok(view) => (view.topic.name.to_string(), view.partitions, None),
            Err(TopicMissing::Name { name, error }) => {
                (name, Vec::new(), Some(call.record_error(&error)))
            }
            Err(TopicMissing::Id { .. }) => continue,
        };
        let indexes: Vec<i32> = match &requested {
            Some(requested) => requested.get(&topic).into_iter().flatten().copied().collect(),
            None => (0..).take(partitions.len()).collect(),
        };

        let mut partition_result = Vec::new();
        for index in indexes {
            let Some(partition) = usize::try_from(index).ok().and_then(|at| partitions.get(at))
            else {
                let error_code =
                    topic_error.unwrap_or_else(|| call.record_code(ErrorCode::UnknownPartition));
                partition_result
                    .push(PartitionElectionResult { error_code, ..encode_result(index, None) });
                continue;
            };

            if let Entry::Vacant(entry) = failures_by_shard.entry(partition.shard) {
                let result = transfer(call, election_type, partition, deadline).await;
                entry.insert(result.err());
            }
            partition_result
                .push(encode_result(index, failures_by_shard[&partition.shard].as_ref()));
        }

        if requested.is_none() {
            partition_result.retain(|result| result.error_code != KafkaError::ElectionNotNeeded);
        }
        replica_election_results.push(ReplicaElectionResult { topic, partition_result });
    }
    ElectLeadersResponse { replica_election_results, ..Default::default() }
}

/// Transfers the leadership of a partition's shard to its preferred leader.
async fn transfer(
    call: &Call<'_>,
    election_type: i8,
    partition: &PartitionView,
    deadline: Deadline,
) -> Result<(), Failure> {
    let is_unclean = election_type == UNCLEAN;
    let preferred = partition.replicas.first().copied();
    if let Some(leader) = partition.leader
        && (is_unclean || Some(leader) == preferred)
    {
        let message = format!("node {leader} is already the leader");
        return Err(Failure { code: KafkaError::ElectionNotNeeded, message });
    }
    if is_unclean {
        let message =
            "only a majority of the replicas can elect a leader: run `quipu doctor`".to_owned();
        return Err(Failure { code: KafkaError::EligibleLeadersNotAvailable, message });
    }

    let target = preferred
        .ok_or_else(|| call.reject(ErrorCode::LeaderUnknown, "the partition is moving: retry"))?;
    check_deadline(call, deadline)?;
    call.caller.transfer_leader(partition.shard, target, deadline).await.map_err(|error| {
        let failure = call.record_failure(&error);
        if matches!(error.code(), ErrorCode::DeadlineExceeded | ErrorCode::Denied) {
            return failure;
        }
        Failure { code: KafkaError::PreferredLeaderNotAvailable, ..failure }
    })
}

/// The response to an ElectLeaders request that failed as a whole. Version 0 has no error code for
/// the whole request, so each partition repeats the error.
fn error_response(requested: Option<PartitionsByTopic>, failure: &Failure) -> ElectLeadersResponse {
    let topics = requested.into_iter().flatten().map(|(topic, indexes)| {
        let results = indexes.into_iter().map(|index| encode_result(index, Some(failure)));
        ReplicaElectionResult { topic, partition_result: results.collect() }
    });
    let error_code = failure.code;
    let replica_election_results = topics.collect();
    ElectLeadersResponse { error_code, replica_election_results, ..Default::default() }
}

fn encode_result(partition_id: i32, failure: Option<&Failure>) -> PartitionElectionResult {
    PartitionElectionResult {
        partition_id,
        error_code: failure.map_or(KafkaError::None, |failure| failure.code),
        error_message: failure.map(|failure| failure.message.clone()),
    }
}

fn topic_filter(requested: Option<&PartitionsByTopic>) -> TopicFilter {
    match requested {
        Some(topics) => {
            TopicFilter { names: topics.keys().cloned().collect(), ..TopicFilter::default() }
        }
        None => TopicFilter { is_all: true, ..TopicFilter::default() },
    }
}

/// Handles ListPartitionReassignments. Unknown topics and partitions are omitted, as in Kafka.
pub(super) async fn list_moves(
    call: &Call<'_>,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let mut response = ListPartitionReassignmentsResponse::default();
    if let Err(error) = call.caller.require_inspect().await {
        let Failure { code, message } = call.record_failure(&error);
        response.error_code = code;
        response.error_message = Some(message);
        return response;
    }

    let requested = request.topics.map(|topics| {
        merge_partitions(topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)))
    });
    let deadline = call.deadline(request.timeout_ms);
    call.caller.refresh_metadata(deadline).await;
    let filter = topic_filter(requested.as_ref());
    let metadata = match call.caller.cluster_metadata(&filter, deadline).await {
        Ok(metadata) => metadata,
        Err(error) => {
            let Failure { code, message } = call.record_failure(&error);
            response.error_code = code;
            response.error_message = Some(message);
            return response;
        }
    };

    let mut yield_budget = YieldBudget::default();
    for view in metadata.topics {
        let Ok(view) = view else { continue };
        yield_budget.consume(view.partitions.len()).await;
        let name = view.topic.name.to_string();
        let indexes = requested.as_ref().and_then(|requested| requested.get(&name));
        let partitions: Vec<_> = (0..)
            .zip(call.caller.broker().moves_of(&view.topic))
            .filter(|(index, _)| indexes.is_none_or(|indexes| indexes.contains(index)))
            .filter_map(|(index, moving)| Some(reassignment(index, &moving?)))
            .collect();
        if !partitions.is_empty() {
            response.topics.push(OngoingTopicReassignment { name, partitions });
        }
    }
    response
}

fn reassignment(
    partition_index: i32,
    MoveView { from, to, .. }: &MoveView,
) -> OngoingPartitionReassignment {
    let without = |nodes: &[NodeId], others: &[NodeId]| -> Vec<i32> {
        nodes.iter().filter(|node| !others.contains(node)).copied().map(broker_id).collect()
    };
    OngoingPartitionReassignment {
        partition_index,
        replicas: to.iter().copied().map(broker_id).chain(without(from, to)).collect(),
        adding_replicas: without(to, from),
        removing_replicas: without(from, to),
    }
}
