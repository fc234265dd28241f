//! Policies: settings that topics inherit based on their names.

use std::collections::BTreeMap;

use quipu_proto::v1;
use serde::Serialize;

use super::Admin;
use crate::{Error, Result};

/// Settings that are inherited by all topics whose names match a pattern. Field names are those of
/// the CLI's JSON.
///
/// `*` in the pattern matches any sequence of characters. For each key, a topic's own setting takes
/// precedence, then the policy with the longest prefix before its first `*`, then the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Policy {
    /// The pattern of the topic names to which it applies.
    pub pattern: String,
    /// The settings that topics inherit. The allowed keys are `retention-time`, `retention-bytes`,
    /// `segment-bytes`, `segment-time` and `require-ticket`.
    pub config: BTreeMap<String, String>,
    /// Number of topics that inherit a setting from it. The cluster reports this; it is ignored in
    /// requests.
    pub topics: u32,
}

impl Policy {
    /// A policy that sets nothing yet.
    #[must_use]
    pub fn new(pattern: impl Into<String>) -> Self {
        Self { pattern: pattern.into(), ..Self::default() }
    }

    /// Sets a key: `.set("retention-time", "90d")`.
    #[must_use]
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.config.insert(key.into(), value.into());
        self
    }

    fn from_proto(policy: Option<v1::Policy>) -> Result<Self> {
        policy.map(Self::from).ok_or_else(|| Error::invalid("the response has no policy"))
    }
}

impl From<v1::Policy> for Policy {
    fn from(policy: v1::Policy) -> Self {
        let v1::Policy { pattern, config, topics } = policy;
        Self { pattern, config: config.into_iter().collect(), topics }
    }
}

impl Admin {
    /// Creates a policy, or replaces the policy with the same pattern. It applies immediately, to
    /// both existing and future topics.
    ///
    /// ```no_run
    /// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
    /// use quipu_client::Policy;
    ///
    /// let policy = Policy::new("healthtech.*").set("retention-time", "90d");
    /// let policy = client.admin().set_policy(policy).await?;
    /// println!("{} topics inherit from it", policy.topics);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `INVALID_POLICY`, `INVALID_CONFIG`.
    pub async fn set_policy(&self, policy: Policy) -> Result<Policy> {
        Ok(self.put_policy(policy, false).await?.0)
    }

    /// What [`Self::set_policy`] would do, as far as the responding node knows.
    ///
    /// # Errors
    /// As [`Self::set_policy`].
    pub async fn preview_set_policy(&self, policy: Policy) -> Result<Policy> {
        Ok(self.put_policy(policy, true).await?.0)
    }

    /// The number of topics whose retention [`Self::set_policy`] would shorten. Nothing is changed.
    /// Nodes of earlier releases always report 0.
    ///
    /// # Errors
    /// As [`Self::set_policy`].
    pub async fn topics_shortened_by(&self, policy: Policy) -> Result<u32> {
        Ok(self.put_policy(policy, true).await?.1)
    }

    async fn put_policy(&self, policy: Policy, validate_only: bool) -> Result<(Policy, u32)> {
        let action = format!("set policy {:?}", policy.pattern);
        let request = v1::SetPolicyRequest {
            pattern: policy.pattern,
            config: policy.config.into_iter().collect(),
            validate_only,
            ..<_>::default()
        };
        let response = self.shared.call(action, request).await?;
        Ok((Policy::from_proto(response.policy)?, response.shortened_topics))
    }

    /// Removes the policy of a pattern and returns it.
    ///
    /// # Errors
    /// `UNKNOWN_POLICY`, `INVALID_POLICY`.
    pub async fn delete_policy(&self, pattern: &str) -> Result<Policy> {
        self.remove_policy(pattern, false).await
    }

    /// What [`Self::delete_policy`] would remove, as far as the responding node knows.
    ///
    /// # Errors
    /// As [`Self::delete_policy`].
    pub async fn preview_delete_policy(&self, pattern: &str) -> Result<Policy> {
        self.remove_policy(pattern, true).await
    }

    async fn remove_policy(&self, pattern: &str, validate_only: bool) -> Result<Policy> {
        let action = format!("delete policy {pattern:?}");
        let pattern = pattern.to_owned();
        let request = v1::DeletePolicyRequest { pattern, validate_only, ..<_>::default() };
        let response = self.shared.call(action, request).await?;
        Policy::from_proto(response.policy)
    }

    /// All policies, sorted by pattern.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn list_policies(&self) -> Result<Vec<Policy>> {
        let request = v1::ListPoliciesRequest::default();
        let response = self.shared.call("list policies", request).await?;
        Ok(response.policies.into_iter().map(Policy::from).collect())
    }
}
