//! Topic settings: keys, bounds, defaults, and the error messages for invalid values.
//!
//! One table ([`KEYS`]) lists every key with its values, default and rationale. Parsing, error
//! messages and the reference page all use it.

mod kafka;
mod key;
mod setting;
#[cfg(test)]
mod tests;
mod validation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_types::queue::Lifetime;
use quipu_types::record::{Codec, TimestampType};
use quipu_types::{Acks, TopicName, dead_letters, limits};
use serde::{Deserialize, Serialize};

pub use kafka::{KAFKA_TEXTS_BYTES_MAX, KafkaChange};
pub use key::ConfigKey;
pub(crate) use key::POLICY_KEYS;
pub use quipu_types::topic_settings::KEYS;
pub use setting::{InvalidConfig, Setting};
pub use validation::Validation;

/// The settings that every store has.
const STORE_FIXED: [Setting; 2] =
    [Setting::MinAcks(Acks::Quorum), Setting::TimestampType(TimestampType::LogAppend)];

/// The complete settings of a topic.
///
/// The settings are stored and displayed as key-value strings. The defaults are part of the
/// replicated behavior, because every replica fills them in when it applies a command. Changing a
/// default therefore requires a new command, not an edit here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "BTreeMap<String, String>", try_from = "BTreeMap<String, String>")]
pub struct TopicConfig {
    /// `min-insync`: with fewer live replicas, batches are rejected before they are written.
    pub min_insync: u8,
    /// `min-acks`: the weakest acknowledgement level that a producer may request.
    pub min_acks: Acks,
    /// `max-batch-bytes`: the largest batch. Unit: bytes.
    pub max_batch_bytes: usize,
    /// `timestamp-type`: which clock provides the record timestamps.
    pub timestamp_type: TimestampType,
    /// `retention-time`: how long records are kept; forever if `None`. Unit: milliseconds.
    pub retention_ms: Option<u64>,
    /// `retention-bytes`: how much of a partition is kept; everything if `None`. Unit: bytes.
    pub retention_bytes: Option<u64>,
    /// `segment-bytes`: size at which a segment is sealed. Unit: bytes.
    pub segment_bytes: u64,
    /// `segment-time`: age at which a segment is sealed. Unit: milliseconds.
    pub segment_ms: u64,
    /// `cleanup-policy`: how old records are cleaned up.
    pub cleanup: Cleanup,
    /// `tombstone-retention`: how long tombstones are kept after compaction. Unit: milliseconds.
    pub tombstone_ms: u64,
    /// `compaction-lag-min`: younger records are not compacted. Unit: milliseconds.
    pub compaction_lag_min_ms: u64,
    /// `compaction-lag-max`: older records are compacted even if little space is gained. Unit:
    /// milliseconds.
    pub compaction_lag_max_ms: u64,
    /// `timestamp-ahead-max`: how far a timestamp may be ahead of the leader's clock. Unit:
    /// milliseconds.
    pub timestamp_ahead_max_ms: u64,
    /// `schema-validation`: what the leader checks before it stores a record.
    pub validation: Validation,
    /// `schema-subject`: the subject of the topic's schemas, instead of `TOPIC-value`.
    pub schema_subject: Option<Arc<str>>,
    /// `event-types`: the types that validation accepts, separated by commas; all types if `None`.
    pub event_types: Option<Arc<str>>,
    /// `streams`: whether the topic is a store.
    pub is_store: bool,
    /// `compression`: the codec with which the leader compresses uncompressed batches, LZ4 or
    /// Zstandard.
    pub compression: Option<Codec>,
    /// `retention-waits`: how long retention waits for unsettled records. Unit: milliseconds.
    pub retention_waits_ms: u64,
    /// `delay-max`: the longest delay, where `None` is `auto`. Unit: milliseconds.
    pub delay_max_ms: Option<u64>,
    /// `archive`: whether leaders upload the records to the archive.
    pub is_archived: bool,
    /// `local-retention-time`: how long archived records also stay on the disks; forever if `None`.
    /// Unit: milliseconds.
    pub local_retention_ms: Option<u64>,
    /// `local-retention-bytes`: how much of an archived partition stays on the disks; everything if
    /// `None`. Unit: bytes.
    pub local_retention_bytes: Option<u64>,
    /// `kafka-texts`: see [`Self::kafka_text`].
    pub kafka_texts: Option<Arc<KafkaChange>>,
}

/// One setting of a topic, as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingEntry {
    pub key: &'static str,
    pub value: String,
    pub is_default: bool,
}

