//! The metadata as a backup stores it, and the changes that put it into a cluster.
//!
//! A backup has one record per topic, and everything else as parts that each fit into one command.
//! It has nothing about nodes, so it fits a cluster of any size. Names of variants and fields are
//! persisted; never reuse one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_access::{Issuer, Principal, Quota, QuotaTarget, Role, TokenId, TokenRecord, User};
use quipu_types::announcement::Announcement;
use quipu_types::schema::{SchemaId, SchemaSettings, Subject};
use quipu_types::{NodeId, QueueId, TopicId, TopicName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::image::{Image, TopicRecord};
use crate::policy::Policy;
pub use crate::restoring::{RestoreId, RestoreRefusal, Restoring};
use crate::schemas::{SchemaRecord, SubjectRecord};
use crate::topic_config::Setting;

/// A part ends after the entry with which it reaches this size.
const PART_BYTES: usize = 1 << 20;

/// A step of a restore. Each is harmless when it is applied again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum RestoreChange {
    /// Creates a topic, and assigns its partitions to shards. `record` already has its new id and
    /// name, and `restoring` is set. `set` overrides its settings. Shards that need the nodes in
    /// `down` are avoided.
    Topic {
        record: Box<TopicRecord>,
        set: Vec<Setting>,
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        down: BTreeSet<NodeId>,
    },
    /// Adds the entries that the cluster lacks.
    Settings { backup: String, entries: Vec<Entry> },
    /// Opens topics to clients, by clearing their `restoring`. The proposer has checked that all
    /// their partitions are complete.
    Finish(Vec<TopicId>),
}

/// An item of the metadata other than a topic. It depends only on topics and on earlier entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Entry {
    Registry { settings: SchemaSettings, last_id: u32 },
    Schema(SchemaId, Arc<SchemaRecord>),
    Subject(Subject, Arc<SubjectRecord>),
    Alias(TopicName, Vec<TopicName>),
    NameRule(String),
    Policy(Policy),
    Announcement(Arc<Announcement>, u32),
    Role(Arc<str>, Arc<Role>),
    Issuer(Arc<str>, Arc<Issuer>),
    UserGroup(Arc<str>, Arc<BTreeSet<Arc<str>>>),
    User(Principal, Arc<User>),
    Token(TokenId, Arc<TokenRecord>),
    Quota(QuotaTarget, Quota),
}

impl TopicRecord {
    /// Checks that clients may use the topic.
    ///
    /// # Errors
    /// [`RestoreRefusal::InProgress`].
    pub fn check_not_restoring(&self) -> Result<(), RestoreRefusal> {
        if self.restoring.is_some() {
            return Err(RestoreRefusal::InProgress(self.name.clone()));
        }
        Ok(())
    }
}

/// The id of a queue in a restored topic. Offsets and locks are used again after a restore, so with
/// the old id, an old receipt could settle another record.
#[must_use]
pub fn queue_id(old: QueueId, topic: TopicId) -> QueueId {
    let (topic_high_bits, _) = topic.get().as_u64_pair();
    let new = old.get() ^ topic_high_bits;
    if new == 0 { old } else { QueueId::new(new) }
}

/// The record of a topic in a backup.
#[must_use]
pub fn saved_topic(topic: &TopicRecord) -> String {
    encode(&TopicRecord { moves: BTreeMap::new(), arrived: BTreeMap::new(), ..topic.clone() })
}

/// The parts of the settings in a backup. Each is a list of [`Entry`].
#[must_use]
pub fn saved_settings(image: &Image) -> Vec<String> {
    // Each part is a JSON array, which gets its closing bracket at the end.
    let mut parts: Vec<String> = Vec::new();
    for entry in entries(image).iter().map(encode) {
        match parts.last_mut().filter(|part| part.len() < PART_BYTES) {
            Some(part) => part.extend([",", &entry]),
            None => parts.push(format!("[{entry}")),
        }
    }
    parts.into_iter().map(|part| part + "]").collect()
}

/// The ids of the API tokens that are not revoked, and whose users are not disabled.
#[must_use]
pub fn valid_tokens(image: &Image) -> Vec<String> {
    tokens(image).map(|(id, _)| id.to_string()).collect()
}

/// Decodes what [`saved_topic`] or [`saved_settings`] returned.
///
/// # Errors
/// [`RestoreRefusal::Invalid`].
pub fn decode<T: DeserializeOwned>(saved: &[u8]) -> Result<T, RestoreRefusal> {
    serde_json::from_slice(saved).map_err(|error| {
        let why = error.to_string();
        RestoreRefusal::Invalid(format!(
            "the metadata is damaged or of a newer release ({why:.300})"
        ))
    })
}

fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("strings, numbers and lists always serialize to JSON")
}

fn tokens(image: &Image) -> impl Iterator<Item = (&TokenId, &Arc<TokenRecord>)> {
    image.access.tokens.iter().filter(|(_, token)| {
        let is_enabled = image.access.users.get(&token.user).is_some_and(|user| !user.is_disabled);
        is_enabled && token.parent.is_none() && !token.is_revoked
    })
}

fn entries(image: &Image) -> Vec<Entry> {
    fn to_entries<'a, K: Clone + 'a, V: Clone + 'a>(
        pairs: impl IntoIterator<Item = (&'a K, &'a V)>,
        entry: fn(K, V) -> Entry,
    ) -> Vec<Entry> {
        pairs.into_iter().map(|(key, value)| entry(key.clone(), value.clone())).collect()
    }

    let Image { schemas, access, names, .. } = image;
    let mut entries =
        vec![Entry::Registry { settings: schemas.settings, last_id: schemas.last_id }];
    entries.extend(to_entries(schemas.schemas(), Entry::Schema));
    entries.extend(to_entries(schemas.subjects(), Entry::Subject));
    entries.extend(to_entries(&names.aliases, Entry::Alias));
    if let Some(rule) = &names.rule {
        entries.push(Entry::NameRule(rule.clone()));
    }
    for (pattern, settings) in image.policies.iter() {
        entries
            .push(Entry::Policy(Policy { pattern: pattern.clone(), settings: settings.to_vec() }));
    }
    for (announcement, day) in image.announcements.iter() {
        entries.push(Entry::Announcement(Arc::clone(announcement), day));
    }

    entries.extend(to_entries(&access.roles, Entry::Role));
    entries.extend(to_entries(&access.issuers, Entry::Issuer));
    entries.extend(to_entries(&access.groups, Entry::UserGroup));
    entries.extend(to_entries(&access.users, Entry::User));
    entries.extend(to_entries(tokens(image), Entry::Token));
    entries.extend(to_entries(access.quotas.iter(), Entry::Quota));
    entries
}
