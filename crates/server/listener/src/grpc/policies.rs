//! Policies: settings that topics inherit based on their names.

use quipu_broker::policies::{PolicyDescription, SetPolicy};
use quipu_proto::v1;

use super::call::{Call, Handled};
use super::methods::Methods;

/// Adds the handlers of this file.
pub(super) fn register(methods: &mut Methods) {
    methods.unary(set).unary(delete).unary(list);
}

/// Creates or replaces a policy.
async fn set(call: Call, request: v1::SetPolicyRequest) -> Handled<v1::SetPolicyResponse> {
    let command = SetPolicy {
        pattern: request.pattern,
        settings: request.config,
        is_validate_only: request.validate_only,
    };
    let description = call.caller.set_policy(&command, call.deadline).await?;
    Ok(v1::SetPolicyResponse {
        policy: Some(encode_policy(&description)),
        error: None,
        shortened_topics: u32::try_from(description.shortened_topics).unwrap_or(u32::MAX),
    })
}

/// Removes a policy.
async fn delete(call: Call, request: v1::DeletePolicyRequest) -> Handled<v1::DeletePolicyResponse> {
    let description =
        call.caller.delete_policy(&request.pattern, request.validate_only, call.deadline).await?;
    Ok(v1::DeletePolicyResponse { policy: Some(encode_policy(&description)), error: None })
}

/// Lists all policies.
async fn list(call: Call, _: v1::ListPoliciesRequest) -> Handled<v1::ListPoliciesResponse> {
    let policies = call.caller.policies(call.deadline).await?;
    Ok(v1::ListPoliciesResponse { policies: policies.iter().map(encode_policy).collect() })
}

fn encode_policy(description: &PolicyDescription) -> v1::Policy {
    v1::Policy {
        pattern: description.policy.pattern.to_string(),
        config: description
            .policy
            .settings
            .iter()
            .map(|setting| (setting.key().name().to_owned(), setting.value()))
            .collect(),
        topics: u32::try_from(description.topics).unwrap_or(u32::MAX),
    }
}
