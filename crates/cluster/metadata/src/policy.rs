//! Policies: settings by topic name pattern, which a topic inherits unless it sets them explicitly.
//!
//! The policy table is part of the image, so a policy applies to existing and future topics, and
//! stops applying when it is deleted. For each key, the most specific pattern that sets it wins. A
//! topic's own setting overrides all policies. The keys in [`Creation`] apply only to new topics.

mod pattern;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::image::{Image, TopicRecord};
use crate::topic_config::{
    Cleanup, ConfigKey, InvalidConfig, POLICY_KEYS, Setting, TopicConfig, majority,
};

pub use pattern::{InvalidPattern, TopicPattern};

/// Maximum number of policies in a cluster. Limited because every topic is matched against every
/// pattern.
pub const POLICIES_MAX: usize = 256;

/// The policies of a cluster, by pattern. Persisted as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Policies {
    by_pattern: BTreeMap<TopicPattern, Vec<Setting>>,
}

/// One policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The topics that the policy applies to.
    pub pattern: TopicPattern,
    /// The settings that those topics inherit, sorted by key.
    pub settings: Vec<Setting>,
}

/// What policies set for the creation of a topic. `None` means that no policy has the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Creation {
    /// `partitions`
    pub partitions: Option<u32>,
    /// `replication`
    pub replication: Option<u8>,
    min_insync: Option<u8>,
    archive: Option<bool>,
    /// `auto-create`: whether the first publisher creates the topic.
    pub auto_create: Option<bool>,
}

impl Creation {
    pub(crate) fn of<'a>(settings: impl IntoIterator<Item = &'a Setting>) -> Self {
        let mut creation = Self::default();
        for setting in settings {
            #[expect(clippy::wildcard_enum_match_arm, reason = "topics inherit the other keys")]
            match *setting {
                Setting::Partitions(count) => creation.partitions = Some(count),
                Setting::Replication(count) => creation.replication = Some(count),
                Setting::MinInsync(count) => creation.min_insync = Some(count),
                Setting::AutoCreate(is_on) => creation.auto_create = Some(is_on),
                Setting::Archive(is_on) => creation.archive = Some(is_on),
                _ => {}
            }
        }
        creation
    }

    /// Whether a topic that does not set `archive` is archived. Compacted topics are exempt, so that
    /// a policy for `*` does not prevent their creation.
    pub(crate) fn archives(self, cleanup: Cleanup) -> bool {
        self.archive == Some(true) && !cleanup.is_compacted()
    }

    /// The `min-insync` of a new topic: the policy's value, limited to the range from a majority to
    /// `replication`. The creator may have chosen another replication factor than the policy's.
    pub(crate) fn min_insync(self, replication: u8) -> u8 {
        self.min_insync.unwrap_or(0).min(replication).max(majority(replication))
    }
}

/// The source of a topic's setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The default value.
    Default,
    /// The topic sets it explicitly.
    Topic,
    /// From the policy of a pattern.
    Policy(TopicPattern),
}

impl Policies {
    /// Whether there are no policies.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_pattern.is_empty()
    }

    /// The number of policies.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_pattern.len()
    }

    /// All policies, sorted by pattern.
    pub fn iter(&self) -> impl Iterator<Item = (&TopicPattern, &[Setting])> {
        self.by_pattern.iter().map(|(pattern, settings)| (pattern, settings.as_slice()))
    }

    /// The policy of a pattern.
    #[must_use]
    pub fn get(&self, pattern: &TopicPattern) -> Option<&[Setting]> {
        self.by_pattern.get(pattern).map(Vec::as_slice)
    }

    pub(crate) fn insert(&mut self, policy: Policy) {
        self.by_pattern.insert(policy.pattern, policy.settings);
    }

    pub(crate) fn remove(&mut self, pattern: &TopicPattern) -> Option<Policy> {
        let settings = self.by_pattern.remove(pattern)?;
        Some(Policy { pattern: pattern.clone(), settings })
    }

    /// How a topic with this name is created.
    #[must_use]
    pub fn creation(&self, name: &str) -> Creation {
        Creation::of(self.inherited(name).values().map(|(_, setting)| setting))
    }

    /// Whether a new topic with this name needs a change ticket.
    pub(crate) fn requires_ticket(&self, name: &str) -> bool {
        let inherited = self.inherited(name);
        matches!(inherited.get(&ConfigKey::RequireTicket), Some((_, Setting::RequireTicket(true))))
    }

    /// The settings that a topic with this name inherits, each with the pattern that supplies it.
    fn inherited(&self, name: &str) -> BTreeMap<ConfigKey, (&TopicPattern, Setting)> {
        // The audit topic inherits nothing, so that a policy for `*` cannot shorten its retention.
        if name == quipu_types::TopicName::AUDIT {
            return BTreeMap::new();
        }

        let mut matching: Vec<(&TopicPattern, &Vec<Setting>)> =
            self.by_pattern.iter().filter(|(pattern, _)| pattern.is_match(name)).collect();
        matching.sort_by(|(left, _), (right, _)| left.specificity().cmp(&right.specificity()));

        // The most specific pattern comes last, so its settings replace those of other patterns.
        let mut inherited = BTreeMap::new();
        for (pattern, settings) in matching {
            for setting in settings {
                inherited.insert(setting.key(), (pattern, setting.clone()));
            }
        }
        inherited
    }
}

