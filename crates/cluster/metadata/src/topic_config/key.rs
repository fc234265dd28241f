//! The keys and their names. `quipu_types::topic_settings` documents them.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::setting::InvalidConfig;

/// The keys that a policy may set.
pub(crate) const POLICY_KEYS: [ConfigKey; 14] = [
    ConfigKey::RetentionTime,
    ConfigKey::RetentionBytes,
    ConfigKey::SegmentBytes,
    ConfigKey::SegmentTime,
    ConfigKey::RetentionWaits,
    ConfigKey::DelayMax,
    ConfigKey::LocalRetentionTime,
    ConfigKey::LocalRetentionBytes,
    ConfigKey::RequireTicket,
    ConfigKey::Partitions,
    ConfigKey::Replication,
    ConfigKey::MinInsync,
    ConfigKey::AutoCreate,
    ConfigKey::Archive,
];

/// The keys that a policy may set, as a comma-separated list.
pub(super) fn policy_key_names() -> String {
    POLICY_KEYS.map(ConfigKey::name).join(", ")
}

/// The name of a setting. Names are stored as text, so never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConfigKey {
    /// `min-insync`
    MinInsync,
    /// `min-acks`
    MinAcks,
    /// `max-batch-bytes`
    MaxBatchBytes,
    /// `timestamp-type`
    TimestampType,
    /// `retention-time`
    RetentionTime,
    /// `retention-bytes`
    RetentionBytes,
    /// `segment-bytes`
    SegmentBytes,
    /// `segment-time`
    SegmentTime,
    /// `cleanup-policy`
    CleanupPolicy,
    /// `tombstone-retention`
    TombstoneRetention,
    /// `compaction-lag-min`
    CompactionLagMin,
    /// `compaction-lag-max`
    CompactionLagMax,
    /// `schema-validation`
    SchemaValidation,
    /// `schema-subject`
    SchemaSubject,
    /// `require-ticket`, which only policies have
    RequireTicket,
    /// `event-types`
    EventTypes,
    /// `timestamp-ahead-max`
    TimestampAheadMax,
    /// `partitions`, which only policies have
    Partitions,
    /// `replication`, which only policies have
    Replication,
    /// `auto-create`, which only policies have
    AutoCreate,
    /// `streams`
    Streams,
    /// `kafka-texts`, which the Kafka port writes. It has no effect and is not listed.
    KafkaTexts,
    /// `compression`
    Compression,
    /// `retention-waits`
    RetentionWaits,
    /// `delay-max`
    DelayMax,
    /// `archive`
    Archive,
    /// `local-retention-time`
    LocalRetentionTime,
    /// `local-retention-bytes`
    LocalRetentionBytes,
}

/// The keys that only policies have.
const POLICY_ONLY: [(ConfigKey, &str); 4] = [
    (ConfigKey::RequireTicket, "require-ticket"),
    (ConfigKey::Partitions, "partitions"),
    (ConfigKey::Replication, "replication"),
    (ConfigKey::AutoCreate, "auto-create"),
];

/// The keys of topics and policies, each with its name.
fn names() -> impl Iterator<Item = (ConfigKey, &'static str)> {
    TOPIC_KEYS.into_iter().chain(POLICY_ONLY).chain([(ConfigKey::KafkaTexts, "kafka-texts")])
}

/// The keys of a topic, in the order of the reference page.
const TOPIC_KEYS: [(ConfigKey, &str); 23] = [
    (ConfigKey::MinInsync, "min-insync"),
    (ConfigKey::MinAcks, "min-acks"),
    (ConfigKey::MaxBatchBytes, "max-batch-bytes"),
    (ConfigKey::TimestampType, "timestamp-type"),
    (ConfigKey::RetentionTime, "retention-time"),
    (ConfigKey::RetentionBytes, "retention-bytes"),
    (ConfigKey::SegmentBytes, "segment-bytes"),
    (ConfigKey::SegmentTime, "segment-time"),
    (ConfigKey::CleanupPolicy, "cleanup-policy"),
    (ConfigKey::TombstoneRetention, "tombstone-retention"),
    (ConfigKey::CompactionLagMin, "compaction-lag-min"),
    (ConfigKey::CompactionLagMax, "compaction-lag-max"),
    (ConfigKey::SchemaValidation, "schema-validation"),
    (ConfigKey::SchemaSubject, "schema-subject"),
    (ConfigKey::EventTypes, "event-types"),
    (ConfigKey::TimestampAheadMax, "timestamp-ahead-max"),
    (ConfigKey::Streams, "streams"),
    (ConfigKey::Compression, "compression"),
    (ConfigKey::RetentionWaits, "retention-waits"),
    (ConfigKey::DelayMax, "delay-max"),
    (ConfigKey::Archive, "archive"),
    (ConfigKey::LocalRetentionTime, "local-retention-time"),
    (ConfigKey::LocalRetentionBytes, "local-retention-bytes"),
];

