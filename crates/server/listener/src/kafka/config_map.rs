//! Converts between Kafka's settings and Quipu's.

use std::collections::BTreeSet;

use quipu_broker::topics::{
    Cleanup, ConfigKey, ConfigTexts, KAFKA_TEXTS_BYTES_MAX, KafkaChange, Origin, Setting,
    TopicConfig, TopicRecord,
};
use quipu_types::record::TimestampType;
use quipu_types::{NodeId, limits};

use self::values::{Kind, Values, items};
use super::env::Config;

#[cfg(test)]
mod tests;
mod values;

/// Where a value was set, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Topic = 1,
    /// Kafka's cluster-wide default, which is the closest match for a policy.
    Cluster = 3,
    Node = 4,
    Default = 5,
}

/// What a topic setting of Kafka means in Quipu.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// It corresponds to this setting of Quipu.
    Setting(ConfigKey),
    /// It enables a feature that Quipu lacks, so only this value, which disables it, is accepted.
    Disabled(&'static str),
    /// It has no effect. The text is Kafka's default. Unless the topic sets it, it is reported as
    /// read-only, so that consoles do not offer to edit it.
    Ignored(&'static str),
}

/// Kafka's value for "no limit" in settings that do not use -1.
const LONG_MAX: &str = "9223372036854775807";
/// The default of `local.retention.*` in Kafka. It stands for Quipu's default.
const LOCAL_DEFAULT: &str = "-2";

const CODECS: &[&str] = &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// The topic settings of Kafka 3.9 and 4.3, with the values that either accepts.
pub(super) const TOPIC_SETTINGS: &[(&str, Values, Meaning)] = &[
    ("cleanup.policy", Values::List, Meaning::Setting(ConfigKey::CleanupPolicy)),
    ("compression.gzip.level", Values::GzipLevel, Meaning::Ignored("-1")),
    ("compression.lz4.level", Values::Level(1, 17), Meaning::Ignored("9")),
    ("compression.type", Values::OneOf(CODECS), Meaning::Setting(ConfigKey::Compression)),
    ("compression.zstd.level", Values::Level(-131_072, 22), Meaning::Ignored("3")),
    ("delete.retention.ms", Values::Long(0), Meaning::Setting(ConfigKey::TombstoneRetention)),
    ("file.delete.delay.ms", Values::Long(0), Meaning::Ignored("60000")),
    ("flush.messages", Values::Long(1), Meaning::Ignored(LONG_MAX)),
    ("flush.ms", Values::Long(0), Meaning::Ignored(LONG_MAX)),
    ("follower.replication.throttled.replicas", Values::Replicas, Meaning::Ignored("")),
    ("index.interval.bytes", Values::Int(0), Meaning::Ignored("4096")),
    ("leader.replication.throttled.replicas", Values::Replicas, Meaning::Ignored("")),
    ("local.retention.bytes", Values::Long(-2), Meaning::Setting(ConfigKey::LocalRetentionBytes)),
    ("local.retention.ms", Values::Long(-2), Meaning::Setting(ConfigKey::LocalRetentionTime)),
    ("max.compaction.lag.ms", Values::Long(1), Meaning::Setting(ConfigKey::CompactionLagMax)),
    ("max.message.bytes", Values::Int(0), Meaning::Setting(ConfigKey::MaxBatchBytes)),
    ("message.downconversion.enable", Values::Boolean, Meaning::Ignored("false")),
    ("message.format.version", Values::Text, Meaning::Ignored("3.0-IV1")),
    (
        "message.timestamp.after.max.ms",
        Values::Long(0),
        Meaning::Setting(ConfigKey::TimestampAheadMax),
    ),
    ("message.timestamp.before.max.ms", Values::Long(0), Meaning::Disabled(LONG_MAX)),
    ("message.timestamp.difference.max.ms", Values::Long(0), Meaning::Disabled(LONG_MAX)),
    ("message.timestamp.type", Values::Text, Meaning::Setting(ConfigKey::TimestampType)),
    ("min.cleanable.dirty.ratio", Values::Ratio, Meaning::Ignored("0.5")),
    ("min.compaction.lag.ms", Values::Long(0), Meaning::Setting(ConfigKey::CompactionLagMin)),
    ("min.insync.replicas", Values::Int(1), Meaning::Setting(ConfigKey::MinInsync)),
    ("preallocate", Values::Boolean, Meaning::Ignored("false")),
    ("remote.log.copy.disable", Values::Boolean, Meaning::Disabled("false")),
    ("remote.log.delete.on.disable", Values::Boolean, Meaning::Disabled("false")),
    ("remote.storage.enable", Values::Boolean, Meaning::Setting(ConfigKey::Archive)),
    ("retention.bytes", Values::Long(i64::MIN), Meaning::Setting(ConfigKey::RetentionBytes)),
    ("retention.ms", Values::Long(-1), Meaning::Setting(ConfigKey::RetentionTime)),
    ("segment.bytes", Values::Int(14), Meaning::Setting(ConfigKey::SegmentBytes)),
    ("segment.index.bytes", Values::Int(4), Meaning::Ignored("10485760")),
    ("segment.jitter.ms", Values::Long(0), Meaning::Ignored("0")),
    ("segment.ms", Values::Long(1), Meaning::Setting(ConfigKey::SegmentTime)),
    ("unclean.leader.election.enable", Values::Boolean, Meaning::Ignored("false")),
];

/// A setting as Kafka clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) name: &'static str,
    pub(super) value: String,
    pub(super) kind: Kind,
    pub(super) source: Source,
    pub(super) is_read_only: bool,
    /// Explains a value that is not in effect.
    pub(super) note: Option<String>,
}