impl Policy {
    /// Validates the settings of a policy. If a key is repeated, its last value wins.
    ///
    /// # Errors
    /// [`InvalidConfig`] if a key can only be set per topic, if `min-insync` does not fit
    /// `replication`, or if there are no settings.
    pub fn new(
        pattern: TopicPattern,
        settings: impl IntoIterator<Item = Setting>,
    ) -> Result<Self, InvalidConfig> {
        let by_key: BTreeMap<ConfigKey, Setting> =
            settings.into_iter().map(|setting| (setting.key(), setting)).collect();
        if by_key.is_empty() {
            return Err(InvalidConfig::EmptyPolicy);
        }
        if let Some(key) = by_key.keys().find(|key| !POLICY_KEYS.contains(key)) {
            return Err(InvalidConfig::NotByPolicy { key: *key });
        }

        let Creation { replication, min_insync, .. } = Creation::of(by_key.values());
        if let Some((replication, min_insync)) = replication.zip(min_insync) {
            TopicConfig { min_insync, ..TopicConfig::default() }.check(replication)?;
        }

        Ok(Self { pattern, settings: by_key.into_values().collect() })
    }
}

impl TopicRecord {
    /// Whether the topic sets a key explicitly.
    #[must_use]
    pub fn sets(&self, key: ConfigKey) -> bool {
        self.own.contains(&key)
    }
}

impl Image {
    /// The effective settings of a topic: its own, then those from policies, then the defaults.
    #[must_use]
    pub fn effective(&self, topic: &TopicRecord) -> TopicConfig {
        let mut config = topic.config.clone();
        if !self.policies.is_empty() {
            for (key, (_, setting)) in self.policies.inherited(topic.name.as_str()) {
                if !topic.sets(key) && !key.is_of_creation() {
                    config.set(&setting);
                }
            }
        }
        config
    }

    /// The effective settings of a topic, each with its source, in the order of the reference
    /// documentation.
    #[must_use]
    pub fn explained(&self, topic: &TopicRecord) -> Vec<(Setting, Origin)> {
        let config = self.effective(topic);
        let inherited = self.policies.inherited(topic.name.as_str());
        let origin = |key: ConfigKey| {
            if topic.sets(key) {
                return Origin::Topic;
            }
            if let Some((pattern, setting)) = inherited.get(&key)
                && *setting == config.get(key)
            {
                return Origin::Policy((*pattern).clone());
            }
            // This `min-insync` was copied from a policy when the topic was created, and no policy
            // has the value any more. It is not the default, so report it as the topic's own.
            if key == ConfigKey::MinInsync && config.min_insync > majority(topic.replication) {
                return Origin::Topic;
            }
            // The same holds for `archive`.
            if key == ConfigKey::Archive && config.is_archived {
                return Origin::Topic;
            }
            Origin::Default
        };
        ConfigKey::all().map(|key| (config.get(key), origin(key))).collect()
    }

    /// The number of topics that inherit at least one setting from the policy of `pattern`.
    #[must_use]
    pub fn topics_under(&self, pattern: &TopicPattern) -> usize {
        let inherits_from_pattern = |topic: &TopicRecord| {
            let inherited = self.policies.inherited(topic.name.as_str());
            inherited.iter().any(|(key, (source, _))| {
                *source == pattern && !topic.sets(*key) && !key.is_of_creation()
            })
        };
        self.topics
            .values()
            .filter(|topic| pattern.is_match(topic.name.as_str()) && inherits_from_pattern(topic))
            .count()
    }
}

#[cfg(test)]
mod tests;
