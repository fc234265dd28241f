//! Computes the changes that a topology file requires. The cluster validates each of them in a dry
//! run.

mod access;
mod names;
mod queues;
mod quotas;
mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quipu_client::queue::{NewQueue, Queue};
use quipu_client::{AccessChange, Admin, NewTopic, Policy, TopicChange, TopicDescription};
use quipu_insight::flows;
use serde::Serialize;

use self::queues::TopicState;
use super::topology::{PolicySpec, TopicSpec, Topology, own_settings};

/// What happens to the items and settings that the file does not list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Undeclared {
    Keep,
    Prune,
}

/// The planned changes in execution order, and the items that cannot be applied.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) changes: Vec<Planned>,
    pub(super) refused: Vec<Refused>,
    /// Number of declared items that already match the file.
    pub(super) unchanged: usize,
    /// The items and settings that the file does not list. They are kept.
    pub(super) undeclared: Vec<String>,
}

/// A change and the step that performs it.
#[derive(Debug)]
pub(super) struct Planned {
    pub(super) change: Change,
    pub(super) step: Step,
}

/// A change as it is shown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Change {
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) action: Action,
    pub(super) details: Vec<Detail>,
}

/// What a change does to its item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Create,
    Change,
    Delete,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Create => "create",
            Self::Change => "change",
            Self::Delete => "delete",
        })
    }
}

/// One changed value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Detail {
    pub(super) key: String,
    pub(super) before: Option<String>,
    pub(super) after: Option<String>,
}

/// A declared item that cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Refused {
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) reason: String,
}

/// The requests that perform one change.
#[derive(Debug)]
pub(super) enum Step {
    SetPolicy(Policy),
    CreateTopic(NewTopic),
    ChangeTopic {
        name: String,
        replication: Option<u32>,
        partitions: Option<u32>,
        settings: Option<TopicChange>,
    },
    CreateQueue(NewQueue),
    ChangeQueue(NewQueue),
    DeleteQueue(Queue),
    DeleteTopic(String),
    DeletePolicy(String),
    Access(AccessChange),
    SetNameRule(Option<String>),
    SetAlias {
        name: String,
        topics: Vec<String>,
        removes_topics: bool,
    },
    DeleteAlias(String),
}

impl Step {
    /// The topic, if the step creates or changes one topic or one of its queues.
    pub(super) fn topic(&self) -> Option<&str> {
        match self {
            Self::CreateTopic(topic) => Some(topic.name.as_str()),
            Self::ChangeTopic { name, .. } => Some(name.as_str()),
            Self::CreateQueue(queue) | Self::ChangeQueue(queue) => Some(queue.topic.as_str()),
            Self::SetPolicy(_)
            | Self::DeleteQueue(_)
            | Self::DeleteTopic(_)
            | Self::DeletePolicy(_)
            | Self::Access(_)
            | Self::SetNameRule(_)
            | Self::SetAlias { .. }
            | Self::DeleteAlias(_) => None,
        }
    }

    /// Whether the step deletes something.
    pub(super) const fn deletes(&self) -> bool {
        matches!(
            self,
            Self::DeleteTopic(_)
                | Self::DeleteQueue(_)
                | Self::DeletePolicy(_)
                | Self::DeleteAlias(_)
                | Self::Access(AccessChange::DeleteQuota(_))
                | Self::SetAlias { removes_topics: true, .. }
                | Self::Access(
                    AccessChange::DeleteRole(_)
                        | AccessChange::DeleteUser(_)
                        | AccessChange::DeleteIssuer(_)
                        | AccessChange::DeleteGroup(_)
                )
        )
    }
}

const TOPIC: &str = "topic";
const POLICY: &str = "policy";

