//! One key with its value.

use std::ops::RangeInclusive;
use std::sync::Arc;

use quipu_types::queue::Lifetime;
use quipu_types::record::{Codec, TimestampType};
use quipu_types::{Acks, ByteCount, OperationError, limits, parse_duration_ms, print_duration};
use serde::{Deserialize, Serialize};

use super::Cleanup;
use super::kafka::{self, KafkaChange};
use super::key::{ConfigKey, policy_key_names};
use super::validation::{Validation, parse_event_types, parse_subject};

/// One setting, validated in isolation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Written", try_from = "Written")]
pub enum Setting {
    /// `min-insync`
    MinInsync(u8),
    /// `min-acks`
    MinAcks(Acks),
    /// `max-batch-bytes`
    MaxBatchBytes(usize),
    /// `timestamp-type`
    TimestampType(TimestampType),
    /// `retention-time`, in milliseconds
    RetentionTime(Option<u64>),
    /// `retention-bytes`
    RetentionBytes(Option<u64>),
    /// `segment-bytes`
    SegmentBytes(u64),
    /// `segment-time`, in milliseconds
    SegmentTime(u64),
    /// `cleanup-policy`
    CleanupPolicy(Cleanup),
    /// `tombstone-retention`, in milliseconds
    TombstoneRetention(u64),
    /// `compaction-lag-min`, in milliseconds
    CompactionLagMin(u64),
    /// `compaction-lag-max`, in milliseconds
    CompactionLagMax(u64),
    /// `timestamp-ahead-max`, in milliseconds
    TimestampAheadMax(u64),
    /// `schema-validation`
    SchemaValidation(Validation),
    /// `schema-subject`
    SchemaSubject(Option<Arc<str>>),
    /// `require-ticket`
    RequireTicket(bool),
    /// `event-types`, separated by commas
    EventTypes(Option<Arc<str>>),
    /// `partitions`
    Partitions(u32),
    /// `replication`
    Replication(u8),
    /// `auto-create`
    AutoCreate(bool),
    /// `streams`
    Streams(bool),
    /// `kafka-texts`
    KafkaTexts(KafkaChange),
    /// `compression`, where `None` is `producer`
    Compression(Option<Codec>),
    /// `retention-waits`, in milliseconds
    RetentionWaits(u64),
    /// `delay-max`, in milliseconds, where `None` is `auto`
    DelayMax(Option<u64>),
    /// `archive`
    Archive(bool),
    /// `local-retention-time`, in milliseconds
    LocalRetentionTime(Option<u64>),
    /// `local-retention-bytes`
    LocalRetentionBytes(Option<u64>),
}

/// An invalid setting and the rule that it violates.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError, Serialize, Deserialize)]
#[op(no_effect)]
pub enum InvalidConfig {
    /// There is no such key.
    #[error("there is no topic setting {key:?}{}", hint(suggestion.as_deref()))]
    #[op(InvalidConfig, key, suggestion?)]
    UnknownKey {
        /// The key as given.
        key: String,
        /// The key that was probably meant.
        suggestion: Option<String>,
    },
    /// The value breaks the key's rule.
    #[error("{key} = {value:?}: {rule}")]
    #[op(InvalidConfig, key, value, rule)]
    Value {
        /// The key.
        key: ConfigKey,
        /// The value as given.
        value: String,
        /// A description of the valid values.
        rule: String,
    },
    /// A policy sets a key that can only be set per topic.
    #[error("{key} can only be set per topic: a policy may set {}", policy_key_names())]
    #[op(InvalidConfig, key)]
    NotByPolicy {
        /// The key.
        key: ConfigKey,
    },
    /// A policy has no settings.
    #[error("a policy sets nothing: give it one of {}, or delete it", policy_key_names())]
    #[op(InvalidConfig)]
    EmptyPolicy,
    /// One request both sets and resets a key.
    #[error("{key} is set and reset by the same request: keep one of the two")]
    #[op(InvalidConfig, key)]
    SetAndReset {
        /// The key.
        key: ConfigKey,
    },
}

fn hint(suggestion: Option<&str>) -> String {
    match suggestion {
        Some(name) => format!("; did you mean {name:?}?"),
        None => {
            let names: Vec<&str> = ConfigKey::all().map(ConfigKey::name).collect();
            format!(": the settings are {}", names.join(", "))
        }
    }
}

