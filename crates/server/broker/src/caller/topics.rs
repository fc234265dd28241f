//! The permissions for topics and policies. A name is judged before it is looked up, so a caller
//! cannot find out whether a topic that it may not see exists (KAFKA-3396).

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_access::{AccessError, Action};
use quipu_metadata::{ConfigKey, Origin, Setting, TopicRecord};
use quipu_runtime::Deadline;
use quipu_types::{Offset, TopicId, TopicName};

use super::audit::AdminCall;
use super::{CLUSTER, Caller, Guarded, Rights, allowed_items, merge_results};
use crate::AdminError;
use crate::cluster::{ClusterMetadata, TopicFilter, TopicMissing};
use crate::delete_records::{DeleteRecordsError, DeleteRecordsTarget};
use crate::policies::{PolicyDescription, SetPolicy};
use crate::topics::{
    AddPartitions, AlterTopic, CreateTopic, GrownTopic, LookupError, TopicDescription,
    deletes_sooner,
};

impl Caller {
    /// Creates a topic, and returns once every partition has a serving leader. Needs `create`, or
    /// `subscribe:T` for the topic `T.dlq` with the cluster's settings. Also needs `describe` on the
    /// subjects that its settings name, and `operate` for a dry run with another naming rule.
    ///
    /// # Errors
    /// After `CreatedNotServed`, and after the future was dropped, the topic may exist.
    pub async fn create_topic(
        &self,
        request: &CreateTopic,
        deadline: Deadline,
    ) -> Result<TopicDescription, Guarded<AdminError>> {
        let dead_letter_request = self.dead_letter_topic(request).await;
        let request = dead_letter_request.as_ref().unwrap_or(request);

        let partitions = count_text(request.partitions);
        let replication = count_text(request.replication);
        let config = &request.config;
        let call = AdminCall::new("CreateTopic", Action::Create, &request.name)
            .detail(format!(
                "partitions {partitions}, replication {replication}, settings {config:?}"
            ))
            .dry_run(request.is_validate_only);

        self.audited(call, async {
            if request.assumed_name_rule.is_some() {
                self.require(Action::Operate, CLUSTER).await?;
            }
            if dead_letter_request.is_none() {
                self.require(Action::Create, &request.name).await?;
            }
            self.require_subjects(config).await?;

            let requester = self.requester(&request.name)?;
            let creating = self.broker().create_topic(request, requester, deadline);
            Box::pin(creating).await.map_err(Guarded::Failed)
        })
        .await
    }

    /// Whether the caller has `publish` on a topic. No denial is recorded.
    #[must_use]
    pub fn may_publish(&self, topic: &str) -> bool {
        self.rights().is_ok_and(|rights| rights.allows(Action::Publish, topic))
    }