/// The values from which a topic's settings are derived.
#[derive(Clone, Copy)]
pub(super) struct TopicFacts<'a> {
    pub(super) replication: u8,
    pub(super) stored: &'a TopicConfig,
    pub(super) effective: &'a [(Setting, Origin)],
}

impl<'a> TopicFacts<'a> {
    pub(super) const fn of(topic: &'a TopicRecord, effective: &'a [(Setting, Origin)]) -> Self {
        Self { replication: topic.replication, stored: &topic.config, effective }
    }
}

/// Converts the settings of a new topic with `replication` replicas.
///
/// # Errors
/// As [`convert_changes`].
pub(super) fn settings<'a>(
    configs: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    replication: u8,
) -> Result<ConfigTexts, String> {
    let changes: Vec<_> =
        configs.map(|(name, value)| Change { name, operation: Operation::Set, value }).collect();
    let topic = TopicFacts { replication, stored: &TopicConfig::default(), effective: &[] };
    Ok(convert_changes(&changes, topic)?.set)
}

/// How IncrementalAlterConfigs changes a setting, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Set = 0,
    Delete = 1,
    Append = 2,
    Subtract = 3,
}

impl Operation {
    pub(super) fn from_code(code: i8) -> Option<Self> {
        [Self::Set, Self::Delete, Self::Append, Self::Subtract]
            .into_iter()
            .find(|operation| *operation as i8 == code)
    }
}

/// A change of one setting, under Kafka's name.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) name: &'a str,
    pub(super) operation: Operation,
    pub(super) value: Option<&'a str>,
}

/// Changes of a topic's settings, under Quipu's names.
pub(super) struct TopicChanges {
    pub(super) set: ConfigTexts,
    pub(super) reset: Vec<String>,
}