/// Compares a cluster with the declared topology. The naming rule and policies come first, so that
/// they apply to new topics from the start. Deletions come last.
///
/// # Errors
/// If the cluster is unavailable. An item that the cluster rejects is not an error: it is added to
/// the plan's `refused` list.
pub(super) async fn plan(
    admin: &Admin,
    topology: &Topology,
    undeclared: Undeclared,
) -> quipu_client::Result<Plan> {
    let mut plan = Plan::default();
    let new_rule = plan.compare_name_rule(admin, topology).await?;

    let policies = admin.list_policies().await?;
    let policies: BTreeMap<&str, &Policy> =
        policies.iter().map(|policy| (policy.pattern.as_str(), policy)).collect();
    for spec in &topology.policies {
        let present = policies.get(spec.pattern.as_str()).copied();
        if undeclared == Undeclared::Keep
            && let Some(present) = present
        {
            plan.keep_settings(POLICY, &spec.pattern, present.config.keys(), &spec.config);
        }
        let wanted = wanted_policy(spec, present, undeclared);
        let preview = admin.preview_set_policy(wanted).await;
        plan.add_preview(POLICY, &spec.pattern, preview, |policy| policy_change(present, policy))?;
    }

    let changed_policy_keys: BTreeSet<String> = plan
        .changes
        .iter()
        .flat_map(|planned| &planned.change.details)
        .map(|detail| detail.key.clone())
        .collect();
    let topics = admin.list_topics().await?;
    let topics: BTreeMap<&str, &TopicDescription> =
        topics.iter().map(|topic| (topic.name.as_str(), topic)).collect();
    let mut queue_deletions = Vec::new();
    for spec in &topology.topics {
        let state = match topics.get(spec.name.as_str()) {
            None => {
                let new = new_topic(spec);
                let preview = match new_rule {
                    Some(rule) => admin.preview_topic_under_rule(new.clone(), Some(rule)).await,
                    None => admin.create_topic(new.clone().validate_only()).await,
                };
                let is_compacted = preview
                    .iter()
                    .flat_map(|description| &description.config)
                    .any(|it| it.key == "cleanup-policy" && it.value.contains("compact"));
                plan.add_preview(TOPIC, &spec.name, preview, |description| {
                    Some(creation(new, &description, &changed_policy_keys))
                })?;
                TopicState::New { is_compacted }
            }
            Some(present) => {
                plan.compare_topic(admin, spec, present, undeclared).await?;
                TopicState::Existing
            }
        };
        queue_deletions.extend(plan.compare_queues(admin, spec, state, undeclared).await?);
    }

    let existing = topics.keys().copied().collect();
    plan.compare_aliases(admin, topology, existing, undeclared).await?;
    plan.compare_access(admin, topology, undeclared).await?;
    plan.compare_quotas(admin, topology, undeclared).await?;

    let declared_topics: BTreeSet<&str> =
        topology.topics.iter().map(|it| it.name.as_str()).collect();
    let topic_deletions = topics
        .values()
        .filter(|topic| !declared_topics.contains(topic.name.as_str()) && !is_flow_store(topic))
        .map(|topic| deletion(TOPIC, &topic.name, Step::DeleteTopic));

    let declared_patterns: BTreeSet<&str> =
        topology.policies.iter().map(|it| it.pattern.as_str()).collect();
    let policy_deletions = policies
        .values()
        .filter(|policy| !declared_patterns.contains(policy.pattern.as_str()))
        .map(|policy| deletion(POLICY, &policy.pattern, Step::DeletePolicy));

    plan.prune(
        queue_deletions.into_iter().chain(topic_deletions).chain(policy_deletions),
        undeclared,
    );
    Ok(plan)
}

/// `quipu flow apply` manages the stores of a flow, which hold its running instances.
fn is_flow_store(topic: &TopicDescription) -> bool {
    topic.is_store() && flows::of_topic(&topic.name).is_some()
}

impl Plan {
    /// Adds the cluster's dry-run result for one item to the plan.
    fn add_preview<T>(
        &mut self,
        kind: &'static str,
        name: &str,
        preview: quipu_client::Result<T>,
        change: impl FnOnce(T) -> Option<Planned>,
    ) -> quipu_client::Result<()> {
        match preview {
            Ok(preview) => match change(preview) {
                Some(planned) => self.changes.push(planned),
                None => self.unchanged += 1,
            },
            Err(error) => self.add_failed_preview(kind, name, error)?,
        }
        Ok(())
    }

    /// Refuses an item whose dry run has failed. Returns the error if the cluster is unavailable.
    fn add_failed_preview(
        &mut self,
        kind: &'static str,
        name: &str,
        error: quipu_client::Error,
    ) -> quipu_client::Result<()> {
        if error.is_unavailable() {
            return Err(error);
        }
        self.refuse(kind, name, error.to_string());
        Ok(())
    }

