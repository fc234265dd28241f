//! CreateTopics and DeleteTopics.

use quipu_broker::cluster::{TopicFilter, TopicMissing};
use quipu_broker::topics::{CreateTopic, TopicDescription};
use quipu_kafka_wire::api::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse, DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest,
    DeleteTopicsResponse,
};
use quipu_runtime::Deadline;
use quipu_types::{ErrorCode, TopicId};

use super::call::{Call, Failure, duplicates, run_concurrently};
use super::config_map::{self, TopicFacts};

pub(super) const LISTED_TWICE: &str = "the request lists this topic more than once";
/// The count on the wire that selects the default (KIP-464).
const DEFAULT_COUNT: i32 = -1;
/// The value of `CreateTopic::replication` that leaves the factor to a policy or to the cluster.
const INHERITED_REPLICATION: u32 = 0;

/// The counts of a new topic as on the wire, where each may be [`DEFAULT_COUNT`].
struct Counts {
    partitions: i32,
    replication: i32,
}

/// Creates topics. The response lists each of them, in request order.
pub(super) async fn create(call: &Call<'_>, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let deadline = call.deadline(request.timeout_ms);
    let duplicate_names = duplicates(request.topics.iter().map(|topic| topic.name.as_str()));
    let mut creations = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let command = if duplicate_names.contains(topic.name.as_str()) {
            Err(call.reject(ErrorCode::Malformed, LISTED_TWICE))
        } else {
            new_topic(call, topic, request.validate_only)
        };
        creations.push((topic.name.clone(), command));
    }

    let futures = creations.into_iter().map(|(name, command)| async move {
        match create_one(call, command, deadline).await {
            Ok(topic) => encode_topic(&topic),
            Err(Failure { code, message }) => CreatableTopicResult {
                name,
                error_code: code,
                error_message: Some(message),
                ..Default::default()
            },
        }
    });
    let topics = run_concurrently(futures).await;
    CreateTopicsResponse { topics, ..Default::default() }
}

async fn create_one(
    call: &Call<'_>,
    topic: Result<CreateTopic, Failure>,
    deadline: Deadline,
) -> Result<TopicDescription, Failure> {
    let topic = topic?;
    check_deadline(call, deadline)?;
    call.caller.create_topic(&topic, deadline).await.map_err(|error| call.record_failure(&error))
}

fn new_topic(
    call: &Call<'_>,
    topic: &CreatableTopic,
    is_validate_only: bool,
) -> Result<CreateTopic, Failure> {
    let requested = requested_counts(call, topic)?;
    let policy = call.caller.broker().creation_policy(&topic.name);
    let default_partitions = policy.partitions.unwrap_or(call.config.default_partitions);
    let partitions =
        count_or_default(requested.partitions, default_partitions).ok_or_else(|| {
            let count = requested.partitions;
            let message = format!("{count} partitions are not valid: use 1 or more, or -1");
            call.reject(ErrorCode::InvalidPartitions, message)
        })?;

    let default_replication =
        policy.replication.unwrap_or_else(|| call.caller.broker().default_replication());
    let replication = count_or_default(requested.replication, default_replication.into())
        .ok_or_else(|| {
            let factor = requested.replication;
            let message = format!("replication factor {factor} is not valid: use 1 or more, or -1");
            call.reject(ErrorCode::InvalidReplication, message)
        })?;

    let configs =
        topic.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
    let config = config_map::settings(configs, u8::try_from(replication).unwrap_or(u8::MAX))
        .map_err(|message| call.reject(ErrorCode::InvalidConfig, message))?;

    // Do not store the default factor as the topic's own. A topic that inherits its factor gets
    // more replicas when a small cluster grows.
    let replication =
        if requested.replication == DEFAULT_COUNT { INHERITED_REPLICATION } else { replication };
    Ok(CreateTopic {
        name: topic.name.clone(),
        partitions,
        replication,
        config,
        is_validate_only,
        assumed_name_rule: None,
    })
}