/// Converts changes to Quipu's names and values.
///
/// A value that Kafka accepts is moved into Quipu's bounds, because frameworks write such values
/// and their users cannot change them. Its text is stored too, because tools compare it with what
/// they read.
///
/// # Errors
/// The message for the first setting that is unknown or invalid.
pub(super) fn convert_changes(
    changes: &[Change<'_>],
    topic: TopicFacts<'_>,
) -> Result<TopicChanges, String> {
    let mut set = ConfigTexts::new();
    let mut reset = Vec::new();
    // The texts to store by Kafka's name. `None` removes a stored text.
    let mut texts = KafkaChange::new();
    for &change in changes {
        let name = change.name;
        let (values, meaning) = find_setting(name)?;

        texts.insert(name.to_owned(), None);
        if change.operation == Operation::Delete {
            if let Meaning::Setting(key) = meaning {
                reset.push(key.name().to_owned());
            }
            continue;
        }

        let value = value_after(change, values.kind(), topic)?;
        let (text, setting) = convert(values, meaning, &value, topic.replication)
            .map_err(|rule| format!("{name} = {value:?}: {rule}"))?;
        let is_implied_by_setting =
            setting.as_ref().is_some_and(|setting| to_kafka(setting) == text);
        if !is_implied_by_setting {
            texts.insert(name.to_owned(), Some(text));
        }
        if let Some(setting) = setting {
            set.insert(setting.key().name().to_owned(), setting.value());
        }
    }

    // Only a text that is stored needs to be removed.
    texts.retain(|name, text| text.is_some() || topic.stored.kafka_text(name).is_some());
    if !texts.is_empty() {
        set.insert(ConfigKey::KafkaTexts.name().to_owned(), Setting::KafkaTexts(texts).value());
    }
    Ok(TopicChanges { set, reset })
}

/// The value of a setting after a change that sets it, appends to it or subtracts from it.
fn value_after(change: Change<'_>, kind: Kind, topic: TopicFacts<'_>) -> Result<String, String> {
    let Change { name, operation, value } = change;
    let Some(value) = value else { return Err(format!("{name} has no value")) };
    if value.len() > KAFKA_TEXTS_BYTES_MAX {
        return Err(format!("{name} is too long: write at most {KAFKA_TEXTS_BYTES_MAX} bytes"));
    }
    if operation == Operation::Set {
        return Ok(value.to_owned());
    }
    if kind != Kind::List {
        return Err(format!("{name} is not a list: set or delete it"));
    }

    let current_list = describe_topic(topic)
        .find(|entry| entry.name == name)
        .map(|entry| entry.value)
        .unwrap_or_default();
    Ok(edit_list(&current_list, operation, value))
}

/// A value as Kafka reports it and its setting in Quipu, or the rule that the value violates.
fn convert(
    values: Values,
    meaning: Meaning,
    value: &str,
    replication: u8,
) -> Result<(String, Option<Setting>), String> {
    let text = values.parse(value)?;
    match meaning {
        Meaning::Setting(key) => {
            let quipu_text = from_kafka(key, &text, replication)?;
            let setting =
                Setting::parse(key.name(), &quipu_text).map_err(|error| error.to_string())?;
            Ok((text, Some(setting)))
        }
        Meaning::Disabled(off) if text != off => Err(format!("only {off} is supported")),
        Meaning::Disabled(_) | Meaning::Ignored(_) => Ok((text, None)),
    }
}

/// A comma-separated list after the items of `change` were appended or subtracted.
fn edit_list(list: &str, operation: Operation, change: &str) -> String {
    let mut new_items: Vec<&str> = items(list).collect();
    if operation == Operation::Subtract {
        let removed_items: BTreeSet<&str> = items(change).collect();
        new_items.retain(|item| !removed_items.contains(item));
    } else {
        new_items.extend(items(change));
    }
    new_items.retain(|item| !item.is_empty());
    new_items.join(",")
}

/// Replaces Quipu's names of settings in a message with Kafka's.
pub(super) fn with_kafka_names(mut message: String) -> String {
    for &(kafka_name, _, meaning) in TOPIC_SETTINGS {
        let Meaning::Setting(key) = meaning else { continue };
        message = if matches!(key, ConfigKey::Compression | ConfigKey::Archive) {
            // These are also ordinary words and parts of other names, so they are replaced only
            // where a value follows.
            message.replace(&format!("{key} = "), &format!("{kafka_name} = "))
        } else {
            message.replace(key.name(), kafka_name)
        };
    }
    message
}

fn find_setting(name: &str) -> Result<(Values, Meaning), String> {
    // Kafka accepts this setting for its own tests, and does not list it.
    if name == "internal.segment.bytes" {
        return Ok((Values::Int(i32::MIN.into()), Meaning::Ignored("")));
    }
    match TOPIC_SETTINGS.iter().find(|(known, ..)| *known == name) {
        Some(&(_, values, meaning)) => Ok((values, meaning)),
        None => Err(unknown_setting_message(name)),
    }
}

/// The message for an unknown name. It suggests the name with the most in common at both ends.
fn unknown_setting_message(name: &str) -> String {
    let nearest = TOPIC_SETTINGS
        .iter()
        .map(|(known, ..)| *known)
        .max_by_key(|known| common_end_bytes(known, name));
    if let Some(known) = nearest
        && 2 * common_end_bytes(known, name) > name.len()
    {
        return format!("there is no topic setting {name:?}; did you mean {known:?}?");
    }
    format!("there is no topic setting {name:?}")
}

/// The length of the common prefix of two names, plus the length of their common suffix.
fn common_end_bytes(one: &str, other: &str) -> usize {
    let prefix = one.bytes().zip(other.bytes()).take_while(|(a, b)| a == b);
    let suffix = one.bytes().rev().zip(other.bytes().rev()).take_while(|(a, b)| a == b);
    prefix.count() + suffix.count()
}

/// The text of Quipu's setting `key` for Kafka's `value`, or the rule that the value violates.
fn from_kafka(key: ConfigKey, value: &str, replication: u8) -> Result<String, String> {
    let number = || value.parse::<i64>().map_err(|_| "write a whole number".to_owned());
    match key {
        ConfigKey::CleanupPolicy => Ok(Setting::CleanupPolicy(parse_cleanup(value)?).value()),
        ConfigKey::MinAcks
        | ConfigKey::SchemaValidation
        | ConfigKey::SchemaSubject
        | ConfigKey::RequireTicket
        | ConfigKey::Partitions
        | ConfigKey::Replication
        | ConfigKey::AutoCreate
        | ConfigKey::Streams
        | ConfigKey::Archive
        | ConfigKey::RetentionWaits
        | ConfigKey::DelayMax
        | ConfigKey::KafkaTexts
        | ConfigKey::EventTypes => Ok(value.to_owned()),
        ConfigKey::Compression => match value {
            "lz4" | "zstd" => Ok(value.to_owned()),
            // The leader does not compress with gzip or Snappy. It does not substitute another
            // codec, because the consumers might not support that one.
            _ => Ok(Setting::Compression(None).value()),
        },
        ConfigKey::TimestampType => match value {
            "CreateTime" => Ok(Setting::TimestampType(TimestampType::Create).value()),
            "LogAppendTime" => Ok(Setting::TimestampType(TimestampType::LogAppend).value()),
            _ => Err("write CreateTime or LogAppendTime".to_owned()),
        },
        ConfigKey::MinInsync => {
            let majority = TopicConfig::for_replication(replication).min_insync;
            // Kafka also never requires more replicas than the partition has.
            Ok(number()?.min(replication.into()).max(majority.into()).to_string())
        }
        ConfigKey::LocalRetentionTime | ConfigKey::LocalRetentionBytes
            if value == LOCAL_DEFAULT =>
        {
            Ok(TopicConfig::default().get(key).value())
        }
        ConfigKey::RetentionTime
        | ConfigKey::RetentionBytes
        | ConfigKey::LocalRetentionTime
        | ConfigKey::LocalRetentionBytes
            if is_unlimited(key, number()?) =>
        {
            // All of them have the same text for "unlimited".
            Ok(Setting::RetentionTime(None).value())
        }
        ConfigKey::RetentionBytes
        | ConfigKey::LocalRetentionBytes
        | ConfigKey::MaxBatchBytes
        | ConfigKey::SegmentBytes => Ok(format!("{}B", clamp_to_bounds(key, number()?)?)),
        ConfigKey::RetentionTime
        | ConfigKey::LocalRetentionTime
        | ConfigKey::SegmentTime
        | ConfigKey::TombstoneRetention
        | ConfigKey::CompactionLagMin
        | ConfigKey::CompactionLagMax
        | ConfigKey::TimestampAheadMax => Ok(format!("{}ms", clamp_to_bounds(key, number()?)?)),
    }
}

/// Parses `cleanup.policy`, a list that may be empty and may repeat an item.
fn parse_cleanup(list: &str) -> Result<Cleanup, String> {
    let sorted_items: BTreeSet<&str> = items(list).collect();
    match Vec::from_iter(sorted_items)[..] {
        [""] => Ok(Cleanup::None),
        ["delete"] => Ok(Cleanup::Delete),
        ["compact"] => Ok(Cleanup::Compact),
        ["compact", "delete"] => Ok(Cleanup::CompactAndDelete),
        _ => Err("write delete, compact, both or nothing".to_owned()),
    }
}

/// Whether a retention is unlimited. A value above Quipu's maximum counts as unlimited, because
/// lowering it to the maximum would delete records early.
fn is_unlimited(key: ConfigKey, number: i64) -> bool {
    match u64::try_from(number) {
        Ok(limit) => number == i64::MAX || key.bounds().is_some_and(|bounds| limit > *bounds.end()),
        Err(_) => number == -1 || key == ConfigKey::RetentionBytes,
    }
}

/// Moves a size or a duration into the bounds of `key`.
fn clamp_to_bounds(key: ConfigKey, number: i64) -> Result<u64, String> {
    let (min, max) = key.bounds().expect("sizes and durations have bounds").into_inner();
    let Ok(number) = u64::try_from(number) else { return Err("write 0 or more".to_owned()) };
    Ok(number.clamp(min, max))
}

/// The value of a setting as Kafka writes it.
pub(super) fn to_kafka(setting: &Setting) -> String {
    match *setting {
        Setting::TimestampType(TimestampType::Create) => "CreateTime".to_owned(),
        Setting::TimestampType(TimestampType::LogAppend) => "LogAppendTime".to_owned(),
        Setting::CleanupPolicy(Cleanup::None) => String::new(),
        Setting::MinInsync(_)
        | Setting::MinAcks(_)
        | Setting::CleanupPolicy(_)
        | Setting::SchemaValidation(_)
        | Setting::SchemaSubject(_)
        | Setting::RequireTicket(_)
        | Setting::Partitions(_)
        | Setting::Replication(_)
        | Setting::AutoCreate(_)
        | Setting::Streams(_)
        | Setting::RetentionWaits(_)
        | Setting::DelayMax(_)
        | Setting::Compression(_)
        | Setting::KafkaTexts(_)
        | Setting::EventTypes(_) => setting.value(),
        Setting::MaxBatchBytes(bytes) => bytes.to_string(),
        Setting::Archive(is_on) => is_on.to_string(),
        Setting::RetentionTime(None)
        | Setting::RetentionBytes(None)
        | Setting::LocalRetentionTime(None)
        | Setting::LocalRetentionBytes(None) => "-1".to_owned(),
        Setting::RetentionTime(Some(number))
        | Setting::RetentionBytes(Some(number))
        | Setting::LocalRetentionTime(Some(number))
        | Setting::LocalRetentionBytes(Some(number))
        | Setting::SegmentBytes(number)
        | Setting::SegmentTime(number)
        | Setting::TombstoneRetention(number)
        | Setting::CompactionLagMin(number)
        | Setting::CompactionLagMax(number)
        | Setting::TimestampAheadMax(number) => {
            i64::try_from(number).unwrap_or(i64::MAX).to_string()
        }
    }
}

/// All of Kafka's topic settings.
pub(super) fn describe_topic(topic: TopicFacts<'_>) -> impl Iterator<Item = Entry> {
    TOPIC_SETTINGS
        .iter()
        .filter_map(move |&(name, values, meaning)| describe_setting(topic, name, values, meaning))
}

/// One of Kafka's topic settings, or `None` if `topic` lacks the setting that it stands for.
fn describe_setting(
    topic: TopicFacts<'_>,
    name: &'static str,
    values: Values,
    meaning: Meaning,
) -> Option<Entry> {
    let read_only_entry = |value: &str| Entry {
        name,
        value: value.to_owned(),
        kind: values.kind(),
        source: Source::Default,
        is_read_only: true,
        note: None,
    };

    let mut effective_setting = None;
    let mut entry = match meaning {
        Meaning::Setting(key) => {
            let (setting, origin) =
                topic.effective.iter().find(|(setting, _)| setting.key() == key)?;
            effective_setting = Some(setting);
            let source = match origin {
                Origin::Topic => Source::Topic,
                Origin::Policy(_) => Source::Cluster,
                Origin::Default => Source::Default,
            };
            Entry {
                name,
                value: to_kafka(setting),
                kind: values.kind(),
                source,
                is_read_only: false,
                note: None,
            }
        }
        Meaning::Disabled(off) => read_only_entry(off),
        Meaning::Ignored(default) => Entry {
            note: Some("It has no effect in Quipu.".to_owned()),
            ..read_only_entry(default)
        },
    };

    // Report the text that a Kafka client wrote. That text is outdated if another API has since
    // reset the setting, which is then inherited, or has changed it.
    let is_inherited = effective_setting.is_some() && entry.source != Source::Topic;
    if !is_inherited
        && let Some(stored_text) = topic.stored.kafka_text(name)
        && let Ok((text, written_setting)) =
            convert(values, meaning, stored_text, topic.replication)
        && written_setting.as_ref() == effective_setting
    {
        if entry.note.is_none() {
            entry.note = Some(format!("The value in effect is {}.", entry.value));
        }
        entry.value = text;
        entry.source = Source::Topic;
        entry.is_read_only = false;
    }
    Some(entry)
}

/// The values from which a node's settings are derived.
pub(super) struct NodeFacts<'a> {
    pub(super) node: NodeId,
    /// The default replication factor.
    pub(super) replication: u8,
    pub(super) config: &'a Config,
}

