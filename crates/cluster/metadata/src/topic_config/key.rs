//! The keys, each with its documentation.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::setting::InvalidConfig;

/// The keys that a policy may set.
pub(crate) const POLICY_KEYS: [ConfigKey; 11] = [
    ConfigKey::RetentionTime,
    ConfigKey::RetentionBytes,
    ConfigKey::SegmentBytes,
    ConfigKey::SegmentTime,
    ConfigKey::RetentionWaits,
    ConfigKey::DelayMax,
    ConfigKey::RequireTicket,
    ConfigKey::Partitions,
    ConfigKey::Replication,
    ConfigKey::MinInsync,
    ConfigKey::AutoCreate,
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
}

/// The documentation of one key: its allowed values and its purpose.
#[derive(Clone, Copy, Debug)]
pub struct KeyDoc {
    pub key: ConfigKey,
    /// The name as users write it.
    pub name: &'static str,
    /// Values allowed.
    pub values: &'static str,
    /// Meaning, and why the default is what it is.
    pub doc: &'static str,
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
    KEYS.iter()
        .map(|doc| (doc.key, doc.name))
        .chain(POLICY_ONLY)
        .chain([(ConfigKey::KafkaTexts, "kafka-texts")])
}

/// Every key of a topic, in the order of the reference page.
pub const KEYS: &[KeyDoc] = &[
    KeyDoc {
        key: ConfigKey::MinInsync,
        name: "min-insync",
        values: "from a majority of the replicas to all of them",
        doc: "Minimum number of live replicas. With fewer, a batch is rejected before it is \
             written. The default is the majority that every acknowledgement waits for; a higher \
             value trades availability for more copies.",
    },
    KeyDoc {
        key: ConfigKey::MinAcks,
        name: "min-acks",
        values: "`none`, `leader` or `quorum`",
        doc: "The weakest acknowledgement level that producers may request. Producers use `quorum` \
             by default; setting `quorum` here prevents any producer from requesting less.",
    },
    KeyDoc {
        key: ConfigKey::MaxBatchBytes,
        name: "max-batch-bytes",
        values: "size, 1KiB to 8MiB",
        doc: "Maximum size of a batch as it is sent. Put larger events in a blob store and publish \
             a reference to them.",
    },
    KeyDoc {
        key: ConfigKey::TimestampType,
        name: "timestamp-type",
        values: "`create` or `log-append`",
        doc: "Which clock provides record timestamps: the producer's, or the leader's at append.",
    },
    KeyDoc {
        key: ConfigKey::RetentionTime,
        name: "retention-time",
        values: "duration, 1m to 36500d, or `unlimited`",
        doc: "Segments whose newest record is older than this may be deleted. Age is measured by \
             the time that a majority of the nodes' clocks show. With `unlimited`, nothing is \
             deleted because of its age.",
    },
    KeyDoc {
        key: ConfigKey::RetentionBytes,
        name: "retention-bytes",
        values: "size from 1MiB, or `unlimited`",
        doc: "The oldest segments of a partition may be deleted as long as at least this much data \
             remains. This limit and `retention-time` both apply.",
    },
    KeyDoc {
        key: ConfigKey::SegmentBytes,
        name: "segment-bytes",
        values: "size, 1MiB to 1GiB",
        doc: "A segment is sealed before it grows beyond this size. Retention deletes whole \
             segments, so with the default value they are limited to a quarter of \
             `retention-bytes` (but at least 1 MiB).",
    },
    KeyDoc {
        key: ConfigKey::SegmentTime,
        name: "segment-time",
        values: "duration, 10s to 365d",
        doc: "A segment is sealed at this age, so that retention and compaction also apply to \
             partitions with little traffic.",
    },
    KeyDoc {
        key: ConfigKey::CleanupPolicy,
        name: "cleanup-policy",
        values: "`delete`, `compact`, `compact,delete` or `none`",
        doc: "How old records are cleaned up: deleted by age and size, compacted so that the \
             newest record of each key stays at its offset, both, or neither. A compacted topic \
             accepts only records with a key, and only compressed batches that decompress to at \
             most 8 MiB.",
    },
    KeyDoc {
        key: ConfigKey::TombstoneRetention,
        name: "tombstone-retention",
        values: "duration, 1s to 36500d",
        doc: "A tombstone is a record without a value, which marks its key as deleted. It is kept \
             this long after it was first compacted, so that lagging consumers still see it.",
    },
    KeyDoc {
        key: ConfigKey::CompactionLagMin,
        name: "compaction-lag-min",
        values: "duration, 0ms to 36500d",
        doc: "Sealed segments that contain a record younger than this are not compacted.",
    },
    KeyDoc {
        key: ConfigKey::CompactionLagMax,
        name: "compaction-lag-max",
        values: "duration, 1s to 36500d",
        doc: "A segment of this age (at least 10s) is sealed and compacted, even if little space \
             is gained. Younger segments are compacted once half of the log is uncompacted. Unless \
             it is set, it is raised to `compaction-lag-min`.",
    },
    KeyDoc {
        key: ConfigKey::SchemaValidation,
        name: "schema-validation",
        values: "`off`, `id` or `full`",
        doc: "What the leader checks before it stores a record. With `id`, the record must name a \
             registered schema of a subject that the topic allows. With `full`, its value must also \
             match that schema. Tombstones always pass.",
    },
    KeyDoc {
        key: ConfigKey::SchemaSubject,
        name: "schema-subject",
        values: "a subject of the schema registry, or empty",
        doc: "The subject whose schemas validation accepts, and that Confluent's serializers use for \
             the topic. If this setting and `event-types` are both empty, validation accepts the \
             subject `TOPIC-value` and the subject of each record's event type.",
    },
    KeyDoc {
        key: ConfigKey::EventTypes,
        name: "event-types",
        values: "event types separated by commas, up to 4KiB, or empty",
        doc: "The event types that validation accepts, each with the schemas of its own subject. It \
             has no effect while `schema-validation` is `off`.",
    },
    KeyDoc {
        key: ConfigKey::TimestampAheadMax,
        name: "timestamp-ahead-max",
        values: "duration, 1h to 36500d",
        doc: "How far the timestamp of a record may be in the future. `retention-time` counts from \
             that timestamp, so such a record also keeps all later records. If a stored timestamp \
             exceeds this limit, the age of its segment counts from the time when it was written.",
    },
    KeyDoc {
        key: ConfigKey::Streams,
        name: "streams",
        values: "`on` or `off`",
        doc: "With `on`, the topic is a store, which accepts only appends to its streams. This \
             setting and the number of partitions (default 12) are then fixed. A store is never \
             compacted, takes no retention from a policy, and always has `min-acks` `quorum` and \
             `timestamp-type` `log-append`.",
    },
    KeyDoc {
        key: ConfigKey::Compression,
        name: "compression",
        values: "`producer`, `lz4` or `zstd`",
        doc: "With `lz4` or `zstd`, the leader compresses uncompressed batches of at least 4 KiB, \
             if that saves an eighth. Every consumer must support the codec. With `producer`, \
             batches are stored as they are sent. A store always has `producer`.",
    },
    KeyDoc {
        key: ConfigKey::RetentionWaits,
        name: "retention-waits",
        values: "duration, 0 to 36500d",
        doc: "How long retention waits for records that a queue has not settled, beyond the \
             larger of `retention-time` and `delay-max`. They are then deleted and counted as \
             lost, so that a forgotten queue cannot fill the disk. With 0, `retention-time` \
             ignores queues, as `retention-bytes` always does.",
    },
    KeyDoc {
        key: ConfigKey::DelayMax,
        name: "delay-max",
        values: "duration, 0 to 365d, or `auto`",
        doc: "The longest delay that the leader accepts, from any producer. `auto` is half of \
             `retention-time`, and at most 365d. 0 forbids delays. A delayed record keeps all \
             later records of its partition until it is settled.",
    },
];

impl ConfigKey {
    /// Whether a policy's value for this key decides if and how a topic is created, and does not
    /// affect existing topics.
    pub(crate) const fn is_of_creation(self) -> bool {
        matches!(self, Self::Partitions | Self::Replication | Self::MinInsync | Self::AutoCreate)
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
        KEYS.iter().map(|doc| doc.key)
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
    ("validation", "schema-validation"),
    ("confluent-value-schema-validation", "schema-validation"),
];

impl fmt::Display for ConfigKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
