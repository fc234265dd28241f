//! The permissions for aliases and the naming rule. An alias grants nothing: clients read and write
//! its topics, and need the permissions on those.

use std::sync::Arc;

use quipu_access::{AccessError, Action};
use quipu_runtime::Deadline;
use quipu_types::TopicName;

use super::audit::AdminCall;
use super::{CLUSTER, Caller, Guarded, Rights};
use crate::AdminError;
use crate::cluster::{ClusterMetadata, TopicFilter};
use crate::names::Alias;

/// The placeholder for each topic of an alias that the caller may not see. If hidden topics were
/// omitted instead, a producer would write to an older topic, and a consumer would skip one. The
/// name is reserved, so its lookup is denied.
const HIDDEN: &str = "__quipu.hidden";

impl Rights<'_> {
    /// The alias with this name, if the caller has `describe` on the name or on one of its topics.
    fn alias(&self, name: &str) -> Option<Alias> {
        let (name, topics) = self.known.image.names.aliases.get_key_value(name)?;
        let may_see = |name: &TopicName| self.allows(Action::Describe, name.as_str());
        if !may_see(name) && !topics.iter().any(may_see) {
            return None;
        }

        let topics = topics
            .iter()
            .map(|topic| Arc::from(if may_see(topic) { topic.as_str() } else { HIDDEN }))
            .collect();
        Some(Alias { name: name.clone(), topics })
    }

    /// Checks `subscribe` on a topic, or on each topic of an alias. An alias that the caller may not
    /// see is denied like any other name.
    pub(super) fn check_subscription(&self, name: &str) -> Result<(), AccessError> {
        if self.alias(name).is_none() {
            self.check(Action::Subscribe, name)?;
        }
        for topic in self.known.image.names.alias(name).unwrap_or_default() {
            self.check_unnamed(Action::Subscribe, topic.as_str())?;
        }
        Ok(())
    }
}

impl Caller {
    /// As [`Self::cluster_metadata`], and also returns the requested names that are aliases. In
    /// place of an alias, the metadata describes its last topic, to which producers write, if the
    /// caller may see that topic.
    ///
    /// # Errors
    /// If the credential has ended.
    pub async fn cluster_metadata_with_aliases(
        &self,
        filter: &TopicFilter,
        deadline: Deadline,
    ) -> Result<(ClusterMetadata, Vec<Alias>), AccessError> {
        let (mut aliases, mut resolved) = self.resolve_aliases(filter)?;
        loop {
            let metadata = self.cluster_metadata(&resolved, deadline).await?;
            // The lookup may have brought this node's image up to date. The aliases must belong to
            // the metadata's version, because clients ignore responses with older versions.
            let aliases_before = aliases;
            (aliases, resolved) = self.resolve_aliases(filter)?;
            if aliases == aliases_before || deadline.is_past(self.clock()) {
                return Ok((metadata, aliases_before));
            }
        }
    }

    /// The aliases that a filter names, and the filter with their last topics instead of them.
    fn resolve_aliases(
        &self,
        filter: &TopicFilter,
    ) -> Result<(Vec<Alias>, TopicFilter), AccessError> {
        let rights = self.rights()?;

        let mut aliases = Vec::new();
        let mut names = Vec::new();
        for name in &filter.names {
            match rights.alias(name) {
                Some(alias) => aliases.push(alias),
                None => names.push(name.clone()),
            }
        }

        for alias in &aliases {
            let Some(last_topic) = alias.topics.last().map(ToString::to_string) else { continue };
            if rights.allows(Action::Describe, &last_topic) && !names.contains(&last_topic) {
                names.push(last_topic);
            }
        }
        Ok((aliases, TopicFilter { names, ids: filter.ids.clone(), is_all: filter.is_all }))
    }

    /// The naming rule, and the aliases that the caller may see, sorted by name. The result includes
    /// every change made before the call, unless the metadata group is unavailable.
    ///
    /// # Errors
    /// If the credential has ended.
    pub async fn describe_names(
        &self,
        deadline: Deadline,
    ) -> Result<(Option<String>, Vec<Alias>), AccessError> {
        self.refresh_metadata(deadline).await;
        let rights = self.rights()?;
        let names = &rights.known.image.names;
        let aliases = names.aliases.keys().filter_map(|name| rights.alias(name.as_str()));
        Ok((names.rule.clone(), aliases.collect()))
    }

    /// Creates an alias, or replaces its topics. Needs `create` on its name, and `alter` on each of
    /// its current and new topics. Dropping the future does not cancel the change.
    ///
    /// # Errors
    /// [`AdminError`]. The call is always safe to retry.
    pub async fn set_alias(
        &self,
        name: &str,
        topics: &[String],
        deadline: Deadline,
    ) -> Result<(), Guarded<AdminError>> {
        let call =
            AdminCall::new("SetAlias", Action::Create, name).detail(format!("topics {topics:?}"));
        self.audited(call, async {
            self.require(Action::Create, name).await?;
            self.refresh_metadata(deadline).await;
            let rights = self.rights()?;
            for topic in rights.known.image.names.alias(name).unwrap_or_default() {
                rights.check_unnamed(Action::Alter, topic.as_str())?;
            }
            for topic in topics {
                rights.check(Action::Alter, topic)?;
            }
            self.broker().set_alias(name, topics, deadline).await.map_err(Guarded::Failed)
        })
        .await
    }

    /// Removes an alias. Needs `delete` on its name. Dropping the future does not cancel the change.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn delete_alias(
        &self,
        name: &str,
        deadline: Deadline,
    ) -> Result<(), Guarded<AdminError>> {
        let call = AdminCall::new("DeleteAlias", Action::Delete, name);
        self.guard_audited(call, self.broker().delete_alias(name, deadline)).await
    }

    /// Sets or removes the naming rule. Needs `operate`. Returns the existing topics that do not
    /// match the rule and that the caller may see. Dropping the future does not cancel the change.
    ///
    /// # Errors
    /// [`AdminError`]. The call is always safe to retry.
    pub async fn set_name_rule(
        &self,
        rule: Option<String>,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> Result<Vec<TopicName>, Guarded<AdminError>> {
        let detail = rule.clone().unwrap_or_else(|| "no rule".to_owned());
        let call = AdminCall::new("SetTopicNameRule", Action::Operate, CLUSTER)
            .detail(detail)
            .dry_run(is_validate_only);
        let rights_before = self.rights();
        let setting = self.broker().set_name_rule(rule, is_validate_only, deadline);
        let mut topics = self.guard_audited(call, setting).await?;

        // The change has succeeded, and an access error would claim that it had no effect.
        let rights = self.rights().or(rights_before)?;
        topics.retain(|name| rights.allows(Action::Describe, name.as_str()));
        Ok(topics)
    }
}
