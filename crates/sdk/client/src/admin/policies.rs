//! Policies: settings that topics inherit based on their names.

use quipu_proto::v1;

use super::{Admin, Policy};
use crate::{Error, Result};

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
            config: policy.config,
            validate_only,
            ..<_>::default()
        };
        let response = self.shared.call(action, request).await?;
        Ok((present(response.policy)?, response.shortened_topics))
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
        present(response.policy)
    }

    /// All policies, sorted by pattern.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn list_policies(&self) -> Result<Vec<Policy>> {
        Ok(self.shared.call("list policies", v1::ListPoliciesRequest {}).await?.policies)
    }
}

fn present(policy: Option<Policy>) -> Result<Policy> {
    policy.ok_or_else(|| Error::invalid("the response has no policy"))
}