/// How old records are cleaned up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cleanup {
    /// Records are deleted by age and size.
    #[default]
    Delete,
    /// The newest record of each key is kept.
    Compact,
    /// Records are both compacted and deleted by age and size.
    CompactAndDelete,
    /// All records are kept, regardless of the retention settings.
    None,
}

impl Cleanup {
    /// Whether only the newest record of each key has to be kept.
    #[must_use]
    pub const fn is_compacted(self) -> bool {
        matches!(self, Self::Compact | Self::CompactAndDelete)
    }

    /// Whether records are deleted by age and size.
    #[must_use]
    pub const fn is_deleted(self) -> bool {
        matches!(self, Self::Delete | Self::CompactAndDelete)
    }
}

impl Default for TopicConfig {
    /// The settings of a topic with three replicas.
    fn default() -> Self {
        Self::for_replication(3)
    }
}

impl TopicConfig {
    /// The default settings for a replication factor.
    #[must_use]
    pub const fn for_replication(replication: u8) -> Self {
        Self {
            min_insync: majority(replication),
            min_acks: Acks::None,
            max_batch_bytes: limits::BATCH_BYTES_MAX_DEFAULT,
            timestamp_type: TimestampType::Create,
            retention_ms: None,
            retention_bytes: None,
            segment_bytes: 128 << 20,
            segment_ms: 7 * setting::DAY_MS,
            cleanup: Cleanup::Delete,
            tombstone_ms: setting::DAY_MS,
            compaction_lag_min_ms: 0,
            compaction_lag_max_ms: 7 * setting::DAY_MS,
            timestamp_ahead_max_ms: limits::TIMESTAMP_AHEAD_MS_MAX.unsigned_abs(),
            validation: Validation::Off,
            schema_subject: None,
            event_types: None,
            is_store: false,
            compression: None,
            retention_waits_ms: 7 * setting::DAY_MS,
            delay_max_ms: None,
            is_archived: false,
            local_retention_ms: Some(setting::DAY_MS),
            local_retention_bytes: None,
            kafka_texts: None,
        }
    }

    /// The settings for another replication factor. `own_keys` has the keys that the topic sets.
    pub(crate) fn with_replication(&self, replication: u8, own_keys: &BTreeSet<ConfigKey>) -> Self {
        let is_own = own_keys.contains(&ConfigKey::MinInsync);
        let min_insync = if is_own { self.min_insync } else { majority(replication) };
        Self { min_insync, ..self.clone() }
    }

    /// Changes one setting.
    pub fn set(&mut self, setting: &Setting) {
        match setting {
            Setting::MinInsync(count) => self.min_insync = *count,
            Setting::MinAcks(acks) => self.min_acks = *acks,
            Setting::MaxBatchBytes(bytes) => self.max_batch_bytes = *bytes,
            Setting::TimestampType(kind) => self.timestamp_type = *kind,
            Setting::RetentionTime(ms) => self.retention_ms = *ms,
            Setting::RetentionBytes(bytes) => self.retention_bytes = *bytes,
            Setting::SegmentBytes(bytes) => self.segment_bytes = *bytes,
            Setting::SegmentTime(ms) => self.segment_ms = *ms,
            Setting::CleanupPolicy(cleanup) => self.cleanup = *cleanup,
            Setting::TombstoneRetention(ms) => self.tombstone_ms = *ms,
            Setting::CompactionLagMin(ms) => self.compaction_lag_min_ms = *ms,
            Setting::CompactionLagMax(ms) => self.compaction_lag_max_ms = *ms,
            Setting::TimestampAheadMax(ms) => self.timestamp_ahead_max_ms = *ms,
            Setting::SchemaValidation(validation) => self.validation = *validation,
            Setting::SchemaSubject(subject) => self.schema_subject.clone_from(subject),
            Setting::RequireTicket(_)
            | Setting::Partitions(_)
            | Setting::Replication(_)
            | Setting::AutoCreate(_) => {}
            Setting::EventTypes(types) => self.event_types.clone_from(types),
            Setting::Streams(is_on) => self.is_store = *is_on,
            Setting::Compression(codec) => self.compression = *codec,
            Setting::RetentionWaits(ms) => self.retention_waits_ms = *ms,
            Setting::DelayMax(ms) => self.delay_max_ms = *ms,
            Setting::Archive(is_on) => self.is_archived = *is_on,
            Setting::LocalRetentionTime(ms) => self.local_retention_ms = *ms,
            Setting::LocalRetentionBytes(bytes) => self.local_retention_bytes = *bytes,
            Setting::KafkaTexts(change) => self.change_kafka_texts(change),
        }
    }

