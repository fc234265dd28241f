//! The steps of a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use quipu_access::Change;
use quipu_types::limits::CLUSTER_QUEUES_MAX;
use quipu_types::queue::QueueError;
use quipu_types::schema::NUMBER_MAX;
use quipu_types::{MetadataVersion, MoveId, NodeId, TopicName};

use super::queues::queue_count;
use super::{
    State, altered_topic, check_partitions, check_replication, find_topic_by_id, names,
    place_partitions, set_policy,
};
use crate::command::{Command, Outcome};
use crate::image::{Image, TopicRecord};
use crate::names::NameChange;
use crate::placement::Rule;
use crate::policy::{Creation, Policy};
use crate::refusal::Refusal;
use crate::restore::{Entry, RestoreChange, RestoreRefusal, Restoring, queue_id};
use crate::schemas::SCHEMAS_SKIPPED;
use crate::topic_config::Setting;

/// Rejects the commands that need the partitions of a topic that is being restored.
pub(super) fn check_command(image: &Image, command: &Command) -> Result<(), RestoreRefusal> {
    let (Command::AddPartitions { topic, .. }
    | Command::MovePartitions { topic, .. }
    | Command::SetReplication { topic, .. }
    | Command::ChangeQueue { topic, .. }) = command
    else {
        return Ok(());
    };
    image.topic_by_id(topic).map_or(Ok(()), |topic| topic.check_not_restoring())
}

pub(super) fn change(
    state: &mut State,
    version: MetadataVersion,
    change: RestoreChange,
) -> Result<Outcome, Refusal> {
    match change {
        RestoreChange::Topic { record, set, down } => {
            let topic = place_topic(state, version, *record, &set, &down)?;
            state.image.insert_topic(Arc::new(topic.clone()));
            Ok(Outcome::TopicCreated(topic))
        }
        RestoreChange::Settings { backup, entries } => {
            if !cluster_marks(&state.image).any(|mark| mark.backup == backup) {
                check_no_topics(&state.image)?;
            }
            let mut image = state.image.clone();
            let kept = add_entries(&mut image, entries)?;
            state.image = image;
            Ok(Outcome::Restored { kept })
        }
        RestoreChange::Finish(topics) => {
            let image = &mut state.image;
            // Look up all topics first, because a refusal must change none of them.
            let topics: Vec<_> = topics
                .into_iter()
                .map(|id| find_topic_by_id(image, id))
                .collect::<Result<_, _>>()?;
            for mut topic in topics {
                Arc::make_mut(&mut topic).restoring = None;
                image.insert_topic(topic);
            }
            Ok(Outcome::Restored { kept: Vec::new() })
        }
    }
}

/// The marks of an unfinished restore of the whole cluster.
fn cluster_marks(image: &Image) -> impl Iterator<Item = &Restoring> {
    let marks = image.topics.values().filter_map(|topic| topic.restoring.as_deref());
    marks.filter(|mark| mark.is_whole_cluster)
}

fn check_no_topics(image: &Image) -> Result<(), RestoreRefusal> {
    let found = image.listed_topics().find(|topic| topic.name.as_str() != TopicName::CANARY);
    let Some(topic) = found else { return Ok(()) };
    if let Some(refusal) = other_restore(topic) {
        return Err(refusal);
    }
    Err(RestoreRefusal::NotEmpty(format!("the topic {}", topic.name)))
}

fn other_restore(topic: &TopicRecord) -> Option<RestoreRefusal> {
    let backup = topic.restoring.as_ref()?.backup.clone();
    Some(RestoreRefusal::OtherRestore { topic: topic.name.clone(), backup })
}

fn host_count(image: &Image) -> u8 {
    u8::try_from(image.hosts().count()).unwrap_or(u8::MAX)
}

