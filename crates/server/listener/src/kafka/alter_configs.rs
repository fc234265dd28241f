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

use super::call::{Call, Failure, in_order, repeated};
use super::config_map::{self, Operation, TOPIC_SETTINGS, TopicFacts};
use super::describe_configs::{NODE, TOPIC};
use super::topics::{LISTED_TWICE, check_deadline};

/// What applies to all resources of a request.
#[derive(Clone, Copy)]
struct Options {
    resets_unlisted: bool,
    is_validate_only: bool,
}

/// Handles AlterConfigs. Settings that have no Kafka name keep their values.
pub(super) async fn replace(call: &Call<'_>, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let set = |AlterableConfig { name, value }| IncrementalAlterableConfig {
        name,
        config_operation: Operation::Set as i8,
        value,
    };
    let incremental = |resource: AlterConfigsResource| IncrementalAlterConfigsResource {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        configs: resource.configs.into_iter().map(set).collect(),
    };
    let resources = request.resources.into_iter().map(incremental).collect();

    let options = Options { resets_unlisted: true, is_validate_only: request.validate_only };
    let responses = alter_all(call, resources, options).await;
    AlterConfigsResponse { responses, ..Default::default() }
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
    let deadline = call.deadline(0);
    // Appending and subtracting start from the current value.
    call.caller.refresh_metadata(deadline).await;
    let topics = look_up(call, &resources, deadline).await;

    let results = resources.into_iter().zip(topics).map(|(resource, topic)| async move {
        let altered = match topic {
            Ok(topic) => alter(call, &topic, &resource.configs, options, deadline).await,
            Err(failure) => Err(failure),
        };
        let (error_code, error_message) = match altered {
            Ok(()) => (KafkaError::None, None),
            Err(Failure { code, message }) => (code, Some(message)),
        };
        let IncrementalAlterConfigsResource { resource_type, resource_name, .. } = resource;
        AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
    });
    in_order(results).await
}

/// The topic that each resource names.
async fn look_up(
    call: &Call<'_>,
    resources: &[IncrementalAlterConfigsResource],
    deadline: Deadline,
) -> Vec<Result<Arc<TopicRecord>, Failure>> {
    let names = resources.iter().filter(|it| it.resource_type == TOPIC);
    let names: Vec<&str> = names.map(|it| it.resource_name.as_str()).collect();
    let twice = repeated(names.iter().copied());
    let mut topics = call.caller.topics_named(names, deadline).await.into_iter();

    let topic = |resource: &IncrementalAlterConfigsResource| match resource.resource_type {
        TOPIC => {
            let found = topics.next().expect("one result per name");
            if twice.contains(resource.resource_name.as_str()) {
                return Err(call.reject(ErrorCode::Malformed, LISTED_TWICE));
            }
            found.map_err(|error| call.failure(&error))
        }
        NODE => {
            let message = "broker settings cannot be changed over the Kafka protocol: change the \
                           node's settings and restart it, or use `quipu policy` for the defaults \
                           of topics";
            Err(call.reject(ErrorCode::Malformed, message))
        }
        other => {
            let message = format!("resource type {other} is not supported: use a topic");
            Err(call.reject(ErrorCode::Malformed, message))
        }
    };
    resources.iter().map(topic).collect()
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
    let altered = call.caller.alter_topic(&request, deadline).await;
    altered.map(drop).map_err(|error| call.failure(&error))
}

fn convert(
    call: &Call<'_>,
    topic: &TopicRecord,
    configs: &[IncrementalAlterableConfig],
    Options { resets_unlisted, is_validate_only }: Options,
) -> Result<AlterTopic, Failure> {
    let malformed = |message: String| call.reject(ErrorCode::Malformed, message);
    if let Some(name) = repeated(configs.iter().map(|it| it.name.as_str())).into_iter().min() {
        return Err(malformed(format!("the request lists {name:?} more than once")));
    }

    let mut changes = Vec::with_capacity(configs.len());
    for IncrementalAlterableConfig { name, config_operation, value } in configs {
        let operation = Operation::from_code(*config_operation).ok_or_else(|| {
            malformed(format!("operation {config_operation} on {name:?} is unknown: use 0 to 3"))
        })?;
        changes.push((name.as_str(), operation, value.as_deref()));
    }
    if resets_unlisted {
        let names = TOPIC_SETTINGS.iter().map(|(name, ..)| *name);
        let unlisted = names.filter(|name| configs.iter().all(|it| it.name != *name));
        changes.extend(unlisted.map(|name| (name, Operation::Delete, None)));
    }

    let current = call.caller.settings_of(topic);
    let (set, reset) = config_map::changes(&changes, TopicFacts::of(topic, &current))
        .map_err(|message| call.reject(ErrorCode::InvalidConfig, message))?;
    Ok(AlterTopic { name: topic.name.to_string(), set, reset, is_validate_only })
}
