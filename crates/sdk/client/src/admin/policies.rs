//! Policies: settings that topics inherit based on their names.

use quipu_proto::v1;

use super::{Admin, Mode, Policy};
use crate::{Error, Result};

/// The result of setting a policy.
struct PolicyChange {
    policy: Policy,
    /// The number of topics whose retention becomes shorter.
    shortened_topics: u32,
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
        Ok(self.put_policy(policy, Mode::Apply).await?.policy)
    }

    /// What [`Self::set_policy`] would do, as far as the responding node knows.
    ///
    /// # Errors
    /// As [`Self::set_policy`].
    pub async fn preview_set_policy(&self, policy: Policy) -> Result<Policy> {
        Ok(self.put_policy(policy, Mode::Preview).await?.policy)
    }

    /// The number of topics whose retention [`Self::set_policy`] would shorten. Nothing is changed.
    ///
    /// # Errors
    /// As [`Self::set_policy`].
    pub async fn topics_shortened_by(&self, policy: Policy) -> Result<u32> {
        Ok(self.put_policy(policy, Mode::Preview).await?.shortened_topics)
    }

    async fn put_policy(&self, policy: Policy, mode: Mode) -> Result<PolicyChange> {
        let action = format!("set policy {:?}", policy.pattern);
        let request = v1::SetPolicyRequest {
            pattern: policy.pattern,
            config: policy.config,
            validate_only: mode == Mode::Preview,
            ..<_>::default()
        };
        let response = self.shared.call(action, request).await?;
        Ok(PolicyChange {
            policy: require_policy(response.policy)?,
            shortened_topics: response.shortened_topics,
        })
    }

    /// Removes the policy of a pattern and returns it.
    ///
    /// # Errors
    /// `UNKNOWN_POLICY`, `INVALID_POLICY`.
    pub async fn delete_policy(&self, pattern: &str) -> Result<Policy> {
        self.remove_policy(pattern, Mode::Apply).await
    }

    /// What [`Self::delete_policy`] would remove, as far as the responding node knows.
    ///
    /// # Errors
    /// As [`Self::delete_policy`].
    pub async fn preview_delete_policy(&self, pattern: &str) -> Result<Policy> {
        self.remove_policy(pattern, Mode::Preview).await
    }

    async fn remove_policy(&self, pattern: &str, mode: Mode) -> Result<Policy> {
        let action = format!("delete policy {pattern:?}");
        let pattern = pattern.to_owned();
        let request = v1::DeletePolicyRequest {
            pattern,
            validate_only: mode == Mode::Preview,
            ..<_>::default()
        };
        let response = self.shared.call(action, request).await?;
        require_policy(response.policy)
    }

    /// All policies, sorted by pattern.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn list_policies(&self) -> Result<Vec<Policy>> {
        Ok(self.shared.call("list policies", v1::ListPoliciesRequest {}).await?.policies)
    }
}

fn require_policy(policy: Option<Policy>) -> Result<Policy> {
    policy.ok_or_else(|| Error::invalid("the response has no policy"))
}
