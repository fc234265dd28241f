//! DescribeConfigs: the settings of topics and of this node, under Kafka's names.

use std::collections::HashSet;

use quipu_broker::topics::YieldBudget;
use quipu_kafka_wire::api::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};
use quipu_types::ErrorCode;

use super::call::{Call, Failure};
use super::config_map::{self, Entry, NodeFacts, Source, TopicFacts};

/// Kafka's resource types.
pub(super) const TOPIC: i8 = 2;
pub(super) const NODE: i8 = 4;
const NODE_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

/// Handles a request. A resource that is listed more than once is described once.
pub(super) async fn handle(
    call: &Call<'_>,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let mut resources = request.resources;
    let mut seen = HashSet::new();
    resources.retain(|it| seen.insert((it.resource_type, it.resource_name.clone())));
    let names: Vec<&str> = resources
        .iter()
        .filter(|resource| resource.resource_type == TOPIC)
        .map(|resource| resource.resource_name.as_str())
        .collect();

    let deadline = call.default_deadline();
    // Refresh the image first. A tool that reads outdated values and writes them back would undo a
    // change that was made through another node.
    if !names.is_empty() {
        call.caller.refresh_metadata(deadline).await;
    }
    let mut topics = call.caller.topics_named(names, deadline).await.into_iter();

    let mut yield_budget = YieldBudget::default();
    let mut results = Vec::with_capacity(resources.len());
    for resource in resources {
        let entries = match resource.resource_type {
            TOPIC => match topics.next().expect("one result per name") {
                Ok(topic) => {
                    let effective = call.caller.settings_of(&topic);
                    Ok(config_map::describe_topic(TopicFacts::of(&topic, &effective)).collect())
                }
                Err(error) => Err(call.record_failure(&error)),
            },
            NODE => node_entries(call, &resource.resource_name).await,
            other => Err(reject_resource_type(call, other)),
        };
        yield_budget.consume(entries.as_ref().map_or(1, Vec::len)).await;
        results.push(encode_result(resource, entries, request.include_synonyms));
    }
    DescribeConfigsResponse { results, ..Default::default() }
}

/// The failure for a resource that is neither a topic nor a node.
pub(super) fn reject_resource_type(call: &Call<'_>, resource_type: i8) -> Failure {
    let advice = match resource_type {
        NODE_LOGGER => "use `quipu node log-level` for the loggers of a node",
        CLIENT_METRICS => "Quipu collects no metrics from clients, so use `quipu top`",
        GROUP => "groups have no settings, so use `quipu group describe` for their state",
        _ => "use a topic",
    };
    let message = format!("resource type {resource_type} is not supported: {advice}");
    call.reject(ErrorCode::Malformed, message)
}

async fn node_entries(call: &Call<'_>, name: &str) -> Result<Vec<Entry>, Failure> {
    call.caller.require_inspect().await.map_err(|error| call.record_failure(&error))?;
    let node = call.caller.node();
    // The empty name requests the settings that were changed for all nodes at run time.
    if name.is_empty() {
        return Ok(Vec::new());
    }
    if name != node.to_string() {
        let message = format!("this is node {node}: send the request to the node that it names");
        return Err(call.reject(ErrorCode::Malformed, message));
    }

    let replication = call.caller.broker().default_replication();
    Ok(config_map::describe_node(&NodeFacts { node, replication, config: call.config }))
}

fn encode_result(
    resource: DescribeConfigsResource,
    entries: Result<Vec<Entry>, Failure>,
    has_synonyms: bool,
) -> DescribeConfigsResult {
    let DescribeConfigsResource { resource_type, resource_name, configuration_keys } = resource;
    let result = DescribeConfigsResult { resource_type, resource_name, ..Default::default() };
    // Kafka treats an empty list like null.
    let keys = configuration_keys.unwrap_or_default();
    let is_requested = |entry: &Entry| keys.is_empty() || keys.iter().any(|key| key == entry.name);
    match entries {
        Ok(entries) => {
            let configs = entries
                .into_iter()
                .filter(is_requested)
                .map(|entry| encode_entry(entry, has_synonyms))
                .collect();
            DescribeConfigsResult { configs, ..result }
        }
        Err(Failure { code, message }) => {
            DescribeConfigsResult { error_code: code, error_message: Some(message), ..result }
        }
    }
}

fn encode_entry(entry: Entry, has_synonyms: bool) -> DescribeConfigsResourceResult {
    let name = entry.name.to_owned();
    let value = Some(entry.value);
    let source = entry.source as i8;

    let mut synonyms = Vec::new();
    if has_synonyms {
        // The first synonym is always the effective value.
        synonyms.push(DescribeConfigsSynonym { name: name.clone(), value: value.clone(), source });
    }

    DescribeConfigsResourceResult {
        name,
        value,
        read_only: entry.is_read_only,
        is_default: entry.source == Source::Default,
        config_source: source,
        synonyms,
        config_type: entry.kind as i8,
        is_sensitive: false,
        documentation: entry.note,
    }
}