pub(super) const DAY_MS: u64 = 86_400_000;
const UNLIMITED: &str = "unlimited";
const AUTO: &str = "auto";
const MAX_BATCH_BYTES: RangeInclusive<u64> = 1 << 10..=limits::BATCH_BYTES_MAX as u64;
const RETENTION_MS: RangeInclusive<u64> = 60_000..=36_500 * DAY_MS;
const RETENTION_BYTES: RangeInclusive<u64> = 1 << 20..=u64::MAX;
pub(super) const SEGMENT_BYTES_MIN: u64 = 1 << 20;
const SEGMENT_BYTES: RangeInclusive<u64> = SEGMENT_BYTES_MIN..=1 << 30;
const SEGMENT_MS: RangeInclusive<u64> = 10_000..=365 * DAY_MS;
const COMPACTION_MS: RangeInclusive<u64> = 1_000..=36_500 * DAY_MS;
const AHEAD_MS: RangeInclusive<u64> =
    limits::TIMESTAMP_AHEAD_MS_MAX.unsigned_abs()..=36_500 * DAY_MS;
const LAG_MIN_MS: RangeInclusive<u64> = 0..=36_500 * DAY_MS;
const WAITS_MS: RangeInclusive<u64> = 0..=36_500 * DAY_MS;
const DELAY_MS: RangeInclusive<u64> = 0..=Lifetime::DELAY_MS_MAX;
const LOCAL_MS: RangeInclusive<u64> = 0..=36_500 * DAY_MS;
const LOCAL_BYTES: RangeInclusive<u64> = 0..=u64::MAX;

impl ConfigKey {
    /// The valid values of a size (in bytes) or a duration (in milliseconds). `None` for settings
    /// of other types.
    #[must_use]
    pub const fn bounds(self) -> Option<RangeInclusive<u64>> {
        match self {
            Self::MaxBatchBytes => Some(MAX_BATCH_BYTES),
            Self::RetentionTime => Some(RETENTION_MS),
            Self::RetentionBytes => Some(RETENTION_BYTES),
            Self::SegmentBytes => Some(SEGMENT_BYTES),
            Self::SegmentTime => Some(SEGMENT_MS),
            Self::TombstoneRetention | Self::CompactionLagMax => Some(COMPACTION_MS),
            Self::CompactionLagMin => Some(LAG_MIN_MS),
            Self::TimestampAheadMax => Some(AHEAD_MS),
            Self::RetentionWaits => Some(WAITS_MS),
            Self::DelayMax => Some(DELAY_MS),
            Self::LocalRetentionTime => Some(LOCAL_MS),
            Self::LocalRetentionBytes => Some(LOCAL_BYTES),
            Self::MinInsync
            | Self::MinAcks
            | Self::TimestampType
            | Self::CleanupPolicy
            | Self::SchemaValidation
            | Self::SchemaSubject
            | Self::RequireTicket
            | Self::Partitions
            | Self::Replication
            | Self::AutoCreate
            | Self::Streams
            | Self::Archive
            | Self::Compression
            | Self::KafkaTexts
            | Self::EventTypes => None,
        }
    }
}

