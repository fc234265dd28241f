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

use super::call::{Call, Failure, in_order, repeated};
use super::config_map::{self, TopicFacts};

pub(super) const LISTED_TWICE: &str = "the request lists this topic more than once";

/// Creates topics. The response lists each of them, in request order.
pub(super) async fn create(call: &Call<'_>, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let deadline = call.deadline(request.timeout_ms);
    let twice = repeated(request.topics.iter().map(|topic| topic.name.as_str()));
    let mut creations = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let new = if twice.contains(topic.name.as_str()) {
            Err(call.reject(ErrorCode::Malformed, LISTED_TWICE))
        } else {
            new_topic(call, topic, request.validate_only)
        };
        creations.push((topic.name.clone(), new));
    }

    let results = creations.into_iter().map(|(name, new)| async move {
        match create_one(call, new, deadline).await {
            Ok(topic) => created(&topic),
            Err(Failure { code, message }) => CreatableTopicResult {
                name,
                error_code: code,
                error_message: Some(message),
                ..Default::default()
            },
        }
    });
    let topics = in_order(results).await;
    CreateTopicsResponse { topics, ..Default::default() }
}

async fn create_one(
    call: &Call<'_>,
    topic: Result<CreateTopic, Failure>,
    deadline: Deadline,
) -> Result<TopicDescription, Failure> {
    let topic = topic?;
    check_deadline(call, deadline)?;
    call.caller.create_topic(&topic, deadline).await.map_err(|error| call.failure(&error))
}

fn new_topic(
    call: &Call<'_>,
    topic: &CreatableTopic,
    is_validate_only: bool,
) -> Result<CreateTopic, Failure> {
    let (partitions, given) = counts(call, topic)?;
    let policy = call.caller.broker().creation_policy(&topic.name);
    let default = policy.partitions.unwrap_or(call.config.default_partitions);
    let partitions = positive(partitions, default).ok_or_else(|| {
        let message = format!("{partitions} partitions are not valid: use 1 or more, or -1");
        call.reject(ErrorCode::InvalidPartitions, message)
    })?;

    let default = policy.replication.unwrap_or_else(|| call.caller.broker().default_replication());
    let replication = positive(given, default.into()).ok_or_else(|| {
        let message = format!("replication factor {given} is not valid: use 1 or more, or -1");
        call.reject(ErrorCode::InvalidReplication, message)
    })?;

    let configs = topic.configs.iter().map(|it| (it.name.as_str(), it.value.as_deref()));
    let config = config_map::settings(configs, u8::try_from(replication).unwrap_or(u8::MAX))
        .map_err(|message| call.reject(ErrorCode::InvalidConfig, message))?;

    // A topic without a factor of its own gets more replicas when a small cluster grows.
    let replication = if given < 0 { 0 } else { replication };
    let name = topic.name.clone();
    let assumed_name_rule = None;
    Ok(CreateTopic { name, partitions, replication, config, is_validate_only, assumed_name_rule })
}

/// The number of partitions and the replication factor. Quipu places replicas itself, so only these
/// counts are taken from a replica assignment.
fn counts(call: &Call<'_>, topic: &CreatableTopic) -> Result<(i32, i32), Failure> {
    let counts = (topic.num_partitions, i32::from(topic.replication_factor));
    let Some(first) = topic.assignments.first() else { return Ok(counts) };
    if counts != (-1, -1) {
        let message = "set either a replica assignment, or the number of partitions and the \
                       replication factor";
        return Err(call.reject(ErrorCode::Malformed, message));
    }

    let replicas = first.broker_ids.len();
    if replicas == 0 || topic.assignments.iter().any(|it| it.broker_ids.len() != replicas) {
        let message = "all partitions must have the same number of replicas, and at least one";
        return Err(call.reject(ErrorCode::InvalidPlacement, message));
    }

    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    Ok((count(topic.assignments.len()), count(replicas)))
}

/// A count from the wire, where -1 selects the default (KIP-464).
fn positive(count: i32, default: u32) -> Option<u32> {
    if count == -1 { Some(default) } else { u32::try_from(count).ok().filter(|count| *count > 0) }
}

fn created(TopicDescription { topic, config, .. }: &TopicDescription) -> CreatableTopicResult {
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
    let by_name = |name| DeleteTopicState { name: Some(name), ..Default::default() };
    let mut topics = request.topics;
    topics.extend(request.topic_names.into_iter().map(by_name));
    let twice = &repeated(topics.iter().map(|topic| (topic.name.clone(), topic.topic_id)));

    let results = topics.into_iter().map(|DeleteTopicState { name, topic_id }| async move {
        let deleted = if twice.contains(&(name.clone(), topic_id)) {
            Err(call.reject(ErrorCode::Malformed, LISTED_TWICE))
        } else {
            delete_one(call, name.clone(), TopicId::new(topic_id), deadline).await
        };
        match deleted {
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

    let responses = in_order(results).await;
    DeleteTopicsResponse { responses, ..Default::default() }
}

async fn delete_one(
    call: &Call<'_>,
    name: Option<String>,
    id: TopicId,
    deadline: Deadline,
) -> Result<(String, TopicId), Failure> {
    check_deadline(call, deadline)?;
    let name = match (name, id.get().is_nil()) {
        (Some(name), true) => name,
        (None, false) => name_of(call, id, deadline).await?,
        (Some(_), false) | (None, true) => {
            return Err(call.reject(ErrorCode::Malformed, "set either the topic's name or its id"));
        }
    };

    let deleted = call.caller.delete_topic(&name, deadline).await;
    deleted.map(|id| (name, id)).map_err(|error| call.failure(&error))
}

async fn name_of(call: &Call<'_>, id: TopicId, deadline: Deadline) -> Result<String, Failure> {
    let filter = TopicFilter { ids: vec![id], ..TopicFilter::default() };
    let mut metadata = call.caller.cluster_metadata(&filter, deadline).await;
    match metadata.topics.pop().expect("one result per id") {
        Ok(view) => Ok(view.topic.name.to_string()),
        Err(TopicMissing::Id { error, .. }) => Err(call.failure(&error)),
        Err(TopicMissing::Name { error, .. }) => Err(call.failure(&error)),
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