/// The number of partitions and the replication factor. Quipu places replicas itself, so only these
/// counts are taken from a replica assignment.
fn requested_counts(call: &Call<'_>, topic: &CreatableTopic) -> Result<Counts, Failure> {
    let counts =
        Counts { partitions: topic.num_partitions, replication: topic.replication_factor.into() };
    let Some(first) = topic.assignments.first() else { return Ok(counts) };
    if counts.partitions != DEFAULT_COUNT || counts.replication != DEFAULT_COUNT {
        let message = "set either a replica assignment, or the number of partitions and the \
                       replication factor";
        return Err(call.reject(ErrorCode::Malformed, message));
    }

    let replicas = first.broker_ids.len();
    if replicas == 0
        || topic.assignments.iter().any(|assignment| assignment.broker_ids.len() != replicas)
    {
        let message = "all partitions must have the same number of replicas, and at least one";
        return Err(call.reject(ErrorCode::InvalidPlacement, message));
    }

    Ok(Counts {
        partitions: i32::try_from(topic.assignments.len()).unwrap_or(i32::MAX),
        replication: i32::try_from(replicas).unwrap_or(i32::MAX),
    })
}

/// A count from the wire, or `None` if it is invalid.
fn count_or_default(count: i32, default: u32) -> Option<u32> {
    match count {
        DEFAULT_COUNT => Some(default),
        1.. => Some(count.cast_unsigned()),
        _ => None,
    }
}

fn encode_topic(TopicDescription { topic, config, .. }: &TopicDescription) -> CreatableTopicResult {
    let facts = TopicFacts::of(topic, config);
    let configs = config_map::describe_topic(facts).map(|entry| CreatableTopicConfigs {
        name: entry.name.to_owned(),
        value: Some(entry.value),
        read_only: entry.is_read_only,
        config_source: entry.source as i8,
        is_sensitive: false,
    });
    CreatableTopicResult {
        name: topic.name.to_string(),
        topic_id: topic.id.get(),
        num_partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
        replication_factor: topic.replication.into(),
        configs: configs.collect(),
        ..Default::default()
    }
}

/// Deletes topics. The response lists each of them, in request order.
pub(super) async fn delete(call: &Call<'_>, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let deadline = call.deadline(request.timeout_ms);
    let mut topics = request.topics;
    for name in request.topic_names {
        topics.push(DeleteTopicState { name: Some(name), ..Default::default() });
    }
    let duplicate_topics =
        &duplicates(topics.iter().map(|topic| (topic.name.clone(), topic.topic_id)));

    let deletions = topics.into_iter().map(|DeleteTopicState { name, topic_id }| async move {
        let result = if duplicate_topics.contains(&(name.clone(), topic_id)) {
            Err(call.reject(ErrorCode::Malformed, LISTED_TWICE))
        } else {
            delete_one(call, name.clone(), TopicId::new(topic_id), deadline).await
        };
        match result {
            Ok((name, id)) => {
                DeletableTopicResult { name: Some(name), topic_id: id.get(), ..Default::default() }
            }
            Err(Failure { code, message }) => DeletableTopicResult {
                name,
                topic_id,
                error_code: code,
                error_message: Some(message),
            },
        }
    });

    let responses = run_concurrently(deletions).await;
    DeleteTopicsResponse { responses, ..Default::default() }
}

async fn delete_one(
    call: &Call<'_>,
    name: Option<String>,
    id: TopicId,
    deadline: Deadline,
) -> Result<(String, TopicId), Failure> {
    check_deadline(call, deadline)?;
    let expected_id = if id.get().is_nil() { None } else { Some(id) };
    let name = match (name, expected_id) {
        (Some(name), None) => name,
        (None, Some(id)) => name_of(call, id, deadline).await?,
        _ => {
            return Err(call.reject(ErrorCode::Malformed, "set either the topic's name or its id"));
        }
    };

    let deleted_id = call
        .caller
        .delete_topic(&name, expected_id, deadline)
        .await
        .map_err(|error| call.record_failure(&error))?;
    Ok((name, deleted_id))
}

async fn name_of(call: &Call<'_>, id: TopicId, deadline: Deadline) -> Result<String, Failure> {
    let filter = TopicFilter { ids: vec![id], ..TopicFilter::default() };
    let mut metadata = call
        .caller
        .cluster_metadata(&filter, deadline)
        .await
        .map_err(|error| call.record_failure(&error))?;
    match metadata.topics.pop().expect("one result per id") {
        Ok(view) => Ok(view.topic.name.to_string()),
        Err(TopicMissing::Id { error, .. }) => Err(call.record_failure(&error)),
        Err(TopicMissing::Name { error, .. }) => Err(call.record_failure(&error)),
    }
}

/// Prevents a long request from starting more changes after its client has stopped waiting.
pub(super) fn check_deadline(call: &Call<'_>, deadline: Deadline) -> Result<(), Failure> {
    if deadline.is_past(call.caller.clock()) {
        let message = "the request timed out before this topic was processed";
        return Err(call.reject(ErrorCode::DeadlineExceeded, message));
    }
    Ok(())
}