impl Setting {
    /// Parses one setting as users write it.
    ///
    /// # Errors
    /// [`InvalidConfig`] names the key, the value and the rule.
    pub fn parse(key: &str, value: &str) -> Result<Self, InvalidConfig> {
        let key = ConfigKey::parse(key)?;
        let parsed = match key {
            ConfigKey::MinInsync => parse_replicas(value).map(Self::MinInsync),
            ConfigKey::MinAcks => parse_acks(value).map(Self::MinAcks),
            ConfigKey::MaxBatchBytes => parse_size(value, &MAX_BATCH_BYTES).map(|bytes| {
                Self::MaxBatchBytes(usize::try_from(bytes).expect("the bound is a usize"))
            }),
            ConfigKey::TimestampType => parse_timestamp_type(value).map(Self::TimestampType),
            ConfigKey::RetentionTime => {
                unless_unlimited(value, |value| parse_span(value, &RETENTION_MS))
                    .map(Self::RetentionTime)
            }
            ConfigKey::RetentionBytes => {
                unless_unlimited(value, |value| parse_size(value, &RETENTION_BYTES))
                    .map(Self::RetentionBytes)
            }
            ConfigKey::SegmentBytes => parse_size(value, &SEGMENT_BYTES).map(Self::SegmentBytes),
            ConfigKey::SegmentTime => parse_span(value, &SEGMENT_MS).map(Self::SegmentTime),
            ConfigKey::CleanupPolicy => parse_cleanup(value).map(Self::CleanupPolicy),
            ConfigKey::TombstoneRetention => {
                parse_span(value, &COMPACTION_MS).map(Self::TombstoneRetention)
            }
            ConfigKey::CompactionLagMin => {
                parse_span(value, &LAG_MIN_MS).map(Self::CompactionLagMin)
            }
            ConfigKey::TimestampAheadMax => {
                parse_span(value, &AHEAD_MS).map(Self::TimestampAheadMax)
            }
            ConfigKey::CompactionLagMax => {
                parse_span(value, &COMPACTION_MS).map(Self::CompactionLagMax)
            }
            ConfigKey::SchemaValidation => Validation::parse(value).map(Self::SchemaValidation),
            ConfigKey::SchemaSubject => parse_subject(value).map(Self::SchemaSubject),
            ConfigKey::RequireTicket => parse_bool(value).map(Self::RequireTicket),
            ConfigKey::Partitions => parse_partitions(value).map(Self::Partitions),
            ConfigKey::Replication => parse_replicas(value).map(Self::Replication),
            ConfigKey::AutoCreate => parse_bool(value).map(Self::AutoCreate),
            ConfigKey::Streams => parse_switch(value).map(Self::Streams),
            ConfigKey::Compression => parse_compression(value).map(Self::Compression),
            ConfigKey::RetentionWaits => parse_span(value, &WAITS_MS).map(Self::RetentionWaits),
            ConfigKey::DelayMax => parse_delay_max(value).map(Self::DelayMax),
            ConfigKey::Archive => parse_switch(value).map(Self::Archive),
            ConfigKey::LocalRetentionTime => {
                unless_unlimited(value, |value| parse_span(value, &LOCAL_MS))
                    .map(Self::LocalRetentionTime)
            }
            ConfigKey::LocalRetentionBytes => {
                unless_unlimited(value, |value| parse_size(value, &LOCAL_BYTES))
                    .map(Self::LocalRetentionBytes)
            }
            ConfigKey::KafkaTexts => kafka::parse(value).map(Self::KafkaTexts),
            ConfigKey::EventTypes => parse_event_types(value).map(Self::EventTypes),
        };
        parsed.map_err(|rule| InvalidConfig::Value { key, value: value.to_owned(), rule })
    }

    /// Checks that a topic may have these settings.
    pub(crate) fn check_for_topic(settings: &[Self]) -> Result<(), InvalidConfig> {
        for setting in settings {
            setting.key().check_for_topic(setting.value())?;
        }
        Ok(())
    }

    /// The key.
    #[must_use]
    pub const fn key(&self) -> ConfigKey {
        match self {
            Self::MinInsync(_) => ConfigKey::MinInsync,
            Self::MinAcks(_) => ConfigKey::MinAcks,
            Self::MaxBatchBytes(_) => ConfigKey::MaxBatchBytes,
            Self::TimestampType(_) => ConfigKey::TimestampType,
            Self::RetentionTime(_) => ConfigKey::RetentionTime,
            Self::RetentionBytes(_) => ConfigKey::RetentionBytes,
            Self::SegmentBytes(_) => ConfigKey::SegmentBytes,
            Self::SegmentTime(_) => ConfigKey::SegmentTime,
            Self::CleanupPolicy(_) => ConfigKey::CleanupPolicy,
            Self::TombstoneRetention(_) => ConfigKey::TombstoneRetention,
            Self::CompactionLagMin(_) => ConfigKey::CompactionLagMin,
            Self::CompactionLagMax(_) => ConfigKey::CompactionLagMax,
            Self::TimestampAheadMax(_) => ConfigKey::TimestampAheadMax,
            Self::SchemaValidation(_) => ConfigKey::SchemaValidation,
            Self::SchemaSubject(_) => ConfigKey::SchemaSubject,
            Self::RequireTicket(_) => ConfigKey::RequireTicket,
            Self::Partitions(_) => ConfigKey::Partitions,
            Self::Replication(_) => ConfigKey::Replication,
            Self::AutoCreate(_) => ConfigKey::AutoCreate,
            Self::Streams(_) => ConfigKey::Streams,
            Self::Compression(_) => ConfigKey::Compression,
            Self::RetentionWaits(_) => ConfigKey::RetentionWaits,
            Self::DelayMax(_) => ConfigKey::DelayMax,
            Self::Archive(_) => ConfigKey::Archive,
            Self::LocalRetentionTime(_) => ConfigKey::LocalRetentionTime,
            Self::LocalRetentionBytes(_) => ConfigKey::LocalRetentionBytes,
            Self::KafkaTexts(_) => ConfigKey::KafkaTexts,
            Self::EventTypes(_) => ConfigKey::EventTypes,
        }
    }

