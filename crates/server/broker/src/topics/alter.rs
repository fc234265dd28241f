//! Changing a topic's settings.

use std::sync::Arc;

use quipu_metadata::{TopicConfig, parse_keys, parse_settings};
use quipu_runtime::Deadline;
use quipu_types::TopicName;

use super::{ConfigTexts, TopicDescription};
use crate::{AdminError, Broker};

/// A set of changes to a topic's settings, which is applied atomically.
#[derive(Clone, Debug, Default)]
pub struct AlterTopic {
    /// The topic's name.
    pub name: String,
    /// The settings to set.
    pub set: ConfigTexts,
    /// The keys to reset to their defaults.
    pub reset: Vec<String>,
    /// Validates the request without changing anything.
    pub is_validate_only: bool,
}

impl Broker {
    /// Changes settings of a topic and returns the updated topic.
    ///
    /// The change may still take effect if the future is dropped.
    ///
    /// # Errors
    /// [`AdminError`]. The call is always safe to retry.
    pub(crate) async fn alter_topic(
        &self,
        request: &AlterTopic,
        deadline: Deadline,
    ) -> Result<TopicDescription, AdminError> {
        let name = TopicName::new(&request.name)?;
        let set = parse_settings(&request.set)?;
        let reset = parse_keys(&request.reset)?;

        let metadata = &self.node.metadata;
        let record = if request.is_validate_only {
            // The lookup refreshes the image if the topic was just created through another node.
            // If the lookup fails, the preview reports the unknown topic.
            drop(self.topic_named(&request.name, deadline).await);
            metadata.preview_alter_topic(name, set, reset)?
        } else {
            metadata.alter_topic(name, set, reset, deadline).await?
        };
        Ok(self.describe_record(&Arc::new(record)))
    }
}

/// Whether a change of settings lowers a limit of retention or compaction, or turns one of them on.
/// A limit counts even while it is not in effect, because a concurrent request could turn it on.
pub(crate) fn deletes_sooner(before: &TopicConfig, after: &TopicConfig) -> bool {
    let held_ms = |config: &TopicConfig| config.lifetime().held_ms().unwrap_or(u64::MAX);
    after.retention_ms.unwrap_or(u64::MAX) < before.retention_ms.unwrap_or(u64::MAX)
        || after.retention_bytes.unwrap_or(u64::MAX) < before.retention_bytes.unwrap_or(u64::MAX)
        || held_ms(after) < held_ms(before)
        || after.compaction_lag_min_ms < before.compaction_lag_min_ms
        || after.tombstone_ms < before.tombstone_ms
        || after.timestamp_ahead_max_ms < before.timestamp_ahead_max_ms
        || (after.cleanup.is_deleted() && !before.cleanup.is_deleted())
        || (after.cleanup.is_compacted() && !before.cleanup.is_compacted())
}

#[cfg(test)]
mod tests {
    use quipu_metadata::ConfigKey;

    use super::*;

    #[test]
    fn lowering_the_limit_of_future_timestamps_deletes_sooner() {
        let strict = TopicConfig::default();
        let lenient = TopicConfig { timestamp_ahead_max_ms: 86_400_000, ..strict.clone() };
        assert!(deletes_sooner(&lenient, &strict) && !deletes_sooner(&strict, &lenient));
    }

    #[test]
    fn a_shorter_wait_for_queues_deletes_sooner() {
        let before = TopicConfig {
            retention_ms: Some(60_000),
            delay_max_ms: Some(300_000),
            ..TopicConfig::default()
        };
        for after in [
            TopicConfig { delay_max_ms: None, ..before.clone() },
            TopicConfig { retention_waits_ms: 0, ..before.clone() },
        ] {
            assert!(deletes_sooner(&before, &after) && !deletes_sooner(&after, &before));
        }
    }

    #[test]
    fn keys_to_reset_are_known_or_refused_with_a_suggestion() {
        assert_eq!(parse_keys(["min-insync"]), Ok(vec![ConfigKey::MinInsync]));
        let refused = parse_keys(["min-insnc"]).expect_err("the key is misspelled");
        assert!(refused.to_string().contains("min-insync"), "{refused}");
    }
}