fn place_topic(
    state: &mut State,
    version: MetadataVersion,
    mut topic: TopicRecord,
    set: &[Setting],
    down: &BTreeSet<NodeId>,
) -> Result<TopicRecord, Refusal> {
    let image = &state.image;
    let mark = match &topic.restoring {
        Some(mark) if !topic.name.is_internal() => mark,
        _ => {
            let why = format!("topic {} cannot be restored under this name", topic.name);
            return Err(RestoreRefusal::Invalid(why).into());
        }
    };
    if mark.is_whole_cluster && !cluster_marks(image).any(|earlier| earlier.admits(mark.id())) {
        check_no_topics(image)?;
        if let Some((subject, _)) = image.schemas.all_versions().next() {
            return Err(RestoreRefusal::NotEmpty(format!("the subject {subject}")).into());
        }
    }

    if let Some(known) = image.topic(&topic.name) {
        if let Some(earlier) = &known.restoring
            && earlier.admits(mark.id())
            && earlier.source == mark.source
            && earlier.is_whole_cluster == mark.is_whole_cluster
        {
            let mut continued = altered_topic(known, set, &[])?;
            continued.restoring = Some(Arc::clone(mark));
            return Ok(continued);
        }
        if let Some(refusal) = other_restore(known) {
            return Err(refusal.into());
        }
        return Err(Refusal::TopicExists { name: topic.name });
    }

    // Pass the current naming rule as the checked one, so that the rule rejects nothing here: a
    // restored topic may be older than the rule. If the topic is renamed, the proposer checks it.
    names::check_new(&image.names, &topic.name, image.names.rule.as_deref())?;
    if image.topic_by_id(&topic.id).is_some() {
        return Err(Refusal::TopicIdTaken { id: topic.id });
    }

    let partition_count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    check_partitions(image, partition_count, 0)?;
    if image.shards.is_empty() {
        return Err(Refusal::NotFormed);
    }
    if !topic.queues.is_empty() && queue_count(image) + topic.queues.len() > CLUSTER_QUEUES_MAX {
        return Err(QueueError::TooManyInCluster.into());
    }

    let wanted_replication =
        if topic.lacks_nodes { image.default_replication() } else { topic.replication };
    let replication = wanted_replication.min(host_count(image));
    check_replication(image, replication)?;
    if replication != topic.replication {
        topic = topic.with_replication(replication);
    }
    topic = altered_topic(&topic, set, &[])?;

    // All checks have passed, so the state may be modified from here on.
    topic.partitions =
        place_partitions(state, replication, partition_count, Rule::LeastLoaded, down);
    // A shard receives a restored partition with the commands of a partition move, so each
    // partition needs a move id.
    topic.arrived = topic
        .placed()
        .map(|(partition, _)| (partition.index, MoveId::new(version.get())))
        .collect();
    topic.moves = BTreeMap::new();
    for queue in topic.queues.values_mut().map(Arc::make_mut) {
        queue.id = queue_id(queue.id, topic.id);
    }
    Ok(topic)
}

/// The entries of a backup for which the cluster has a different entry with the same name. The
/// cluster's entry is kept, so that the operator is not locked out, and so that a repeated step
/// undoes no later change.
#[derive(Default)]
struct Conflicts {
    descriptions: Vec<String>,
}

impl Conflicts {
    /// Records a conflict if the cluster has an entry that differs from the saved one.
    fn record<T: PartialEq>(&mut self, kind: &str, name: &impl Display, existing: T, saved: T) {
        if existing != saved {
            self.descriptions.push(format!("{kind} {name}"));
        }
    }
}