    /// Deletes a topic, unless its id differs from `expected_id`. Needs `delete`. Dropping the
    /// future does not cancel the deletion.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn delete_topic(
        &self,
        name: &str,
        expected_id: Option<TopicId>,
        deadline: Deadline,
    ) -> Result<TopicId, Guarded<AdminError>> {
        let call = AdminCall::new("DeleteTopic", Action::Delete, name);
        self.guard_audited(call, self.broker().delete_topic(name, expected_id, deadline)).await
    }

    /// Advances the log start of a partition and returns it. Needs `delete`.
    ///
    /// # Errors
    /// [`DeleteRecordsError`]. The call is always safe to retry.
    pub async fn delete_records(
        &self,
        target: &DeleteRecordsTarget,
        deadline: Deadline,
    ) -> Result<Offset, Guarded<DeleteRecordsError>> {
        let before =
            target.before.map_or_else(|| "its end".to_owned(), |offset| format!("offset {offset}"));
        let forced = if target.is_forced { ", forced" } else { "" };
        let call = AdminCall::new("DeleteRecords", Action::Delete, &target.topic)
            .detail(format!("partition {} before {before}{forced}", target.partition));
        self.guard_audited(call, self.broker().delete_records(target, deadline)).await
    }

    /// Adds partitions, and returns once each has a serving leader. Needs `alter`.
    ///
    /// # Errors
    /// After `AddedNotServed`, and after the future was dropped, the partitions may exist.
    pub async fn add_partitions(
        &self,
        request: &AddPartitions,
        deadline: Deadline,
    ) -> Result<GrownTopic, Guarded<AdminError>> {
        let call = AdminCall::new("AddPartitions", Action::Alter, &request.name)
            .detail(format!("{} partitions", request.total))
            .dry_run(request.is_validate_only);
        self.guard_audited(call, self.broker().add_partitions(request, deadline)).await
    }

    /// Changes a topic's settings. Needs `alter`, `describe` on the subjects that the settings
    /// name, and `delete` if events would be deleted sooner.
    ///
    /// # Errors
    /// [`AdminError`]. The call is always safe to retry.
    pub async fn alter_topic(
        &self,
        request: &AlterTopic,
        deadline: Deadline,
    ) -> Result<TopicDescription, Guarded<AdminError>> {
        let call = AdminCall::new("AlterTopic", Action::Alter, &request.name)
            .detail(self.alteration_text(request))
            .dry_run(request.is_validate_only);
        self.audited(call, async {
            let broker = self.broker();
            let name = request.name.as_str();
            self.require(Action::Alter, name).await?;
            self.require_subjects(&request.set).await?;

            let rights = self.rights_for(|rights| rights.allows(Action::Delete, name)).await?;
            let lacks_delete = rights
                .grants
                .as_ref()
                .is_some_and(|grants| !grants.judge(Action::Delete, name).is_allowed());
            if lacks_delete {
                let dry_run = AlterTopic { is_validate_only: true, ..request.clone() };
                let after =
                    broker.alter_topic(&dry_run, deadline).await.map_err(Guarded::Failed)?.topic;
                if self.deletes_sooner(&after) {
                    rights.check(Action::Delete, name)?;
                }
            }

            broker.alter_topic(request, deadline).await.map_err(Guarded::Failed)
        })
        .await
    }

    /// A change of settings for the audit log, with the values that this node knows before it.
    fn alteration_text(&self, AlterTopic { name, set, reset, .. }: &AlterTopic) -> String {
        let image = self.broker().image();
        let mut before = BTreeMap::new();
        if let Some(topic) = TopicName::new(name).ok().and_then(|name| image.topic(&name)) {
            for entry in image.effective(topic).entries(topic.replication) {
                let key = entry.key.to_owned();
                if set.contains_key(&key) || reset.contains(&key) {
                    before.insert(key, entry.value);
                }
            }
        }
        format!("set {set:?}, reset {reset:?}, before {before:?}")
    }

    /// Whether a topic would delete events sooner with the settings from a dry run of
    /// [`Self::alter_topic`] than with its current ones.
    #[must_use]
    pub fn deletes_sooner(&self, after: &TopicRecord) -> bool {
        let image = self.broker().image();
        let Some(before) = image.topic(&after.name) else { return true };
        deletes_sooner(&image.effective(before), &image.effective(after))
    }

    /// Waits until later lookups include every change that any node has completed, unless the
    /// metadata group is unavailable or the deadline passes. Needs no permission.
    pub async fn refresh_metadata(&self, deadline: Deadline) {
        // A cluster of one node applies each change before it responds, so its image is always
        // current. It skips the refresh, which can take 100 ms.
        let mut is_done = self.broker().image().nodes.len() <= 1;
        while !is_done {
            let result = self.broker().node.confirm_for_reader(deadline).await;
            is_done = result.is_ok() || deadline.is_past(self.clock());
        }
    }

    /// Looks up topics by name, and returns one result per name, in order. Each needs `describe`.
    pub async fn topics_named(
        &self,
        names: Vec<&str>,
        deadline: Deadline,
    ) -> Vec<Result<Arc<TopicRecord>, LookupError>> {
        let checks = self.check_names(&names).await;
        let results = self.broker().topics_named(allowed_items(names, &checks), deadline).await;
        merge_results(checks, results, |_, error| Err(error.into()))
    }

    /// The effective settings of a topic that the caller has looked up, each with its origin.
    #[must_use]
    pub fn settings_of(&self, topic: &TopicRecord) -> Vec<(Setting, Origin)> {
        self.broker().image().explained(topic)
    }

    /// Describes all topics that the caller may see.
    /// The result is as fresh as that of [`Self::describe_topics`].
    ///
    /// # Errors
    /// If the credential has ended.
    pub async fn describe_all_topics(
        &self,
        deadline: Deadline,
    ) -> Result<Vec<TopicDescription>, AccessError> {
        self.broker().node.confirm_for_reader(deadline).await?;
        let mut descriptions = self.broker().describe_all_topics().await;
        let rights = self.rights()?;
        descriptions.retain(|it| rights.allows(Action::Describe, it.topic.name.as_str()));
        Ok(descriptions)
    }

    /// Describes the named topics in order, each of which needs `describe`. The result includes
    /// every change made before the call, unless the metadata group is unavailable.
    pub async fn describe_topics(
        &self,
        names: &[String],
        deadline: Deadline,
    ) -> Vec<(String, Result<TopicDescription, LookupError>)> {
        let checks = self.check_names(names).await;
        let allowed = allowed_items(names.iter().cloned(), &checks);
        // If every name is denied, there is no need to wait for current metadata.
        let results = if allowed.is_empty() {
            Vec::new()
        } else {
            self.broker().describe_topics(&allowed, deadline).await
        };
        merge_results(checks, results, |index, error| (names[index].clone(), Err(error.into())))
    }

    /// Returns the nodes, and the leaders of the selected topics. Each topic needs `describe`; a
    /// request for all topics returns those that the caller may see.
    ///
    /// # Errors
    /// If the credential has ended.
    pub async fn cluster_metadata(
        &self,
        filter: &TopicFilter,
        deadline: Deadline,
    ) -> Result<ClusterMetadata, AccessError> {
        if filter.is_all {
            let mut metadata = self.broker().cluster_metadata(filter, deadline).await;
            let rights = self.rights()?;
            metadata.topics.retain(|topic| {
                topic
                    .as_ref()
                    .is_ok_and(|view| rights.allows(Action::Describe, view.topic.name.as_str()))
            });
            return Ok(metadata);
        }

        let name_checks = self.check_names(&filter.names).await;
        let id_checks = self.check_topics(Action::Describe, filter.ids.clone().into_iter()).await;
        // Some responses omit the topics whose check failed, and would then look complete.
        self.rights()?;

        let names = allowed_items(filter.names.iter().cloned(), &name_checks);
        let allowed = TopicFilter {
            names,
            ids: allowed_items(filter.ids.iter().copied(), &id_checks),
            is_all: false,
        };

        let mut metadata = self.broker().cluster_metadata(&allowed, deadline).await;
        let results_by_id = metadata.topics.split_off(allowed.names.len());
        metadata.topics = merge_results(name_checks, metadata.topics, |index, error| {
            Err(TopicMissing::Name { name: filter.names[index].clone(), error: error.into() })
        });
        metadata.topics.extend(merge_results(id_checks, results_by_id, |index, error| {
            Err(TopicMissing::Id { topic: filter.ids[index], error })
        }));
        Ok(metadata)
    }

    /// Creates or replaces a policy. Needs `alter` and `delete` on every name that the pattern can
    /// match, and also `approve` to change `require-ticket`.
    ///
    /// # Errors
    /// [`AdminError`]. The call is always safe to retry.
    pub async fn set_policy(
        &self,
        request: &SetPolicy,
        deadline: Deadline,
    ) -> Result<PolicyDescription, Guarded<AdminError>> {
        let call = AdminCall::new("SetPolicy", Action::Alter, &request.pattern)
            .detail(format!("settings {:?}", request.settings))
            .dry_run(request.is_validate_only);
        self.audited(call, async {
            let ticket_rule = request.settings.get(ConfigKey::RequireTicket.name());
            self.require_for_policy(&request.pattern, ticket_rule, deadline).await?;
            self.broker().set_policy(request, deadline).await.map_err(Guarded::Failed)
        })
        .await
    }

    /// Removes the policy of a pattern. Needs the permissions that [`Self::set_policy`] needs.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn delete_policy(
        &self,
        pattern: &str,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> Result<PolicyDescription, Guarded<AdminError>> {
        let call = AdminCall::new("DeletePolicy", Action::Alter, pattern).dry_run(is_validate_only);
        self.audited(call, async {
            self.require_for_policy(pattern, None, deadline).await?;
            self.broker()
                .delete_policy(pattern, is_validate_only, deadline)
                .await
                .map_err(Guarded::Failed)
        })
        .await
    }

    /// The policies, sorted by pattern. Needs `inspect`. A pattern shows names, so its policy is listed
    /// only with `describe` on the pattern itself, or on a topic that it matches.
    ///
    /// # Errors
    /// If the permission is missing.
    pub async fn policies(
        &self,
        deadline: Deadline,
    ) -> Result<Vec<PolicyDescription>, AccessError> {
        self.require(Action::Inspect, CLUSTER).await?;
        self.broker().node.confirm_for_reader(deadline).await?;
        let mut policies = self.broker().policies();
        let rights = self.rights()?;
        let may_see = |name: &str| rights.allows(Action::Describe, name);
        policies.retain(|PolicyDescription { policy, .. }| {
            let mut names = rights.known.image.topics.values().map(|topic| topic.name.as_str());
            may_see(policy.pattern.as_str())
                || names.any(|name| policy.pattern.is_match(name) && may_see(name))
        });
        Ok(policies)
    }

    async fn check_names(&self, names: &[impl AsRef<str>]) -> Vec<Result<(), AccessError>> {
        let are_sufficient = |rights: &Rights<'_>| {
            names.iter().all(|name| rights.allows(Action::Describe, name.as_ref()))
        };
        let rights = self.rights_for(are_sufficient).await;
        match rights {
            Ok(rights) => {
                names.iter().map(|name| rights.check(Action::Describe, name.as_ref())).collect()
            }
            Err(error) => vec![Err(error); names.len()],
        }
    }

    /// Checks the permissions to set or remove the policy of `pattern`. They include `delete`,
    /// because a policy can shorten retention. `ticket_rule` is the policy's new value of
    /// `require-ticket`, if it has one.
    async fn require_for_policy(
        &self,
        pattern: &str,
        ticket_rule: Option<&String>,
        deadline: Deadline,
    ) -> Result<(), AccessError> {
        self.require_pattern(Action::Alter, pattern).await?;
        self.require_pattern(Action::Delete, pattern).await?;
        if self.changes_ticket_rule(pattern, ticket_rule, deadline).await {
            self.require_pattern(Action::Approve, pattern).await?;
        }
        Ok(())
    }

    /// Checks a permission on every name that a pattern can match.
    async fn require_pattern(&self, action: Action, pattern: &str) -> Result<(), AccessError> {
        match pattern.split_once('*') {
            Some((prefix, _)) => self.require_prefix(action, prefix).await,
            None => self.require(action, pattern).await,
        }
    }
}

/// A requested number of partitions or replicas, for the audit log.
fn count_text(count: u32) -> String {
    if count == 0 { "default".to_owned() } else { count.to_string() }
}
