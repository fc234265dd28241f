//! The steps of a restore.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use quipu_access::Change;
use quipu_types::limits::CLUSTER_QUEUES_MAX;
use quipu_types::queue::QueueError;
use quipu_types::schema::NUMBER_MAX;
use quipu_types::{MetadataVersion, MoveId, TopicId, TopicName};

use super::{State, altered, check_partitions, check_replication, names, place, set_policy};
use crate::command::{Command, Outcome};
use crate::image::{Image, TopicRecord};
use crate::names::NameChange;
use crate::placement::Rule;
use crate::policy::{Creation, Policy};
use crate::refusal::Refusal;
use crate::restore::{Entry, RestoreChange, RestoreRefusal, queue_id};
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
        RestoreChange::Topic { record, set } => {
            let topic = place_topic(state, version, *record, &set)?;
            state.image.insert_topic(Arc::new(topic.clone()));
            Ok(Outcome::TopicCreated(topic))
        }
        RestoreChange::Settings { backup, entries } => {
            if !has_begun(&state.image, &backup) {
                check_no_topics(&state.image)?;
            }
            let mut image = state.image.clone();
            let kept = add_entries(&mut image, entries)?;
            state.image = image;
            Ok(Outcome::Restored { kept })
        }
        RestoreChange::Finish(topics) => {
            let image = &mut state.image;
            let find = |id: TopicId| image.topic_by_id(&id).ok_or(Refusal::UnknownTopicId { id });
            let topics: Vec<_> =
                topics.into_iter().map(|id| find(id).cloned()).collect::<Result<_, _>>()?;
            for mut topic in topics {
                Arc::make_mut(&mut topic).restoring = None;
                image.insert_topic(topic);
            }
            Ok(Outcome::Restored { kept: Vec::new() })
        }
    }
}

/// Whether the whole cluster is being restored from this backup.
fn has_begun(image: &Image, backup: &str) -> bool {
    let mut marks = image.topics.values().filter_map(|topic| topic.restoring.as_ref());
    marks.any(|mark| mark.is_whole_cluster && mark.backup == backup)
}

fn check_no_topics(image: &Image) -> Result<(), RestoreRefusal> {
    let found = image.listed_topics().find(|topic| topic.name.as_str() != TopicName::CANARY);
    let Some(topic) = found else { return Ok(()) };
    let not_empty = || RestoreRefusal::NotEmpty(format!("the topic {}", topic.name));
    Err(other_restore(topic).unwrap_or_else(not_empty))
}

fn other_restore(topic: &TopicRecord) -> Option<RestoreRefusal> {
    let backup = topic.restoring.as_ref()?.backup.clone();
    Some(RestoreRefusal::OtherRestore { topic: topic.name.clone(), backup })
}

fn hosts(image: &Image) -> u8 {
    u8::try_from(image.hosts().count()).unwrap_or(u8::MAX)
}

fn place_topic(
    state: &mut State,
    version: MetadataVersion,
    mut topic: TopicRecord,
    set: &[Setting],
) -> Result<TopicRecord, Refusal> {
    let image = &state.image;
    let Some(mark) = topic.restoring.as_ref().filter(|_| !topic.name.is_internal()) else {
        let why = format!("topic {} cannot be restored under this name", topic.name);
        return Err(RestoreRefusal::Invalid(why).into());
    };
    if mark.is_whole_cluster && !has_begun(image, &mark.backup) {
        check_no_topics(image)?;
        if let Some((subject, _)) = image.schemas.all_versions().next() {
            return Err(RestoreRefusal::NotEmpty(format!("the subject {subject}")).into());
        }
    }

    if let Some(known) = image.topic(&topic.name) {
        if known.restoring == topic.restoring {
            return altered(known, set, &[]);
        }
        let exists = Refusal::TopicExists { name: topic.name };
        return Err(other_restore(known).map_or(exists, Refusal::from));
    }

    // The topic may be older than the naming rule. The proposer checks a new name.
    names::check_new(&image.names, &topic.name, image.names.rule.as_deref())?;
    if image.topic_by_id(&topic.id).is_some() {
        return Err(Refusal::TopicIdTaken { id: topic.id });
    }

    let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    check_partitions(image, count, 0)?;
    if image.shards.is_empty() {
        return Err(Refusal::NotFormed);
    }
    let queues = || image.topics.values().map(|it| it.queues.len()).sum::<usize>();
    if !topic.queues.is_empty() && queues() + topic.queues.len() > CLUSTER_QUEUES_MAX {
        return Err(QueueError::TooManyInCluster.into());
    }

    let wanted = if topic.lacks_nodes { image.default_replication() } else { topic.replication };
    let replication = wanted.min(hosts(image));
    check_replication(image, replication)?;
    if replication != topic.replication {
        topic = topic.with_replication(replication);
    }
    topic = altered(&topic, set, &[])?;

    // All checks have passed, so the state may be modified from here on.
    topic.partitions = place(state, replication, count, Rule::LeastLoaded);
    // For its shard, a partition arrives by a move.
    topic.arrived = topic.placed().map(|(it, _)| (it.index, MoveId::new(version.get()))).collect();
    topic.moves = BTreeMap::new();
    for queue in topic.queues.values_mut().map(Arc::make_mut) {
        queue.id = queue_id(queue.id, topic.id);
    }
    Ok(topic)
}

