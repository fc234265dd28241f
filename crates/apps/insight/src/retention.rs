//! Warnings about topic settings under which queues can lose records.

use quipu_client::{Admin, Result, TopicChange, TopicDescription};
use quipu_types::queue::Lifetime;
use quipu_types::{ByteCount, print_duration};

use crate::queues;

/// The settings that decide how long unsettled records are kept.
const KEYS: [&str; 5] =
    ["retention-time", "retention-bytes", "retention-waits", "delay-max", "cleanup-policy"];

/// The value of a setting, as users write it.
pub fn setting<'t>(topic: &'t TopicDescription, key: &str) -> Option<&'t str> {
    topic.config.iter().find(|entry| entry.key == key).map(|entry| entry.value.as_str())
}

/// The limits that are in effect under a topic's `cleanup-policy`.
pub struct Limits {
    pub lifetime: Lifetime,
    /// The size of each partition.
    pub bytes: Option<u64>,
    pub is_compacted: bool,
}

impl Limits {
    pub fn of(topic: &TopicDescription) -> Self {
        let policy = setting(topic, "cleanup-policy").unwrap_or_default();
        let bytes = setting(topic, "retention-bytes").filter(|_| policy.contains("delete"));
        Self {
            lifetime: Lifetime::from_texts(|key| setting(topic, key)),
            bytes: bytes.and_then(|it| it.parse().ok()).map(ByteCount::get),
            is_compacted: policy.contains("compact"),
        }
    }
}

/// A warning if the topic accepts delays that outlast their records.
pub fn delay_warning(topic: &TopicDescription) -> Option<String> {
    let lifetime = Lifetime::from_texts(|key| setting(topic, key));
    let limit_ms = lifetime.delay_limit_ms();
    let held_ms = lifetime.held_ms().filter(|held_ms| *held_ms <= limit_ms)?;
    Some(format!(
        "delays of up to {} are accepted, but their events are deleted after {}: raise \
         retention-waits, or lower delay-max",
        print_duration(limit_ms),
        print_duration(held_ms)
    ))
}

/// What a change would put at risk. Changes nothing.
pub async fn warnings_of_change(admin: &Admin, change: &TopicChange) -> Result<Vec<String>> {
    let is_relevant =
        change.set.keys().chain(&change.reset).any(|key| KEYS.contains(&key.as_str()));
    if !is_relevant {
        return Ok(Vec::new());
    }

    let preview = TopicChange { validate_only: true, ..change.clone() };
    let mut warnings = Vec::from_iter(delay_warning(&admin.alter_topic(preview.clone()).await?));
    if !admin.deletes_sooner(preview).await? {
        return Ok(warnings);
    }

    // A failure must not prevent the change, which may be needed to free a full disk.
    match queues::list(&admin.queues(), Some(&change.name)).await {
        Ok(queues) => warnings.extend(queues.iter().filter_map(queue_warning)),
        Err(error) => warnings.push(format!("the topic's queues are unknown: {error}")),
    }
    Ok(warnings)
}

fn queue_warning(queue: &queues::Status) -> Option<String> {
    if !queue.total.may_have_records() && queue.unavailable.is_empty() {
        return None;
    }
    Some(format!(
        "queue {} ({}) loses the records that exceed the new limits, even if they are not due yet",
        queue.queue,
        queue.unsettled()
    ))
}
