//! The permissions for topics and policies. A name is judged before it is looked up, so a caller
//! cannot find out whether a topic that it may not see exists (KAFKA-3396).

use std::sync::Arc;

use quipu_access::{AccessError, Action};
use quipu_metadata::{ConfigKey, Origin, Setting, TopicRecord};
use quipu_runtime::Deadline;
use quipu_types::{Offset, TopicId};

use super::audit::Act;
use super::{Caller, Guarded, Rights, merged, passed};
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
        let of_reader = self.dead_letter_topic(request).await;
        let request = of_reader.as_ref().unwrap_or(request);

        let CreateTopic { partitions, replication, config, .. } = request;
        let [partitions, replication] = [partitions, replication]
            .map(|count| if *count == 0 { "default".into() } else { count.to_string() });
        let act = Act::new("CreateTopic", Action::Create, &request.name)
            .detail(format!(
                "partitions {partitions}, replication {replication}, settings {config:?}"
            ))
            .dry_run(request.is_validate_only);

        self.audited(act, async {
            if request.assumed_name_rule.is_some() {
                self.require(Action::Operate, "").await?;
            }
            if of_reader.is_none() {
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
        self.rights().is_ok_and(|rights| rights.allow(Action::Publish, topic))
    }

    /// Deletes a topic. Needs `delete`. Dropping the future does not cancel the deletion.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn delete_topic(
        &self,
        name: &str,
        deadline: Deadline,
    ) -> Result<TopicId, Guarded<AdminError>> {
        let act = Act::new("DeleteTopic", Action::Delete, name);
        self.perform(act, self.broker().delete_topic(name, deadline)).await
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
            target.before.map_or_else(|| "its end".to_owned(), |it| format!("offset {it}"));
        let act = Act::new("DeleteRecords", Action::Delete, &target.topic)
            .detail(format!("partition {} before {before}", target.partition));
        self.perform(act, self.broker().delete_records(target, deadline)).await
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
        let act = Act::new("AddPartitions", Action::Alter, &request.name)
            .detail(format!("{} partitions", request.total))
            .dry_run(request.is_validate_only);
        self.perform(act, self.broker().add_partitions(request, deadline)).await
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
        let act = Act::new("AlterTopic", Action::Alter, &request.name)
            .detail(format!("set {:?}, reset {:?}", request.set, request.reset))
            .dry_run(request.is_validate_only);
        self.audited(act, async {
            let broker = self.broker();
            let name = request.name.as_str();
            self.require(Action::Alter, name).await?;
            self.require_subjects(&request.set).await?;

            let rights = self.rights_for(|rights| rights.allow(Action::Delete, name)).await?;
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

    /// Whether a topic would delete events sooner with the settings from a dry run of
    /// [`Self::alter_topic`] than with its current ones.
    #[must_use]
    pub fn deletes_sooner(&self, after: &TopicRecord) -> bool {
        let image = self.broker().image();
        let before = image.topic(&after.name).map(|before| image.effective(before));
        before.is_none_or(|before| deletes_sooner(&before, &image.effective(after)))
    }

    /// Waits until later lookups include every change that any node has completed, unless the
    /// metadata group is unavailable. Needs no permission.
    pub async fn refresh_metadata(&self, deadline: Deadline) {
        // A single node applies a change before it responds, and a refresh can take 100 ms.
        if self.broker().image().nodes.len() > 1 {
            self.broker().node.confirm_for_reader(deadline).await;
        }
    }

    /// Looks up topics by name, and returns one result per name, in order. Each needs `describe`.
    pub async fn topics_named(
        &self,
        names: Vec<&str>,
        deadline: Deadline,
    ) -> Vec<Result<Arc<TopicRecord>, LookupError>> {
        let checks = self.check_names(&names).await;
        let found = self.broker().topics_named(passed(names, &checks), deadline).await;
        merged(checks, found, |_, error| Err(error.into()))
    }

    /// The effective settings of a topic that the caller has looked up, each with its origin.
    #[must_use]
    pub fn settings_of(&self, topic: &TopicRecord) -> Vec<(Setting, Origin)> {
        self.broker().image().explained(topic)
    }

    /// Describes the named topics in order, each of which needs `describe`. Without names, describes
    /// all topics that the caller may see. The result includes every change made before the call,
    /// unless the metadata group is unavailable.
    pub async fn describe_topics(
        &self,
        names: &[String],
        deadline: Deadline,
    ) -> Vec<(String, Result<TopicDescription, LookupError>)> {
        if names.is_empty() {
            let mut all = self.broker().describe_topics(&[], deadline).await;
            let rights = self.rights();
            all.retain(|(name, _)| {
                rights.as_ref().is_ok_and(|it| it.allow(Action::Describe, name))
            });
            return all;
        }

        let checks = self.check_names(names).await;
        let allowed = passed(names.iter().cloned(), &checks);
        // An empty list would select all topics.
        let found = match allowed[..] {
            [] => Vec::new(),
            _ => self.broker().describe_topics(&allowed, deadline).await,
        };
        merged(checks, found, |at, error| (names[at].clone(), Err(error.into())))
    }

    /// Returns the nodes, and the leaders of the selected topics. Each topic needs `describe`; a
    /// request for all topics returns those that the caller may see.
    pub async fn cluster_metadata(
        &self,
        filter: &TopicFilter,
        deadline: Deadline,
    ) -> ClusterMetadata {
        if filter.is_all {
            let mut metadata = self.broker().cluster_metadata(filter, deadline).await;
            let rights = self.rights();
            metadata.topics.retain(|found| match (&rights, found) {
                (Ok(rights), Ok(view)) => rights.allow(Action::Describe, view.topic.name.as_str()),
                _ => false,
            });
            return metadata;
        }

        let by_name = self.check_names(&filter.names).await;
        let by_id = self.check_topics(Action::Describe, filter.ids.clone().into_iter()).await;
        let names = passed(filter.names.iter().cloned(), &by_name);
        let allowed =
            TopicFilter { names, ids: passed(filter.ids.iter().copied(), &by_id), is_all: false };

        let mut metadata = self.broker().cluster_metadata(&allowed, deadline).await;
        let with_ids = metadata.topics.split_off(allowed.names.len());
        metadata.topics = merged(by_name, metadata.topics, |at, error| {
            Err(TopicMissing::Name { name: filter.names[at].clone(), error: error.into() })
        });
        let refused = |at: usize, error| Err(TopicMissing::Id { topic: filter.ids[at], error });
        metadata.topics.extend(merged(by_id, with_ids, refused));
        metadata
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
        let act = Act::new("SetPolicy", Action::Alter, &request.pattern)
            .detail(format!("settings {:?}", request.settings))
            .dry_run(request.is_validate_only);
        self.audited(act, async {
            let ticket_rule = request.settings.get(ConfigKey::RequireTicket.name());
            self.require_for_policy(&request.pattern, ticket_rule, deadline).await?;
            self.broker().set_policy(request, deadline).await.map_err(Guarded::Failed)
        })
        .await
    }

    /// Removes the policy of a pattern. Needs the same as [`Self::set_policy`].
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn delete_policy(
        &self,
        pattern: &str,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> Result<PolicyDescription, Guarded<AdminError>> {
        let act = Act::new("DeletePolicy", Action::Alter, pattern).dry_run(is_validate_only);
        self.audited(act, async {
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
        self.require(Action::Inspect, "").await?;
        let mut policies = self.broker().policies(deadline).await;
        let rights = self.rights()?;
        let sees = |name: &str| rights.allow(Action::Describe, name);
        policies.retain(|PolicyDescription { policy, .. }| {
            let mut names = rights.known.image.topics.values().map(|topic| topic.name.as_str());
            sees(policy.pattern.as_str()) || names.any(|it| policy.pattern.is_match(it) && sees(it))
        });
        Ok(policies)
    }

    async fn check_names(&self, names: &[impl AsRef<str>]) -> Vec<Result<(), AccessError>> {
        let suffice = |rights: &Rights<'_>| {
            names.iter().all(|it| rights.allow(Action::Describe, it.as_ref()))
        };
        let rights = self.rights_for(suffice).await;
        let check =
            |name: &str| rights.as_ref().map_err(Clone::clone)?.check(Action::Describe, name);
        names.iter().map(|name| check(name.as_ref())).collect()
    }

    /// A policy sets retention, so any change of it may delete events. `ticket_rule` is its new value
    /// of `require-ticket`.
    async fn require_for_policy(
        &self,
        pattern: &str,
        ticket_rule: Option<&String>,
        deadline: Deadline,
    ) -> Result<(), AccessError> {
        for action in [Action::Alter, Action::Delete, Action::Approve] {
            if action == Action::Approve
                && !self.changes_ticket_rule(pattern, ticket_rule, deadline).await
            {
                break;
            }

            let Some((prefix, _)) = pattern.split_once('*') else {
                self.require(action, pattern).await?;
                continue;
            };
            let suffice = |rights: &Rights<'_>| {
                rights.holds(|it| it.judge_prefix(action, prefix).is_allowed())
            };
            let rights = self.rights_for(suffice).await?;
            rights
                .check_with(action, &format!("{prefix}*"), |it| it.judge_prefix(action, prefix))?;
        }
        Ok(())
    }
}
