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
    let set = SetPolicy {
        pattern: request.pattern,
        settings: request.config,
        is_validate_only: request.validate_only,
    };
    let described = call.caller.set_policy(&set, call.deadline).await?;
    Ok(v1::SetPolicyResponse {
        policy: Some(policy(&described)),
        error: None,
        shortened_topics: u32::try_from(described.shortened_topics).unwrap_or(u32::MAX),
    })
}

/// Removes a policy.
async fn delete(call: Call, request: v1::DeletePolicyRequest) -> Handled<v1::DeletePolicyResponse> {
    let described =
        call.caller.delete_policy(&request.pattern, request.validate_only, call.deadline).await?;
    Ok(v1::DeletePolicyResponse { policy: Some(policy(&described)), error: None })
}

/// Lists all policies.
async fn list(call: Call, _: v1::ListPoliciesRequest) -> Handled<v1::ListPoliciesResponse> {
    let policies = call.caller.policies(call.deadline).await?;
    Ok(v1::ListPoliciesResponse { policies: policies.iter().map(policy).collect() })
}

fn policy(described: &PolicyDescription) -> v1::Policy {
    let settings = described.policy.settings.iter();
    v1::Policy {
        pattern: described.policy.pattern.to_string(),
        config: settings
            .map(|setting| (setting.key().name().to_owned(), setting.value()))
            .collect(),
        topics: u32::try_from(described.topics).unwrap_or(u32::MAX),
    }
}
