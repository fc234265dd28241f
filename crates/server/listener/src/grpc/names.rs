//! Topic aliases, and the rule for the names of new topics.

use quipu_broker::names::Alias;
use quipu_proto::v1;

use super::context::Context;
use super::refusal::Refusal;
use super::{error_map, validate};

/// Creates an alias, or replaces its topics.
pub(super) async fn set_alias(
    context: Context,
    request: v1::SetAliasRequest,
) -> Result<v1::SetAliasResponse, Refusal> {
    validate::count(request.topics.len(), "topics")?;
    let deadline = context.deadline(request.timeout_ms);
    let set = context.caller.set_alias(&request.name, &request.topics, deadline).await;
    Ok(v1::SetAliasResponse { error: set.err().map(|error| error_map::error(&error)) })
}

/// Removes an alias.
pub(super) async fn delete_alias(
    context: Context,
    request: v1::DeleteAliasRequest,
) -> Result<v1::DeleteAliasResponse, Refusal> {
    let deadline = context.deadline(request.timeout_ms);
    let deleted = context.caller.delete_alias(&request.name, deadline).await;
    Ok(v1::DeleteAliasResponse { error: deleted.err().map(|error| error_map::error(&error)) })
}

/// Sets or removes the rule.
pub(super) async fn set_rule(
    context: Context,
    request: v1::SetTopicNameRuleRequest,
) -> Result<v1::SetTopicNameRuleResponse, Refusal> {
    let deadline = context.deadline(request.timeout_ms);
    let set = context.caller.set_name_rule(request.rule, request.validate_only, deadline).await;
    Ok(v1::SetTopicNameRuleResponse {
        mismatched_topics: set.iter().flatten().map(ToString::to_string).collect(),
        error: set.err().map(|error| error_map::error(&error)),
    })
}

/// Returns the rule and the aliases.
pub(super) async fn describe(
    context: Context,
    _: v1::DescribeNamesRequest,
) -> Result<v1::DescribeNamesResponse, Refusal> {
    let (topic_name_rule, aliases) = context.caller.describe_names(context.deadline(0)).await?;
    Ok(v1::DescribeNamesResponse { topic_name_rule, aliases: aliases.iter().map(alias).collect() })
}

/// Converts an alias to its protocol message.
pub(super) fn alias(alias: &Alias) -> v1::Alias {
    let topics = alias.topics.iter().map(ToString::to_string).collect();
    v1::Alias { name: alias.name.to_string(), topics }
}