    fn refuse(&mut self, kind: &'static str, name: &str, reason: String) {
        self.refused.push(Refused { kind, name: name.to_owned(), reason });
    }

    /// Plans the deletions of undeclared items, or records that the items are kept.
    fn prune(&mut self, deletions: impl Iterator<Item = Planned>, undeclared: Undeclared) {
        if undeclared == Undeclared::Prune {
            self.changes.extend(deletions);
        } else {
            self.undeclared
                .extend(deletions.map(|it| format!("{} {}", it.change.kind, it.change.name)));
        }
    }

    /// Records that the undeclared settings of an item are kept.
    fn keep_settings<'a>(
        &mut self,
        kind: &str,
        name: &str,
        present: impl Iterator<Item = &'a String>,
        declared: &BTreeMap<String, String>,
    ) {
        let kept_keys = present.filter(|key| !declared.contains_key(*key));
        self.undeclared.extend(kept_keys.map(|key| format!("{key} of {kind} {name}")));
    }

    async fn compare_topic(
        &mut self,
        admin: &Admin,
        spec: &TopicSpec,
        present: &TopicDescription,
        undeclared: Undeclared,
    ) -> quipu_client::Result<()> {
        let mut counts = CountChanges::default();
        if let Some(after) = spec.replication
            && after != present.replication
        {
            if let Err(error) = admin.preview_set_replication(&spec.name, after).await {
                return self.add_failed_preview(TOPIC, &spec.name, error);
            }
            counts.replication = Some(CountChange { before: present.replication, after });
        }

        if let Some(after) = spec.partitions {
            let growth = match admin.preview_add_partitions(&spec.name, after).await {
                Ok(growth) => growth,
                Err(error) => return self.add_failed_preview(TOPIC, &spec.name, error),
            };
            if growth.is_changed {
                counts.partitions = Some(CountChange { before: growth.before, after });
            }
        }

        let current_settings = own_settings(present);
        let mut change = TopicChange::new(&spec.name);
        change.set.clone_from(&spec.config);
        change.validate_only = true;
        if undeclared == Undeclared::Prune {
            let undeclared_keys =
                current_settings.keys().filter(|key| !spec.config.contains_key(*key));
            change.reset = undeclared_keys.cloned().collect();
        } else {
            self.keep_settings(TOPIC, &spec.name, current_settings.keys(), &spec.config);
        }
        let preview = if change.set.is_empty() && change.reset.is_empty() {
            Ok(present.clone())
        } else {
            admin.alter_topic(change).await
        };

        self.add_preview(TOPIC, &spec.name, preview, |after| {
            topic_change(&current_settings, &after, spec, counts)
        })
    }
}

/// The desired policy. Keys that the file does not list are kept, unless pruning is enabled.
fn wanted_policy(spec: &PolicySpec, present: Option<&Policy>, undeclared: Undeclared) -> Policy {
    let mut policy = Policy::new(&spec.pattern);
    if undeclared == Undeclared::Keep
        && let Some(present) = present
    {
        policy.config.clone_from(&present.config);
    }
    policy.config.extend(spec.config.clone());
    policy
}

fn policy_change(present: Option<&Policy>, after: Policy) -> Option<Planned> {
    let before = present.map(|policy| policy.config.clone()).unwrap_or_default();
    let details = differences(&before, &after.config);
    if present.is_some() && details.is_empty() {
        return None;
    }

    let action = if present.is_none() { Action::Create } else { Action::Change };
    let change = Change { kind: POLICY, name: after.pattern.clone(), action, details };
    Some(Planned { change, step: Step::SetPolicy(after) })
}

fn new_topic(spec: &TopicSpec) -> NewTopic {
    let mut new = NewTopic::new(&spec.name);
    // 0 leaves a count to the policies and the defaults.
    new.partitions = spec.partitions.unwrap_or(0);
    new.replication = spec.replication.unwrap_or(0);
    new.config.clone_from(&spec.config);
    new
}

