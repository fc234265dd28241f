//! Converts between Kafka's settings and Quipu's.

use std::collections::BTreeSet;

use quipu_broker::topics::{Cleanup, ConfigKey, ConfigTexts, Origin, Setting, TopicConfig};
use quipu_types::record::TimestampType;
use quipu_types::{NodeId, limits};

use super::env::Config;

#[cfg(test)]
mod tests;

/// The type of a value, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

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
    /// It is this setting.
    Setting(ConfigKey),
    /// It enables a feature that Quipu lacks, so only `false` is accepted.
    Disabled,
    /// Any value is accepted without effect, and this value is reported. It is reported as
    /// read-only, so that consoles do not offer to edit it.
    Ignored(&'static str),
}

/// Kafka's value for "no limit" in settings that do not use -1.
const LONG_MAX: &str = "9223372036854775807";

/// The topic settings of Kafka 3.9 and 4.3.
pub(super) const TOPIC_SETTINGS: &[(&str, Kind, Meaning)] = &[
    ("cleanup.policy", Kind::List, Meaning::Setting(ConfigKey::CleanupPolicy)),
    ("compression.gzip.level", Kind::Int, Meaning::Ignored("-1")),
    ("compression.lz4.level", Kind::Int, Meaning::Ignored("9")),
    ("compression.type", Kind::String, Meaning::Ignored("producer")),
    ("compression.zstd.level", Kind::Int, Meaning::Ignored("3")),
    ("delete.retention.ms", Kind::Long, Meaning::Setting(ConfigKey::TombstoneRetention)),
    ("file.delete.delay.ms", Kind::Long, Meaning::Ignored("60000")),
    ("flush.messages", Kind::Long, Meaning::Ignored(LONG_MAX)),
    ("flush.ms", Kind::Long, Meaning::Ignored(LONG_MAX)),
    ("follower.replication.throttled.replicas", Kind::List, Meaning::Ignored("")),
    ("index.interval.bytes", Kind::Int, Meaning::Ignored("4096")),
    ("leader.replication.throttled.replicas", Kind::List, Meaning::Ignored("")),
    ("local.retention.bytes", Kind::Long, Meaning::Ignored("-2")),
    ("local.retention.ms", Kind::Long, Meaning::Ignored("-2")),
    ("max.compaction.lag.ms", Kind::Long, Meaning::Setting(ConfigKey::CompactionLagMax)),
    ("max.message.bytes", Kind::Int, Meaning::Setting(ConfigKey::MaxBatchBytes)),
    ("message.downconversion.enable", Kind::Boolean, Meaning::Ignored("false")),
    ("message.format.version", Kind::String, Meaning::Ignored("3.0-IV1")),
    ("message.timestamp.after.max.ms", Kind::Long, Meaning::Setting(ConfigKey::TimestampAheadMax)),
    ("message.timestamp.before.max.ms", Kind::Long, Meaning::Ignored(LONG_MAX)),
    ("message.timestamp.difference.max.ms", Kind::Long, Meaning::Ignored(LONG_MAX)),
    ("message.timestamp.type", Kind::String, Meaning::Setting(ConfigKey::TimestampType)),
    ("min.cleanable.dirty.ratio", Kind::Double, Meaning::Ignored("0.5")),
    ("min.compaction.lag.ms", Kind::Long, Meaning::Setting(ConfigKey::CompactionLagMin)),
    ("min.insync.replicas", Kind::Int, Meaning::Setting(ConfigKey::MinInsync)),
    ("preallocate", Kind::Boolean, Meaning::Ignored("false")),
    ("remote.log.copy.disable", Kind::Boolean, Meaning::Ignored("false")),
    ("remote.log.delete.on.disable", Kind::Boolean, Meaning::Ignored("false")),
    ("remote.storage.enable", Kind::Boolean, Meaning::Disabled),
    ("retention.bytes", Kind::Long, Meaning::Setting(ConfigKey::RetentionBytes)),
    ("retention.ms", Kind::Long, Meaning::Setting(ConfigKey::RetentionTime)),
    ("segment.bytes", Kind::Int, Meaning::Setting(ConfigKey::SegmentBytes)),
    ("segment.index.bytes", Kind::Int, Meaning::Ignored("10485760")),
    ("segment.jitter.ms", Kind::Long, Meaning::Ignored("0")),
    ("segment.ms", Kind::Long, Meaning::Setting(ConfigKey::SegmentTime)),
    ("unclean.leader.election.enable", Kind::Boolean, Meaning::Ignored("false")),
];

/// A setting as Kafka clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) name: &'static str,
    pub(super) value: String,
    pub(super) kind: Kind,
    pub(super) source: Source,
    pub(super) is_read_only: bool,
}