    /// Updates the defaults that depend on other settings. `own_keys` has the keys that the topic
    /// sets.
    pub(crate) fn derive_defaults(&mut self, own_keys: &mut BTreeSet<ConfigKey>) {
        if self.is_store {
            // A store always sets its own retention, so that no policy deletes its events.
            own_keys.extend([ConfigKey::RetentionTime, ConfigKey::RetentionBytes]);
            for fixed in &STORE_FIXED {
                if !own_keys.contains(&fixed.key()) {
                    own_keys.insert(fixed.key());
                    self.set(fixed);
                }
            }
        }
        if !own_keys.contains(&ConfigKey::CompactionLagMax) {
            let default = Self::default().compaction_lag_max_ms;
            self.compaction_lag_max_ms = default.max(self.compaction_lag_min_ms);
        }
    }

    /// The size at which segments are sealed. If `segment-bytes` has its default value, the size is
    /// capped at a quarter of `retention-bytes`, because retention deletes whole segments.
    #[must_use]
    pub fn segment_bytes_in_effect(&self) -> u64 {
        let default = Self::default().segment_bytes;
        if let Some(retention_bytes) = self.retention_bytes
            && self.cleanup.is_deleted()
            && self.segment_bytes == default
        {
            return (retention_bytes / 4).clamp(setting::SEGMENT_BYTES_MIN, default);
        }
        self.segment_bytes
    }

    /// How long records may wait in queues. Policies affect it, so call it on the effective settings.
    #[must_use]
    pub const fn lifetime(&self) -> Lifetime {
        Lifetime {
            retention_ms: if self.cleanup.is_deleted() { self.retention_ms } else { None },
            delay_max_ms: self.delay_max_ms,
            waits_ms: self.retention_waits_ms,
        }
    }

    /// The current value of one setting. A key that only policies have gets a placeholder.
    #[must_use]
    pub fn get(&self, key: ConfigKey) -> Setting {
        match key {
            ConfigKey::MinInsync => Setting::MinInsync(self.min_insync),
            ConfigKey::MinAcks => Setting::MinAcks(self.min_acks),
            ConfigKey::MaxBatchBytes => Setting::MaxBatchBytes(self.max_batch_bytes),
            ConfigKey::TimestampType => Setting::TimestampType(self.timestamp_type),
            ConfigKey::RetentionTime => Setting::RetentionTime(self.retention_ms),
            ConfigKey::RetentionBytes => Setting::RetentionBytes(self.retention_bytes),
            ConfigKey::SegmentBytes => Setting::SegmentBytes(self.segment_bytes),
            ConfigKey::SegmentTime => Setting::SegmentTime(self.segment_ms),
            ConfigKey::CleanupPolicy => Setting::CleanupPolicy(self.cleanup),
            ConfigKey::TombstoneRetention => Setting::TombstoneRetention(self.tombstone_ms),
            ConfigKey::CompactionLagMin => Setting::CompactionLagMin(self.compaction_lag_min_ms),
            ConfigKey::CompactionLagMax => Setting::CompactionLagMax(self.compaction_lag_max_ms),
            ConfigKey::TimestampAheadMax => Setting::TimestampAheadMax(self.timestamp_ahead_max_ms),
            ConfigKey::SchemaValidation => Setting::SchemaValidation(self.validation),
            ConfigKey::SchemaSubject => Setting::SchemaSubject(self.schema_subject.clone()),
            ConfigKey::RequireTicket => Setting::RequireTicket(false),
            ConfigKey::Partitions => Setting::Partitions(1),
            ConfigKey::Replication => Setting::Replication(1),
            ConfigKey::AutoCreate => Setting::AutoCreate(false),
            ConfigKey::EventTypes => Setting::EventTypes(self.event_types.clone()),
            ConfigKey::Streams => Setting::Streams(self.is_store),
            ConfigKey::Compression => Setting::Compression(self.compression),
            ConfigKey::RetentionWaits => Setting::RetentionWaits(self.retention_waits_ms),
            ConfigKey::DelayMax => Setting::DelayMax(self.delay_max_ms),
            ConfigKey::Archive => Setting::Archive(self.is_archived),
            ConfigKey::LocalRetentionTime => Setting::LocalRetentionTime(self.local_retention_ms),
            ConfigKey::LocalRetentionBytes => {
                Setting::LocalRetentionBytes(self.local_retention_bytes)
            }
            ConfigKey::KafkaTexts => {
                Setting::KafkaTexts(self.kafka_texts.as_deref().cloned().unwrap_or_default())
            }
        }
    }