impl ConfigKey {
    /// Whether a policy's value for this key decides if and how a topic is created, and does not
    /// affect existing topics.
    pub(crate) const fn is_of_creation(self) -> bool {
        matches!(
            self,
            Self::Partitions
                | Self::Replication
                | Self::MinInsync
                | Self::AutoCreate
                | Self::Archive
        )
    }

    /// Rejects a key that only policies have. A topic could otherwise exempt itself from a policy
    /// that requires a ticket.
    pub(crate) fn check_for_topic(self, value: String) -> Result<Self, InvalidConfig> {
        if POLICY_ONLY.iter().all(|(key, _)| *key != self) {
            return Ok(self);
        }
        let mut rule = "only a policy has this key: use `quipu policy set`".to_owned();
        if matches!(self, Self::Partitions | Self::Replication) {
            rule += &format!(", or `quipu topic create --{self}`");
        }
        Err(InvalidConfig::Value { key: self, value, rule })
    }

    /// Every key of a topic, in the order of the reference page.
    pub fn all() -> impl Iterator<Item = Self> {
        TOPIC_KEYS.into_iter().map(|(key, _)| key)
    }

    /// The name as users write it.
    #[must_use]
    pub fn name(self) -> &'static str {
        names().find(|(key, _)| *key == self).map_or("", |(_, name)| name)
    }

    /// Looks up a key by name.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        names().find(|(_, known)| *known == name).map(|(key, _)| key)
    }

    /// Parses a key name given by a user.
    ///
    /// # Errors
    /// `UnknownKey`, with a suggestion if a similar key exists.
    pub fn parse(name: &str) -> Result<Self, InvalidConfig> {
        Self::of(name).ok_or_else(|| InvalidConfig::UnknownKey {
            key: name.to_owned(),
            suggestion: Self::nearest(name).map(str::to_owned),
        })
    }

    /// The key that was probably meant.
    fn nearest(name: &str) -> Option<&'static str> {
        let normalized = name.to_ascii_lowercase().replace(['_', '.'], "-");
        if let Some(&(_, key_name)) = ALIASES.iter().find(|(alias, _)| *alias == normalized) {
            return Some(key_name);
        }

        // Allow one typing error, and one more for every four characters.
        let distance_max = 1 + normalized.len() / 4;
        names()
            .map(|(_, name)| (strsim::levenshtein(&normalized, name), name))
            .filter(|(distance, _)| *distance <= distance_max)
            .min()
            .map(|(_, name)| name)
    }
}

/// Aliases from which a key is suggested: names that other event logs use, and likely guesses.
const ALIASES: &[(&str, &str)] = &[
    ("min-insync-replicas", "min-insync"),
    ("min-in-sync", "min-insync"),
    ("acks", "min-acks"),
    ("max-message-bytes", "max-batch-bytes"),
    ("batch-bytes-max", "max-batch-bytes"),
    ("message-timestamp-type", "timestamp-type"),
    ("retention", "retention-time"),
    ("retention-ms", "retention-time"),
    ("segment-ms", "segment-time"),
    ("segment-age", "segment-time"),
    ("cleanup", "cleanup-policy"),
    ("delete-retention-ms", "tombstone-retention"),
    ("min-compaction-lag-ms", "compaction-lag-min"),
    ("max-compaction-lag-ms", "compaction-lag-max"),
    ("compression-type", "compression"),
    ("remote-storage-enable", "archive"),
    ("tiered-storage", "archive"),
    ("local-retention", "local-retention-time"),
    ("local-retention-ms", "local-retention-time"),
    ("validation", "schema-validation"),
    ("confluent-value-schema-validation", "schema-validation"),
];

impl fmt::Display for ConfigKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