/// Adds the entries that the cluster lacks, and returns the descriptions of the [`Conflicts`].
/// After an error, the image has some of the entries.
fn add_entries(image: &mut Image, entries: Vec<Entry>) -> Result<Vec<String>, Refusal> {
    let mut conflicts = Conflicts::default();
    let mut changes = Vec::new();
    let access = Arc::clone(&image.access);
    let quotas: BTreeMap<_, _> = access.quotas.iter().collect();

    for entry in entries {
        match entry {
            Entry::Registry { settings, last_id } => {
                let registry = Arc::make_mut(&mut image.schemas);
                registry.settings = registry.settings.or(settings);
                // Clients may remember ids that were assigned after the backup.
                let skipped = last_id.saturating_add(SCHEMAS_SKIPPED).min(NUMBER_MAX);
                registry.last_id = registry.last_id.max(skipped);
            }
            Entry::Schema(id, schema) => {
                Arc::make_mut(&mut image.schemas).restore_schema(id, schema)?;
            }
            Entry::Subject(name, subject) => {
                Arc::make_mut(&mut image.schemas).restore_subject(name, &subject)?;
            }
            Entry::Alias(name, mut topics) => {
                // A backup omits the topics that were being restored.
                topics.retain(|topic| image.topic(topic).is_some());
                if let Some(existing) = image.names.aliases.get(&name) {
                    conflicts.record("alias", &name, existing, &topics);
                } else if !topics.is_empty() {
                    names::change(image, NameChange::SetAlias { name, topics })?;
                }
            }
            Entry::NameRule(rule) => {
                if let Some(existing) = &image.names.rule {
                    conflicts.record("setting", &"topic-name-rule", existing, &rule);
                } else {
                    names::change(image, NameChange::SetRule(Some(rule)))?;
                }
            }
            Entry::Policy(policy) => {
                let policy = within_nodes(policy, host_count(image));
                if let Some(existing) = image.policies.get(&policy.pattern) {
                    conflicts.record(
                        "policy",
                        &policy.pattern,
                        existing,
                        policy.settings.as_slice(),
                    );
                } else {
                    set_policy(image, policy)?;
                }
            }
            Entry::Announcement(announcement, day) => {
                let stored = Arc::make_mut(&mut image.announcements);
                stored.record(vec![Arc::unwrap_or_clone(announcement)], day, |_| true);
            }
            Entry::Role(name, role) => {
                if let Some(existing) = access.roles.get(&name) {
                    conflicts.record("role", &name, existing, &role);
                } else {
                    changes.push(Change::SetRole(name, Arc::unwrap_or_clone(role)));
                }
            }
            Entry::Issuer(name, mut issuer) => {
                let existing = access.issuers.get(&name);
                // Copy the revision, so that issuers that differ only in it compare as equal.
                Arc::make_mut(&mut issuer).revision = existing.and_then(|known| known.revision);
                if let Some(existing) = existing {
                    conflicts.record("issuer", &name, existing, &issuer);
                } else {
                    changes.push(Change::SetIssuer(name, issuer));
                }
            }
            Entry::UserGroup(name, roles) => {
                if let Some(existing) = access.groups.get(&name) {
                    conflicts.record("user group", &name, existing, &roles);
                } else {
                    changes.push(Change::SetGroup(name, Arc::unwrap_or_clone(roles)));
                }
            }
            Entry::User(name, user) => {
                if let Some(existing) = access.users.get(&name) {
                    conflicts.record("user", &name, existing, &user);
                } else {
                    changes.push(Change::SetUser(name.clone(), user.roles.clone()));
                    changes.push(Change::SetDisabled(name, user.is_disabled));
                }
            }
            Entry::Token(id, token) => {
                changes.push(Change::AddToken(id, Arc::unwrap_or_clone(token)))
            }
            Entry::Quota(target, quota) => {
                if let Some(&existing) = quotas.get(&target) {
                    conflicts.record("quota", &target, existing, &quota);
                } else {
                    changes.push(Change::SetQuota(target, quota));
                }
            }
        }
    }

    image.access = Arc::new(access.changed(changes)?);
    Ok(conflicts.descriptions)
}

/// Lowers the replication of a policy to the number of nodes.
fn within_nodes(mut policy: Policy, nodes: u8) -> Policy {
    if Creation::of(&policy.settings).replication > Some(nodes) {
        for setting in &mut policy.settings {
            if let Setting::Replication(count) | Setting::MinInsync(count) = setting {
                *count = nodes.min(*count);
            }
        }
    }
    policy
}
