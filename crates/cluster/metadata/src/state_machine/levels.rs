//! The cluster's finalized format level.

use quipu_access::Change;
use quipu_types::{FormatLevel, MetadataVersion, TopicName};

use crate::command::{Command, NodeRegistration, Outcome};
use crate::image::Image;
use crate::names::NameChange;
use crate::refusal::Refusal;
use crate::topic_config::{Cleanup, ConfigKey, Setting};

/// Checks that a starting node supports the formats that the other nodes write.
pub(super) fn check(image: &Image, new: &NodeRegistration) -> Result<(), Refusal> {
    if new.levels.contains(image.level) {
        return Ok(());
    }
    Err(Refusal::LevelNotRead { node: new.node, known: image.level, levels: new.levels })
}

/// Checks that the cluster is finalized at the level that introduced a command.
pub(crate) fn require(image: &Image, required: FormatLevel) -> Result<(), Refusal> {
    if image.level >= required {
        return Ok(());
    }
    Err(Refusal::LevelRequired { required, known: image.level })
}

/// Checks that the cluster is finalized at the levels that introduced these changes of access.
pub(crate) fn require_access(image: &Image, changes: &[Change]) -> Result<(), Refusal> {
    require(image, changes.iter().map(Change::level).max().unwrap_or(FormatLevel::ACCESS))
}

/// Checks that the cluster is finalized at a level at which every node can decode the topic names
/// in a command.
pub(crate) fn require_names(image: &Image, command: &Command) -> Result<(), Refusal> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "most commands name topics by their ids")]
    let names: Vec<&TopicName> = match command {
        Command::CreateTopic { topic, .. } | Command::CreateTopicUnderRule { topic, .. } => {
            vec![&topic.name]
        }
        Command::DeleteTopic { name, .. }
        | Command::AlterTopic { name, .. }
        | Command::ChangeNames(NameChange::DeleteAlias(name)) => vec![name],
        Command::ChangeNames(NameChange::SetAlias { name, topics }) => {
            topics.iter().chain([name]).collect()
        }
        Command::Announce { announcements, .. } => {
            announcements.iter().map(|it| &it.topic).collect()
        }
        _ => Vec::new(),
    };
    names.into_iter().try_for_each(|name| require(image, name.level()))
}

/// Checks that the cluster is finalized at the level that introduced these topic settings.
pub(crate) fn require_settings(
    image: &Image,
    set: &[Setting],
    reset: &[ConfigKey],
) -> Result<(), Refusal> {
    let mut keys = set.iter().map(Setting::key).chain(reset.iter().copied());
    let is_new_in_v0_1 = |key: ConfigKey| {
        matches!(
            key,
            ConfigKey::TimestampAheadMax
                | ConfigKey::Streams
                | ConfigKey::Compression
                | ConfigKey::KafkaTexts
        ) || (key.is_of_creation() && key != ConfigKey::MinInsync)
    };

    if set.contains(&Setting::CleanupPolicy(Cleanup::None)) || keys.clone().any(is_new_in_v0_1) {
        return require(image, FormatLevel::V0_1);
    }
    if keys.clone().any(|key| key == ConfigKey::RequireTicket) {
        return require(image, FormatLevel::AUDIT);
    }
    if keys.any(ConfigKey::is_of_validation) {
        require(image, FormatLevel::SCHEMAS)
    } else {
        Ok(())
    }
}

/// Checks that the cluster is finalized at the level from which a policy may have these settings.
pub(crate) fn require_policy(image: &Image, settings: &[Setting]) -> Result<(), Refusal> {
    if settings.iter().any(|setting| setting.key().is_of_creation()) {
        require(image, FormatLevel::V0_1)?;
    }
    require_settings(image, settings, &[])
}

/// Allows nodes to write the formats of a level. For a node that is down, the levels of its last
/// registration count, because it may restart with the same release.
pub(super) fn finalize(
    image: &mut Image,
    version: MetadataVersion,
    level: FormatLevel,
) -> Result<Outcome, Refusal> {
    let before = image.level;
    if level < before {
        return Err(Refusal::LevelFalls { given: level, known: before });
    }

    let behind = image.nodes.iter().filter(|(_, record)| !record.levels.contains(level));
    let behind: Vec<_> = behind.map(|(node, record)| (*node, record.levels)).collect();
    if !behind.is_empty() {
        return Err(Refusal::LevelNotEverywhere { given: level, behind });
    }

    // A repeated request leaves the version unchanged.
    if level > before {
        image.level = level;
        image.version = version;
    }
    Ok(Outcome::LevelFinalized { before })
}
