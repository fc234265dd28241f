//! Decides which topics may be archived.

use crate::image::{Image, TopicRecord};
use crate::topic_config::{ConfigKey, InvalidConfig, Setting, TopicConfig};

/// Checks that every node that may host a partition has a location for the archive.
pub(super) fn check_location(image: &Image) -> Result<(), InvalidConfig> {
    let Some((node, _)) = image.hosts().find(|(_, record)| !record.has_archive) else {
        return Ok(());
    };
    let rule = format!(
        "node {node} has no archive.url: set it on every node to the same shared directory or \
         s3://BUCKET/PREFIX, and restart the nodes"
    );
    let value = Setting::Archive(true).value();
    Err(InvalidConfig::Value { key: ConfigKey::Archive, value, rule })
}

/// Checks that new settings do not archive a topic that was ever compacted, or the reverse.
pub(super) fn check_history(
    topic: &TopicRecord,
    config: &TopicConfig,
) -> Result<(), InvalidConfig> {
    if config.is_archived && topic.was_compacted {
        let rule = "a topic that is or was compacted cannot be archived: create another topic";
        return Err(config.refuse(ConfigKey::Archive, rule.to_owned()));
    }
    if config.cleanup.is_compacted() && topic.was_archived {
        let rule = "a topic that is or was archived cannot be compacted: create another topic";
        return Err(config.refuse(ConfigKey::CleanupPolicy, rule.to_owned()));
    }
    Ok(())
}
