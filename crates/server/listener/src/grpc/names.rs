//! Topic aliases, and the rule for the names of new topics.

use quipu_broker::names::Alias;
use quipu_proto::v1;

use super::call::{Call, Handled};
use super::methods::Methods;
use super::validate;

/// Adds the handlers of this file.
pub(super) fn register(methods: &mut Methods) {
    methods.unary(set_alias).unary(delete_alias).unary(set_rule).unary(describe);
}

/// Creates an alias, or replaces its topics.
async fn set_alias(call: Call, request: v1::SetAliasRequest) -> Handled<v1::SetAliasResponse> {
    validate::count(request.topics.len(), "topics")?;
    call.caller.set_alias(&request.name, &request.topics, call.deadline).await?;
    Ok(v1::SetAliasResponse::default())
}

/// Removes an alias.
async fn delete_alias(
    call: Call,
    request: v1::DeleteAliasRequest,
) -> Handled<v1::DeleteAliasResponse> {
    call.caller.delete_alias(&request.name, call.deadline).await?;
    Ok(v1::DeleteAliasResponse::default())
}

/// Sets or removes the rule.
async fn set_rule(
    call: Call,
    request: v1::SetTopicNameRuleRequest,
) -> Handled<v1::SetTopicNameRuleResponse> {
    let mismatched_names =
        call.caller.set_name_rule(request.rule, request.validate_only, call.deadline).await?;
    let mismatched_topics = mismatched_names.iter().map(ToString::to_string).collect();
    Ok(v1::SetTopicNameRuleResponse { mismatched_topics, error: None })
}

/// Returns the rule and the aliases.
async fn describe(call: Call, _: v1::DescribeNamesRequest) -> Handled<v1::DescribeNamesResponse> {
    let (topic_name_rule, aliases) = call.caller.describe_names(call.deadline).await?;
    Ok(v1::DescribeNamesResponse {
        topic_name_rule,
        aliases: aliases.iter().map(encode_alias).collect(),
    })
}

/// Converts an alias to its protocol message.
pub(super) fn encode_alias(alias: &Alias) -> v1::Alias {
    let topics = alias.topics.iter().map(ToString::to_string).collect();
    v1::Alias { name: alias.name.to_string(), topics }
}