/// Plans the creation of a topic. `description` is the result of its dry run, which used the
/// cluster's current policies. If the file changes a count in a policy (`changed_policy_keys`), the
/// previewed count may be wrong, and is not shown.
fn creation(
    new: NewTopic,
    description: &TopicDescription,
    changed_policy_keys: &BTreeSet<String>,
) -> Planned {
    let count = |key: &'static str, given: u32, previewed: String| {
        let is_known = given > 0 || !changed_policy_keys.contains(key);
        let after = if is_known { previewed } else { "(policy or default)".to_owned() };
        Detail { key: key.to_owned(), before: None, after: Some(after) }
    };

    let mut after = own_settings(description);
    after.retain(|key, _| new.config.contains_key(key));
    let mut details = vec![
        count("partitions", new.partitions, description.partitions.len().to_string()),
        count("replication", new.replication, description.replication.to_string()),
    ];
    details.extend(differences(&BTreeMap::new(), &after));
    let change = Change { kind: TOPIC, name: new.name.clone(), action: Action::Create, details };
    Planned { change, step: Step::CreateTopic(new) }
}

/// The counts of a topic that differ from its declaration.
#[derive(Clone, Copy, Debug, Default)]
struct CountChanges {
    replication: Option<CountChange>,
    partitions: Option<CountChange>,
}

#[derive(Clone, Copy, Debug)]
struct CountChange {
    before: u32,
    after: u32,
}

fn topic_change(
    current_settings: &BTreeMap<String, String>,
    after: &TopicDescription,
    spec: &TopicSpec,
    CountChanges { replication, partitions }: CountChanges,
) -> Option<Planned> {
    let settings = differences(current_settings, &own_settings(after));
    let mut change = TopicChange::new(&spec.name);
    for Detail { key, after, .. } in &settings {
        match after {
            Some(value) => {
                change.set.insert(key.clone(), value.clone());
            }
            None => change.reset.push(key.clone()),
        }
    }

    let step = Step::ChangeTopic {
        name: spec.name.clone(),
        replication: replication.map(|count| count.after),
        partitions: partitions.map(|count| count.after),
        settings: if settings.is_empty() { None } else { Some(change) },
    };

    let mut details = Vec::new();
    if let Some(count) = replication {
        details.push(detail("replication", Some(count.before), Some(count.after)));
    }
    if let Some(count) = partitions {
        details.push(detail("partitions", Some(count.before), Some(count.after)));
    }
    details.extend(settings);
    if details.is_empty() {
        return None;
    }

    let change = Change { kind: TOPIC, name: spec.name.clone(), action: Action::Change, details };
    Some(Planned { change, step })
}

fn deletion(kind: &'static str, name: &str, step: fn(String) -> Step) -> Planned {
    let name = name.to_owned();
    let change = Change { kind, name: name.clone(), action: Action::Delete, details: Vec::new() };
    Planned { change, step: step(name) }
}