/// Converts the settings of a topic with `replication` replicas to Quipu's names and values.
///
/// A value that Kafka accepts is moved into Quipu's bounds, because frameworks write such values
/// and their users cannot change them.
///
/// # Errors
/// The message for the first setting that is unknown or invalid.
pub(super) fn settings<'a>(
    configs: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    replication: u8,
) -> Result<ConfigTexts, String> {
    let mut settings = ConfigTexts::new();
    for (name, value) in configs {
        let (_, meaning) = find(name)?;
        let value = value.ok_or_else(|| format!("{name} has no value"))?.trim();
        let invalid = |rule: String| format!("{name} = {value:?}: {rule}");
        match meaning {
            Meaning::Setting(key) => {
                let text = from_kafka(key, value, replication).map_err(invalid)?;
                settings.insert(key.name().to_owned(), text);
            }
            Meaning::Disabled if !value.eq_ignore_ascii_case("false") => {
                return Err(invalid("only false is supported".to_owned()));
            }
            Meaning::Disabled | Meaning::Ignored(_) => {}
        }
    }
    Ok(settings)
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
        let all = [Self::Set, Self::Delete, Self::Append, Self::Subtract];
        all.into_iter().find(|operation| *operation as i8 == code)
    }
}

/// Converts changes of a topic with the effective settings `current`. Returns the settings to set
/// and the keys to reset.
///
/// # Errors
/// As [`settings`].
pub(super) fn changes(
    changes: &[(&str, Operation, Option<&str>)],
    current: &[(Setting, Origin)],
    replication: u8,
) -> Result<(ConfigTexts, Vec<String>), String> {
    let (mut values, mut reset) = (Vec::new(), Vec::new());
    for &(name, operation, value) in changes {
        match (operation, find(name)?) {
            (Operation::Set, _) => values.push((name, value.map(str::to_owned))),
            (Operation::Delete, (_, Meaning::Setting(key))) => reset.push(key.name().to_owned()),
            (Operation::Delete, _) => {}
            (Operation::Append | Operation::Subtract, (Kind::List, _)) => {
                let entry = describe_topic(current).find(|entry| entry.name == name);
                let list = entry.map(|entry| entry.value).unwrap_or_default();
                values.push((name, value.map(|items| edited(&list, operation, items))));
            }
            (Operation::Append | Operation::Subtract, _) => {
                return Err(format!("{name} is not a list: set or delete it"));
            }
        }
    }
    let values = values.iter().map(|(name, value)| (*name, value.as_deref()));
    Ok((settings(values, replication)?, reset))
}

/// A comma-separated list after `items` were appended or subtracted. No item is listed twice.
fn edited(list: &str, operation: Operation, items: &str) -> String {
    let mut list: BTreeSet<&str> = list.split(',').collect();
    for item in items.split(',').map(str::trim) {
        if operation == Operation::Append {
            list.insert(item);
        } else {
            list.remove(item);
        }
    }
    list.remove("");
    Vec::from_iter(list).join(",")
}

/// The keys that have a Kafka name and are not in `set`.
pub(super) fn unlisted(set: &ConfigTexts) -> Vec<String> {
    let keys = TOPIC_SETTINGS.iter().filter_map(|(_, _, meaning)| match meaning {
        Meaning::Setting(key) => Some(key.name()),
        Meaning::Disabled | Meaning::Ignored(_) => None,
    });
    keys.filter(|key| !set.contains_key(*key)).map(str::to_owned).collect()
}

/// Replaces Quipu's names of settings in a message with Kafka's.
pub(super) fn with_kafka_names(message: String) -> String {
    TOPIC_SETTINGS.iter().fold(message, |message, (name, _, meaning)| match meaning {
        Meaning::Setting(key) => message.replace(key.name(), name),
        Meaning::Disabled | Meaning::Ignored(_) => message,
    })
}

fn find(name: &str) -> Result<(Kind, Meaning), String> {
    // Kafka accepts this setting for its own tests, and does not list it.
    if name == "internal.segment.bytes" {
        return Ok((Kind::Int, Meaning::Ignored("")));
    }
    let found = TOPIC_SETTINGS.iter().find(|(known, ..)| *known == name);
    found.map(|&(_, kind, meaning)| (kind, meaning)).ok_or_else(|| unknown(name))
}

/// The message for an unknown name. It suggests the name with the most in common at both ends.
fn unknown(name: &str) -> String {
    let common = |known: &&str| {
        let is_same = |(ours, theirs): &(u8, u8)| ours == theirs;
        let prefix = known.bytes().zip(name.bytes()).take_while(is_same).count();
        prefix + known.bytes().rev().zip(name.bytes().rev()).take_while(is_same).count()
    };
    let nearest = TOPIC_SETTINGS.iter().map(|(known, ..)| *known).max_by_key(common);
    match nearest.filter(|known| 2 * common(known) > name.len()) {
        Some(known) => format!("there is no topic setting {name:?}; did you mean {known:?}?"),
        None => format!("there is no topic setting {name:?}"),
    }
}