/// The broker settings that administration tools read. All of them are read-only.
pub(super) fn describe_node(
    &NodeFacts { node, replication, config }: &NodeFacts<'_>,
) -> Vec<Entry> {
    let defaults = TopicConfig::for_replication(replication);
    let default = |key| to_kafka(&defaults.get(key));
    let delay_ms = config.group_initial_delay.as_millis();
    let settings = [
        (
            "advertised.listeners",
            Kind::String,
            format!("{}://{}", config.listener.to_uppercase(), config.advertised),
        ),
        ("auto.create.topics.enable", Kind::Boolean, config.creates_topics.to_string()),
        ("broker.id", Kind::Int, node.to_string()),
        ("default.replication.factor", Kind::Int, replication.to_string()),
        ("delete.topic.enable", Kind::Boolean, "true".to_owned()),
        ("group.initial.rebalance.delay.ms", Kind::Int, delay_ms.to_string()),
        ("inter.broker.protocol.version", Kind::String, "3.9".to_owned()),
        ("log.cleanup.policy", Kind::List, default(ConfigKey::CleanupPolicy)),
        ("log.dirs", Kind::String, config.data_dir.clone()),
        ("log.retention.bytes", Kind::Long, default(ConfigKey::RetentionBytes)),
        ("log.retention.ms", Kind::Long, default(ConfigKey::RetentionTime)),
        ("log.segment.bytes", Kind::Int, default(ConfigKey::SegmentBytes)),
        ("message.max.bytes", Kind::Int, default(ConfigKey::MaxBatchBytes)),
        ("min.insync.replicas", Kind::Int, default(ConfigKey::MinInsync)),
        ("node.id", Kind::Int, node.to_string()),
        ("num.partitions", Kind::Int, config.default_partitions.to_string()),
        ("transaction.max.timeout.ms", Kind::Int, limits::TRANSACTION_TIMEOUT_MS_MAX.to_string()),
    ];

    settings
        .into_iter()
        .map(|(name, kind, value)| Entry {
            name,
            value,
            kind,
            source: Source::Node,
            is_read_only: true,
            note: None,
        })
        .collect()
}
