//! The texts that Kafka clients wrote for settings that Quipu ignores or adjusts. They are stored
//! only so that tools read back what they wrote.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ConfigKey, InvalidConfig, TopicConfig};

/// Maximum size of the texts of a topic, and of a change, as JSON. Every node holds them in memory.
pub const KAFKA_TEXTS_BYTES_MAX: usize = 8 << 10;

/// New texts by Kafka's names. `None` removes a text, and an empty change removes all. Apply merges
/// the change, so that concurrent changes of different names do not undo each other.
pub type KafkaChange = BTreeMap<String, Option<String>>;

impl TopicConfig {
    /// The text that a Kafka client wrote for the setting with this Kafka name.
    #[must_use]
    pub fn kafka_text(&self, name: &str) -> Option<&str> {
        self.kafka_texts.as_ref()?.get(name)?.as_deref()
    }

    pub(super) fn change_kafka_texts(&mut self, change: &KafkaChange) {
        if change.is_empty() {
            self.kafka_texts = None;
            return;
        }

        let mut texts = self.kafka_texts.take().map(Arc::unwrap_or_clone).unwrap_or_default();
        texts.extend(change.clone());
        texts.retain(|_, text| text.is_some());
        if !texts.is_empty() {
            self.kafka_texts = Some(Arc::new(texts));
        }
    }

    /// Checks that the merged texts can be read from their stored form.
    pub(super) fn check_kafka_texts(&self) -> Result<(), InvalidConfig> {
        let key = ConfigKey::KafkaTexts;
        parse(&self.get(key).value()).map(drop).map_err(|rule| self.refuse(key, rule))
    }
}

pub(super) fn parse(value: &str) -> Result<KafkaChange, String> {
    if value.len() > KAFKA_TEXTS_BYTES_MAX {
        return Err(format!(
            "expected at most {KAFKA_TEXTS_BYTES_MAX} bytes in all: shorten a list"
        ));
    }
    serde_json::from_str(value).map_err(|_| "expected a JSON object of texts".to_owned())
}