/// The text of Quipu's setting `key` for Kafka's `value`, or the rule that the value violates.
fn from_kafka(key: ConfigKey, value: &str, replication: u8) -> Result<String, String> {
    let number = || value.parse::<i64>().map_err(|_| "write a whole number".to_owned());
    match key {
        ConfigKey::CleanupPolicy => Ok(Setting::CleanupPolicy(cleanup(value)?).value()),
        ConfigKey::MinAcks
        | ConfigKey::SchemaValidation
        | ConfigKey::SchemaSubject
        | ConfigKey::RequireTicket
        | ConfigKey::Partitions
        | ConfigKey::Replication
        | ConfigKey::AutoCreate
        | ConfigKey::Streams
        | ConfigKey::EventTypes => Ok(value.to_owned()),
        ConfigKey::TimestampType => match value {
            "CreateTime" => Ok(Setting::TimestampType(TimestampType::Create).value()),
            "LogAppendTime" => Ok(Setting::TimestampType(TimestampType::LogAppend).value()),
            _ => Err("write CreateTime or LogAppendTime".to_owned()),
        },
        ConfigKey::MinInsync => match number()? {
            ..1 => Err("write 1 or more".to_owned()),
            count => {
                let majority = TopicConfig::for_replication(replication).min_insync;
                // Kafka also never requires more replicas than the partition has.
                Ok(count.min(replication.into()).max(majority.into()).to_string())
            }
        },
        ConfigKey::RetentionTime | ConfigKey::RetentionBytes if is_unlimited(key, number()?) => {
            Ok(Setting::RetentionTime(None).value())
        }
        ConfigKey::RetentionBytes | ConfigKey::MaxBatchBytes | ConfigKey::SegmentBytes => {
            Ok(format!("{}B", bounded(key, number()?)?))
        }
        ConfigKey::RetentionTime
        | ConfigKey::SegmentTime
        | ConfigKey::TombstoneRetention
        | ConfigKey::CompactionLagMin
        | ConfigKey::CompactionLagMax
        | ConfigKey::TimestampAheadMax => Ok(format!("{}ms", bounded(key, number()?)?)),
    }
}

/// Parses `cleanup.policy`, a list that may be empty and may repeat an item.
fn cleanup(list: &str) -> Result<Cleanup, String> {
    let items: BTreeSet<&str> = list.split(',').map(str::trim).collect();
    match Vec::from_iter(items)[..] {
        [""] => Ok(Cleanup::None),
        ["delete"] => Ok(Cleanup::Delete),
        ["compact"] => Ok(Cleanup::Compact),
        ["compact", "delete"] => Ok(Cleanup::CompactAndDelete),
        _ => Err("write delete, compact, both or nothing".to_owned()),
    }
}

/// Whether a retention is unlimited. One above the maximum is, so that no record is deleted early.
fn is_unlimited(key: ConfigKey, number: i64) -> bool {
    match u64::try_from(number) {
        Ok(limit) => number == i64::MAX || key.bounds().is_some_and(|it| limit > *it.end()),
        Err(_) => number == -1 || key == ConfigKey::RetentionBytes,
    }
}

/// Moves a size or a duration into the bounds of `key`.
fn bounded(key: ConfigKey, number: i64) -> Result<u64, String> {
    let (min, max) = key.bounds().expect("sizes and durations have bounds").into_inner();
    let number = u64::try_from(number).ok().ok_or("write 0 or more")?;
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
        | Setting::EventTypes(_) => setting.value(),
        Setting::MaxBatchBytes(bytes) => bytes.to_string(),
        Setting::RetentionTime(None) | Setting::RetentionBytes(None) => "-1".to_owned(),
        Setting::RetentionTime(Some(number))
        | Setting::RetentionBytes(Some(number))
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

/// All of Kafka's topic settings, for a topic with the effective settings `config`.
pub(super) fn describe_topic(config: &[(Setting, Origin)]) -> impl Iterator<Item = Entry> {
    TOPIC_SETTINGS.iter().filter_map(|&(name, kind, meaning)| {
        let (value, origin) = match meaning {
            Meaning::Setting(key) => {
                let (setting, origin) = config.iter().find(|(setting, _)| setting.key() == key)?;
                (to_kafka(setting), Some(origin))
            }
            Meaning::Disabled => ("false".to_owned(), None),
            Meaning::Ignored(value) => (value.to_owned(), None),
        };
        let source = match origin {
            Some(Origin::Topic) => Source::Topic,
            Some(Origin::Policy(_)) => Source::Cluster,
            Some(Origin::Default) | None => Source::Default,
        };
        Some(Entry { name, value, kind, source, is_read_only: origin.is_none() })
    })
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
    let entry =
        |(name, kind, value)| Entry { name, value, kind, source: Source::Node, is_read_only: true };
    settings.into_iter().map(entry).collect()
}