    /// The value as users write it.
    #[must_use]
    pub fn value(&self) -> String {
        let size = |bytes: u64| ByteCount::new(bytes).to_string();
        match self {
            Self::MinInsync(count) | Self::Replication(count) => count.to_string(),
            Self::Partitions(count) => count.to_string(),
            Self::MinAcks(acks) => acks.to_string(),
            Self::MaxBatchBytes(bytes) => size(u64::try_from(*bytes).unwrap_or(u64::MAX)),
            Self::TimestampType(TimestampType::Create) => "create".to_owned(),
            Self::TimestampType(TimestampType::LogAppend) => "log-append".to_owned(),
            Self::RetentionTime(ms) | Self::LocalRetentionTime(ms) => {
                ms.map_or_else(unlimited, print_duration)
            }
            Self::RetentionBytes(bytes) | Self::LocalRetentionBytes(bytes) => {
                bytes.map_or_else(unlimited, size)
            }
            Self::SegmentBytes(bytes) => size(*bytes),
            Self::CleanupPolicy(Cleanup::Delete) => "delete".to_owned(),
            Self::CleanupPolicy(Cleanup::Compact) => "compact".to_owned(),
            Self::CleanupPolicy(Cleanup::CompactAndDelete) => "compact,delete".to_owned(),
            Self::CleanupPolicy(Cleanup::None) => "none".to_owned(),
            Self::DelayMax(None) => AUTO.to_owned(),
            Self::SegmentTime(ms)
            | Self::RetentionWaits(ms)
            | Self::DelayMax(Some(ms))
            | Self::TombstoneRetention(ms)
            | Self::CompactionLagMin(ms)
            | Self::CompactionLagMax(ms)
            | Self::TimestampAheadMax(ms) => print_duration(*ms),
            Self::RequireTicket(is_on) | Self::AutoCreate(is_on) => is_on.to_string(),
            Self::Streams(is_on) | Self::Archive(is_on) => {
                if *is_on { "on" } else { "off" }.to_owned()
            }
            Self::Compression(None) => "producer".to_owned(),
            Self::Compression(Some(codec)) => codec.to_string(),
            Self::SchemaValidation(validation) => validation.name().to_owned(),
            Self::KafkaTexts(change) => serde_json::to_string(change).expect("the keys are texts"),
            Self::SchemaSubject(text) | Self::EventTypes(text) => {
                text.as_deref().unwrap_or_default().to_owned()
            }
        }
    }
}

fn unlimited() -> String {
    UNLIMITED.to_owned()
}

fn parse_bool(value: &str) -> Result<bool, String> {
    value.trim().parse().map_err(|_| "expected true or false".to_owned())
}

/// Accepts `true` and `false` too, because some YAML tools convert `on` and `off` to them.
fn parse_switch(value: &str) -> Result<bool, String> {
    match value.trim() {
        "on" | "true" => Ok(true),
        "off" | "false" => Ok(false),
        _ => Err("expected on or off".to_owned()),
    }
}

fn parse_partitions(value: &str) -> Result<u32, String> {
    let most = limits::TOPIC_PARTITIONS_MAX;
    let count = value.trim().parse().ok().filter(|count| (1..=most).contains(count));
    count.ok_or_else(|| format!("expected a number of partitions, 1 to {most}"))
}

fn parse_replicas(value: &str) -> Result<u8, String> {
    let count: Option<u8> = value.trim().parse().ok();
    count
        .filter(|count| (1..=limits::REPLICATION_MAX).contains(count))
        .ok_or_else(|| format!("expected a number of replicas, 1 to {}", limits::REPLICATION_MAX))
}