    /// Every setting, in the order of [`KEYS`].
    pub fn entries(&self, replication: u8) -> impl Iterator<Item = SettingEntry> {
        let defaults = Self::for_replication(replication);
        ConfigKey::all().map(move |key| {
            let setting = self.get(key);
            let is_default = setting == defaults.get(key);
            SettingEntry { key: key.name(), value: setting.value(), is_default }
        })
    }

    /// Checks the constraints that involve more than one value.
    ///
    /// # Errors
    /// [`InvalidConfig`] names the key, the value and the rule.
    pub fn check(&self, replication: u8) -> Result<(), InvalidConfig> {
        let least = majority(replication);
        if !(least..=replication).contains(&self.min_insync) {
            let rule = format!(
                "with replication {replication} use {}: at least a majority of the replicas, and \
                 at most all of them",
                format_range(least, replication)
            );
            return Err(self.refuse(ConfigKey::MinInsync, rule));
        }

        if self.compaction_lag_min_ms > self.compaction_lag_max_ms {
            let most = self.get(ConfigKey::CompactionLagMax).value();
            let rule = format!("expected at most compaction-lag-max, which is {most}");
            return Err(self.refuse(ConfigKey::CompactionLagMin, rule));
        }

        if self.is_archived && self.cleanup.is_compacted() {
            let rule = "a compacted topic cannot be archived: set cleanup-policy to delete";
            return Err(self.refuse(ConfigKey::Archive, rule.to_owned()));
        }

        self.check_kafka_texts()?;
        if self.is_store { self.check_store() } else { Ok(()) }
    }

    fn check_store(&self) -> Result<(), InvalidConfig> {
        if self.cleanup.is_compacted() {
            let rule = "expected delete or none, because a store needs every event of a stream";
            return Err(self.refuse(ConfigKey::CleanupPolicy, rule.to_owned()));
        }
        if self.compression.is_some() {
            let rule = "expected producer, because a store reads single events from its batches";
            return Err(self.refuse(ConfigKey::Compression, rule.to_owned()));
        }
        for fixed in STORE_FIXED {
            if self.get(fixed.key()) != fixed {
                let rule = format!("a store always has {}", fixed.value());
                return Err(self.refuse(fixed.key(), rule));
            }
        }
        Ok(())
    }

    /// Checks the constraints that involve the topic's name.
    pub(crate) fn check_name(&self, name: &TopicName) -> Result<(), InvalidConfig> {
        if self.validation != Validation::Off && name.as_str().ends_with(dead_letters::TOPIC_SUFFIX)
        {
            let rule = "expected off, because a dead-letter topic must accept invalid records";
            return Err(self.refuse(ConfigKey::SchemaValidation, rule.to_owned()));
        }
        if self.is_store && name.as_str().ends_with(dead_letters::TOPIC_SUFFIX) {
            let rule = "expected off, because a dead-letter topic must accept any record";
            return Err(self.refuse(ConfigKey::Streams, rule.to_owned()));
        }
        Ok(())
    }

    pub(crate) fn refuse(&self, key: ConfigKey, rule: String) -> InvalidConfig {
        InvalidConfig::Value { key, value: self.get(key).value(), rule }
    }
}

/// The number of replicas in a quorum.
#[must_use]
pub const fn majority(replication: u8) -> u8 {
    replication / 2 + 1
}

fn format_range(least: u8, most: u8) -> String {
    if least == most { least.to_string() } else { format!("{least} to {most}") }
}

impl From<TopicConfig> for BTreeMap<String, String> {
    /// Defaults are stored too, so that a release with other defaults changes no topic.
    fn from(config: TopicConfig) -> Self {
        ConfigKey::all()
            .chain([ConfigKey::KafkaTexts])
            .map(|key| (key.name().to_owned(), config.get(key).value()))
            .collect()
    }
}

impl TryFrom<BTreeMap<String, String>> for TopicConfig {
    type Error = InvalidConfig;

    /// Parses the stored form. A missing key gets its default.
    fn try_from(stored: BTreeMap<String, String>) -> Result<Self, InvalidConfig> {
        let mut config = Self::default();
        for (key, value) in &stored {
            config.set(&Setting::parse(key, value)?);
        }
        Ok(config)
    }
}