/// The values that differ, sorted by key.
fn differences(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> Vec<Detail> {
    let keys: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    keys.into_iter()
        .filter(|key| before.get(*key) != after.get(*key))
        .map(|key| detail(key, before.get(key), after.get(key)))
        .collect()
}

fn detail(key: &str, before: Option<impl ToString>, after: Option<impl ToString>) -> Detail {
    Detail {
        key: key.to_owned(),
        before: before.map(|value| value.to_string()),
        after: after.map(|value| value.to_string()),
    }
}

impl Change {
    /// Human-readable lines: `+` is added, `~` is changed, `-` is deleted.
    pub(super) fn lines(&self) -> Vec<String> {
        let sign = match self.action {
            Action::Create => '+',
            Action::Change => '~',
            Action::Delete => '-',
        };
        let deletes_events = self.action == Action::Delete && self.kind == TOPIC;
        let warning = if deletes_events { ", with all its events" } else { "" };
        let mut lines = vec![format!("{sign} {} {}{warning}", self.kind, self.name)];
        lines.extend(self.details.iter().map(Detail::line));
        lines
    }
}

impl Detail {
    fn line(&self) -> String {
        let key = &self.key;
        match (&self.before, &self.after) {
            (None, None) => format!("    {key}"),
            (None, Some(after)) => format!("    + {key} {after}"),
            (Some(before), Some(after)) => format!("    ~ {key} {before} -> {after}"),
            (Some(before), None) => format!("    - {key} {before}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_client::ConfigEntry;

    use super::*;

    fn config(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn spec(partitions: Option<u32>, settings: &[(&str, &str)]) -> TopicSpec {
        let name = "fees".to_owned();
        let config = config(settings);
        TopicSpec { name, partitions, replication: None, config, queues: None }
    }

    /// A topic whose own settings are these.
    fn described(settings: &[(&str, &str)]) -> TopicDescription {
        let own = settings.iter().map(|(key, value)| ConfigEntry {
            key: (*key).to_owned(),
            value: (*value).to_owned(),
            is_default: false,
            policy: None,
        });
        let inherited = ConfigEntry {
            key: "segment-bytes".to_owned(),
            value: "1GiB".to_owned(),
            is_default: false,
            policy: Some("*".to_owned()),
        };
        TopicDescription {
            name: "fees".to_owned(),
            topic_id: String::new(),
            replication: 3,
            partitions: Vec::new(),
            config: own.chain([inherited]).collect(),
            approval: None,
            restoring: None,
        }
    }

    #[test]
    fn a_topic_that_is_as_declared_is_no_change() {
        let after = described(&[("retention-time", "90d")]);
        let own = own_settings(&after);
        assert_eq!(own, config(&[("retention-time", "90d")]), "inherited settings are excluded");
        let spec = spec(Some(12), &[("retention-time", "90d")]);
        assert!(topic_change(&own, &after, &spec, CountChanges::default()).is_none());
    }

    #[test]
    fn a_topics_differences_are_shown_and_made_and_nothing_else() {
        let own = config(&[("min-acks", "quorum"), ("retention-time", "7d"), ("same", "1")]);
        let after = described(&[("retention-time", "90d"), ("same", "1"), ("segment-time", "1h")]);
        let spec = spec(Some(12), &[]);
        let counts = CountChanges {
            replication: Some(CountChange { before: 3, after: 5 }),
            partitions: Some(CountChange { before: 6, after: 12 }),
        };
        let planned = topic_change(&own, &after, &spec, counts)
            .expect("the topic differs from its declaration");
        assert_eq!(
            planned.change.lines(),
            [
                "~ topic fees",
                "    ~ replication 3 -> 5",
                "    ~ partitions 6 -> 12",
                "    - min-acks quorum",
                "    ~ retention-time 7d -> 90d",
                "    + segment-time 1h",
            ]
        );
        let Step::ChangeTopic { replication, partitions, settings: Some(change), .. } =
            planned.step
        else {
            panic!("{:?}", planned.step);
        };
        assert_eq!((replication, partitions), (Some(5), Some(12)));
        assert_eq!(change.reset, ["min-acks"]);
        assert_eq!(change.set, config(&[("retention-time", "90d"), ("segment-time", "1h")]));
        assert!(!change.validate_only);
    }

    #[test]
    fn a_policys_other_keys_stay_unless_it_is_pruned() {
        let mut present = Policy::new("*");
        present.config = config(&[("retention-time", "7d"), ("segment-time", "1h")]);
        let declared = config(&[("retention-time", "7d")]);
        let spec = PolicySpec { pattern: "*".to_owned(), config: declared };
        let kept = wanted_policy(&spec, Some(&present), Undeclared::Keep);
        assert!(policy_change(Some(&present), kept).is_none());
        let pruned = wanted_policy(&spec, Some(&present), Undeclared::Prune);
        let planned = policy_change(Some(&present), pruned).expect("pruning removes a key");
        assert_eq!(planned.change.lines(), ["~ policy *", "    - segment-time 1h"]);
        let new = policy_change(None, Policy::new("*"))
            .expect("a new policy is a change even without settings");
        assert_eq!(new.change.action, Action::Create);
    }

    #[test]
    fn a_topic_deletion_mentions_its_events() {
        let topic = deletion(TOPIC, "fees", Step::DeleteTopic);
        assert_eq!(topic.change.lines(), ["- topic fees, with all its events"]);
        assert!(topic.step.deletes());
        let policy = deletion(POLICY, "*", Step::DeletePolicy);
        assert_eq!(policy.change.lines(), ["- policy *"]);
    }
}