/// The entries that the cluster has in another form. They stay, so that the operator is not locked
/// out, and a repeated step undoes no later change.
#[derive(Default)]
struct Kept(Vec<String>);

impl Kept {
    fn is_new<T: PartialEq>(
        &mut self,
        kind: &str,
        name: &impl Display,
        own: Option<T>,
        saved: T,
    ) -> bool {
        let Some(own) = own else { return true };
        if own != saved {
            self.0.push(format!("{kind} {name}"));
        }
        false
    }
}

/// After an error, the image has some of the entries.
fn add_entries(image: &mut Image, entries: Vec<Entry>) -> Result<Vec<String>, Refusal> {
    let mut kept = Kept::default();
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
                let own = image.names.aliases.get(&name);
                if kept.is_new("alias", &name, own, &topics) && !topics.is_empty() {
                    names::change(image, NameChange::SetAlias { name, topics })?;
                }
            }
            Entry::NameRule(rule) => {
                if kept.is_new("setting", &"topic-name-rule", image.names.rule.as_ref(), &rule) {
                    names::change(image, NameChange::SetRule(Some(rule)))?;
                }
            }
            Entry::Policy(policy) => {
                let policy = within_nodes(policy, hosts(image));
                let own = image.policies.get(&policy.pattern);
                if kept.is_new("policy", &policy.pattern, own, policy.settings.as_slice()) {
                    set_policy(image, policy)?;
                }
            }
            Entry::Announcement(it, day) => {
                let stored = Arc::make_mut(&mut image.announcements);
                stored.record(vec![Arc::unwrap_or_clone(it)], day, |_| true);
            }
            Entry::Role(name, role) => {
                if kept.is_new("role", &name, access.roles.get(&name), &role) {
                    changes.push(Change::SetRole(name, Arc::unwrap_or_clone(role)));
                }
            }
            Entry::Issuer(name, mut issuer) => {
                let own = access.issuers.get(&name);
                Arc::make_mut(&mut issuer).revision = own.and_then(|it| it.revision);
                if kept.is_new("issuer", &name, own, &issuer) {
                    changes.push(Change::SetIssuer(name, issuer));
                }
            }
            Entry::UserGroup(name, roles) => {
                if kept.is_new("user group", &name, access.groups.get(&name), &roles) {
                    changes.push(Change::SetGroup(name, Arc::unwrap_or_clone(roles)));
                }
            }
            Entry::User(name, user) => {
                if kept.is_new("user", &name, access.users.get(&name), &user) {
                    changes.push(Change::SetUser(name.clone(), user.roles.clone()));
                    changes.push(Change::SetDisabled(name, user.is_disabled));
                }
            }
            Entry::Token(id, token) => {
                changes.push(Change::AddToken(id, Arc::unwrap_or_clone(token)))
            }
            Entry::Quota(target, quota) => {
                if kept.is_new("quota", &target, quotas.get(&target).copied(), &quota) {
                    changes.push(Change::SetQuota(target, quota));
                }
            }
        }
    }

    image.access = Arc::new(access.changed(changes)?);
    Ok(kept.0)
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
