//! Warns about an archive that works now, but needs a decision of the operator.

use std::collections::BTreeSet;

use quipu_metadata::{Image, TopicConfig};
use quipu_partition::archive::Catalog;
use quipu_types::health::{NodeWarning, WarningKind};
use quipu_types::{TopicName, named};

use crate::archiver::Archiver;

impl Archiver {
    /// Only one node reports each warning: the partition's leader, or the controller. Topics
    /// that the caller may not see are omitted.
    #[must_use]
    pub fn warnings(&self, sees_topic: &dyn Fn(&str) -> bool) -> Vec<NodeWarning> {
        let image = self.node.image();
        if image.archive.is_none() {
            return Vec::new();
        }

        let mut warnings = Vec::new();
        warnings.extend(large_catalogs(self.topics_with_large_catalog(&image), sees_topic));
        if self.node.metadata.is_controller() {
            warnings.extend(missing_backup(&image));
            warnings.extend(short_retentions(topics_with_short_retention(&image), sees_topic));
        }
        warnings
    }

    fn topics_with_large_catalog(&self, image: &Image) -> BTreeSet<TopicName> {
        let mut topics = BTreeSet::new();
        for partition in self.archived_partitions(image) {
            let Ok(led) = self.led(partition) else { continue };
            let section = led.hosted.handle.archive();
            let entry_count = section.catalog().map_or(0, |catalog| catalog.entry_count as usize);
            if led.topic.config.is_archived && entry_count >= Catalog::ENTRIES_MAX / 2 {
                topics.insert(led.topic.name.clone());
            }
        }
        topics
    }
}

fn large_catalogs(
    topics: BTreeSet<TopicName>,
    sees_topic: &dyn Fn(&str) -> bool,
) -> Option<NodeWarning> {
    let topics = named_if_visible(topics, sees_topic)?;
    let problem = format!(
        "partitions of {topics} have reached half of the limit of {} archived objects, at which \
         their uploads stop",
        Catalog::ENTRIES_MAX
    );
    let advice = "lower the retention, add partitions, or raise segment-bytes if it is below 32MiB";
    Some(warning(problem, advice))
}

fn missing_backup(image: &Image) -> Option<NodeWarning> {
    let has_objects = image.topics.values().any(|topic| topic.was_archived);
    if !has_objects || image.last_backup_ms.is_some() {
        return None;
    }

    let problem = "the cluster has an archive but has never had a backup: events that have left \
                   the disks have no other copy";
    let advice = "schedule backups to a location outside the archive: quipu backup create LOCATION";
    Some(warning(problem.to_owned(), advice))
}

fn topics_with_short_retention(image: &Image) -> BTreeSet<TopicName> {
    let mut topics = BTreeSet::new();
    for topic in image.listed_topics() {
        if topic.config.is_archived && expires_before_release(&image.effective(topic)) {
            topics.insert(topic.name.clone());
        }
    }
    topics
}

fn short_retentions(
    topics: BTreeSet<TopicName>,
    sees_topic: &dyn Fn(&str) -> bool,
) -> Option<NodeWarning> {
    let topics = named_if_visible(topics, sees_topic)?;
    let problem = format!(
        "the retention of {topics} is not longer than the local retention, so the archive keeps no \
         more than the disks"
    );
    let advice = "retention-time and retention-bytes also delete archived events: raise them, \
                  lower local-retention-time, or set archive=off";
    Some(warning(problem, advice))
}

/// Names the topics that the caller may see, if there are any.
fn named_if_visible(
    mut topics: BTreeSet<TopicName>,
    sees_topic: &dyn Fn(&str) -> bool,
) -> Option<String> {
    topics.retain(|name| sees_topic(name.as_str()));
    (!topics.is_empty()).then(|| named("topic", topics))
}

/// Whether retention deletes every record before a local limit releases it.
///
/// A topic without local limits is exempt, because it deliberately uses all of the free disk space.
fn expires_before_release(config: &TopicConfig) -> bool {
    let has_local_limit =
        config.local_retention_ms.is_some() || config.local_retention_bytes.is_some();
    let releases_by_age = is_lower(config.local_retention_ms, config.retention_ms);
    let releases_by_size = is_lower(config.local_retention_bytes, config.retention_bytes);

    config.cleanup.is_deleted() && has_local_limit && !releases_by_age && !releases_by_size
}

/// `None` is unlimited.
fn is_lower(limit: Option<u64>, other: Option<u64>) -> bool {
    limit.unwrap_or(u64::MAX) < other.unwrap_or(u64::MAX)
}

fn warning(problem: String, advice: &str) -> NodeWarning {
    let advice = advice.to_owned();
    NodeWarning { kind: WarningKind::Archive, problem, advice, is_accepted: false }
}

#[cfg(test)]
mod tests {
    use quipu_metadata::topic_config::Cleanup;

    use super::*;

    #[test]
    fn a_warning_names_only_the_topics_that_the_caller_may_see() {
        let topics = || BTreeSet::from(["fees", "secret"].map(|it| TopicName::new(it).unwrap()));

        for warn in [large_catalogs, short_retentions] {
            let all = warn(topics(), &|_| true).unwrap().problem;
            assert!(all.contains("of topics fees, secret "), "{all}");

            let some = warn(topics(), &|name| name == "fees").unwrap().problem;
            assert!(some.contains("of topic fees ") && !some.contains("secret"), "{some}");

            assert_eq!(warn(topics(), &|_| false), None);
        }
    }

    #[test]
    fn a_retention_is_too_short_only_if_no_local_limit_can_take_effect() {
        let equal = || TopicConfig {
            retention_ms: Some(5),
            local_retention_ms: Some(5),
            retention_bytes: Some(100),
            ..TopicConfig::default()
        };

        for (config, expected) in [
            (equal(), true),
            (TopicConfig { retention_ms: Some(4), ..equal() }, true),
            (TopicConfig { retention_ms: Some(6), ..equal() }, false),
            (TopicConfig { retention_ms: None, ..equal() }, false),
            (TopicConfig { local_retention_ms: None, ..equal() }, false),
            (TopicConfig { local_retention_bytes: Some(100), ..equal() }, true),
            (TopicConfig { local_retention_bytes: Some(99), ..equal() }, false),
            (TopicConfig { cleanup: Cleanup::None, ..equal() }, false),
        ] {
            assert_eq!(expires_before_release(&config), expected, "{config:?}");
        }
    }
}
