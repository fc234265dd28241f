//! AlterConfigs and IncrementalAlterConfigs: change the settings of topics under Kafka's names.

use std::sync::Arc;

use quipu_broker::topics::{AlterTopic, TopicRecord};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
    AlterableConfig, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource,
    IncrementalAlterConfigsResponse, IncrementalAlterableConfig,
};
use quipu_runtime::Deadline;
use quipu_types::ErrorCode;

use super::call::{Call, Failure, duplicates, run_concurrently};
use super::config_map::{self, Change, Operation, TOPIC_SETTINGS, TopicChanges, TopicFacts};
use super::describe_configs::{NODE, TOPIC, reject_resource_type};
use super::topics::{LISTED_TWICE, check_deadline};

/// What applies to all resources of a request.
#[derive(Clone, Copy)]
struct Options {
    resets_unlisted: bool,
    is_validate_only: bool,
}

/// Handles AlterConfigs. Settings that have no Kafka name keep their values.
pub(super) async fn replace(call: &Call<'_>, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let resources = request.resources.into_iter().map(to_incremental).collect();
    let options = Options { resets_unlisted: true, is_validate_only: request.validate_only };
    let responses = alter_all(call, resources, options).await;
    AlterConfigsResponse { responses, ..Default::default() }
}

/// The resource of IncrementalAlterConfigs that sets the same values.
fn to_incremental(resource: AlterConfigsResource) -> IncrementalAlterConfigsResource {
    let configs = resource.configs.into_iter().map(|AlterableConfig { name, value }| {
        IncrementalAlterableConfig { name, config_operation: Operation::Set as i8, value }
    });
    IncrementalAlterConfigsResource {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        configs: configs.collect(),
    }
}

/// Handles IncrementalAlterConfigs.
pub(super) async fn change(
    call: &Call<'_>,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let options = Options { resets_unlisted: false, is_validate_only: request.validate_only };
    let responses = alter_all(call, request.resources, options).await;
    IncrementalAlterConfigsResponse { responses, ..Default::default() }
}

/// Returns one result per resource, in request order. Each resource is changed atomically.
async fn alter_all(
    call: &Call<'_>,
    resources: Vec<IncrementalAlterConfigsResource>,
    options: Options,
) -> Vec<AlterConfigsResourceResponse> {
    let deadline = call.default_deadline();
    // Appending to a list and subtracting from it start from the setting's current value, so the
    // image must be up to date.
    call.caller.refresh_metadata(deadline).await;
    let topics = look_up(call, &resources, deadline).await;

    let alterations = resources.into_iter().zip(topics).map(|(resource, topic)| async move {
        let result = match topic {
            Ok(topic) => alter(call, &topic, &resource.configs, options, deadline).await,
            Err(failure) => Err(failure),
        };
        let (error_code, error_message) = match result {
            Ok(()) => (KafkaError::None, None),
            Err(Failure { code, message }) => (code, Some(message)),
        };
        let IncrementalAlterConfigsResource { resource_type, resource_name, .. } = resource;
        AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
    });
    run_concurrently(alterations).await
}

/// The topic that each resource names.
async fn look_up(
    call: &Call<'_>,
    resources: &[IncrementalAlterConfigsResource],
    deadline: Deadline,
) -> Vec<Result<Arc<TopicRecord>, Failure>> {
    let names: Vec<&str> = resources
        .iter()
        .filter(|resource| resource.resource_type == TOPIC)
        .map(|resource| resource.resource_name.as_str())
        .collect();
    let duplicate_names = duplicates(names.iter().copied());
    let mut lookups = call.caller.topics_named(names, deadline).await.into_iter();

    let mut topics = Vec::with_capacity(resources.len());
    for resource in resources {
        topics.push(match resource.resource_type {
            TOPIC => {
                let lookup = lookups.next().expect("one result per name");
                if duplicate_names.contains(resource.resource_name.as_str()) {
                    Err(call.reject(ErrorCode::Malformed, LISTED_TWICE))
                } else {
                    lookup.map_err(|error| call.record_failure(&error))
                }
            }
            NODE => {
                let message = "broker settings cannot be changed over the Kafka protocol: change \
                               the node's settings and restart it, or use `quipu policy` for the \
                               defaults of topics";
                Err(call.reject(ErrorCode::Malformed, message))
            }
            other => Err(reject_resource_type(call, other)),
        });
    }
    topics
}

async fn alter(
    call: &Call<'_>,
    topic: &TopicRecord,
    configs: &[IncrementalAlterableConfig],
    options: Options,
    deadline: Deadline,
) -> Result<(), Failure> {
    check_deadline(call, deadline)?;
    let request = convert(call, topic, configs, options)?;
    call.caller
        .alter_topic(&request, deadline)
        .await
        .map_err(|error| call.record_failure(&error))?;
    Ok(())
}

fn convert(
    call: &Call<'_>,
    topic: &TopicRecord,
    configs: &[IncrementalAlterableConfig],
    Options { resets_unlisted, is_validate_only }: Options,
) -> Result<AlterTopic, Failure> {
    let malformed = |message: String| call.reject(ErrorCode::Malformed, message);
    if let Some(name) = duplicates(configs.iter().map(|it| it.name.as_str())).into_iter().min() {
        return Err(malformed(format!("the request lists {name:?} more than once")));
    }

    let mut changes = Vec::with_capacity(configs.len());
    for IncrementalAlterableConfig { name, config_operation, value } in configs {
        let operation = Operation::from_code(*config_operation).ok_or_else(|| {
            malformed(format!("operation {config_operation} on {name:?} is unknown: use 0 to 3"))
        })?;
        changes.push(Change { name, operation, value: value.as_deref() });
    }
    if resets_unlisted {
        for &(name, ..) in TOPIC_SETTINGS {
            let is_listed = configs.iter().any(|config| config.name == name);
            if !is_listed {
                changes.push(Change { name, operation: Operation::Delete, value: None });
            }
        }
    }

    let current_settings = call.caller.settings_of(topic);
    let facts = TopicFacts::of(topic, &current_settings);
    let TopicChanges { set, reset } = config_map::convert_changes(&changes, facts)
        .map_err(|message| call.reject(ErrorCode::InvalidConfig, message))?;
    Ok(AlterTopic { name: topic.name.to_string(), set, reset, is_validate_only })
}