fn parse_acks(value: &str) -> Result<Acks, String> {
    match value.trim() {
        "none" => Ok(Acks::None),
        "leader" => Ok(Acks::Leader),
        "quorum" => Ok(Acks::Quorum),
        _ => Err("expected none, leader or quorum".to_owned()),
    }
}

fn parse_timestamp_type(value: &str) -> Result<TimestampType, String> {
    match value.trim() {
        "create" => Ok(TimestampType::Create),
        "log-append" => Ok(TimestampType::LogAppend),
        _ => Err("expected create or log-append".to_owned()),
    }
}

fn parse_compression(value: &str) -> Result<Option<Codec>, String> {
    match value.trim() {
        "producer" => Ok(None),
        "lz4" => Ok(Some(Codec::Lz4)),
        "zstd" => Ok(Some(Codec::Zstd)),
        _ => Err("expected producer, lz4 or zstd".to_owned()),
    }
}

fn parse_cleanup(value: &str) -> Result<Cleanup, String> {
    let mut words: Vec<&str> = value.split(',').map(str::trim).collect();
    words.sort_unstable();
    match words[..] {
        ["delete"] => Ok(Cleanup::Delete),
        ["compact"] => Ok(Cleanup::Compact),
        ["compact", "delete"] => Ok(Cleanup::CompactAndDelete),
        ["none"] => Ok(Cleanup::None),
        _ => Err("expected delete, compact, compact,delete or none".to_owned()),
    }
}

fn parse_size(value: &str, bounds: &RangeInclusive<u64>) -> Result<u64, String> {
    let size = value
        .parse::<ByteCount>()
        .map_err(|_| "expected a size such as 512KiB, 64MiB or 1GiB")?
        .get();
    if bounds.contains(&size) {
        return Ok(size);
    }

    let least = ByteCount::new(*bounds.start());
    Err(match *bounds.end() {
        u64::MAX => format!("expected {least} or more"),
        most => format!("expected {least} to {}", ByteCount::new(most)),
    })
}

fn parse_span(value: &str, bounds: &RangeInclusive<u64>) -> Result<u64, String> {
    if value.trim() == "0" && bounds.contains(&0) {
        return Ok(0);
    }
    let ms = parse_duration_ms(value).ok_or("expected a duration such as 7d, 24h, 1h30m or 30s")?;
    if bounds.contains(&ms) {
        return Ok(ms);
    }
    let least = print_duration(*bounds.start());
    let most = print_duration(*bounds.end());
    Err(format!("expected {least} to {most}"))
}

fn parse_delay_max(value: &str) -> Result<Option<u64>, String> {
    if value.trim() == AUTO {
        return Ok(None);
    }
    parse_span(value, &DELAY_MS).map(Some).map_err(|rule| format!("{rule}, or {AUTO}"))
}

fn unless_unlimited(
    value: &str,
    parse: impl FnOnce(&str) -> Result<u64, String>,
) -> Result<Option<u64>, String> {
    if value.trim() == UNLIMITED {
        return Ok(None);
    }
    parse(value).map(Some).map_err(|rule| format!("{rule}, or {UNLIMITED}"))
}

/// The stored form.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Written {
    key: String,
    value: String,
}

impl From<Setting> for Written {
    fn from(setting: Setting) -> Self {
        Self { key: setting.key().name().to_owned(), value: setting.value() }
    }
}

impl TryFrom<Written> for Setting {
    type Error = Box<dyn std::error::Error>;

    fn try_from(written: Written) -> Result<Self, Self::Error> {
        let setting = Self::parse(&written.key, &written.value)?;

        // Every release must decode the same commands, or replicas would diverge. `parse` may
        // accept more spellings of a duration in a later release, so they are restricted here.
        let is_duration = matches!(
            setting,
            Self::RetentionTime(_)
                | Self::SegmentTime(_)
                | Self::TombstoneRetention(_)
                | Self::CompactionLagMin(_)
                | Self::CompactionLagMax(_)
                | Self::TimestampAheadMax(_)
                | Self::RetentionWaits(_)
                | Self::DelayMax(_)
                | Self::LocalRetentionTime(_)
        );
        if is_duration && written.value != setting.value() {
            return Err(
                format!("{} = {:?} is not in its stored form", written.key, written.value).into()
            );
        }
        Ok(setting)
    }
}
