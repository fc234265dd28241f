//! The settings of a queue, which are sent and stored as a map of texts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::QueueError;
use crate::limits::{
    QUEUE_DELAY_MAX, QUEUE_DELIVERIES_MAX, QUEUE_LOCK_MAX, QUEUE_LOCK_MIN, QUEUE_SETTING_BYTES_MAX,
};
use crate::{TopicName, comma_separated, dead_letters, parse_duration_ms, print_duration};

type Texts = BTreeMap<String, String>;

/// Which records of a queue wait for each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// No record waits for another.
    #[default]
    None,
    /// A record waits until the earlier records of its key are settled.
    Key,
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Key { "key" } else { "none" })
    }
}

/// The settings of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Texts", into = "Texts")]
pub struct QueueSettings {
    /// How long a received record is hidden from other receivers.
    pub lock: Duration,
    /// After this many deliveries, a record becomes a dead letter. `None` is `unlimited`.
    pub max_deliveries: Option<u32>,
    /// The pause after the first nack. It doubles with each further one.
    pub first_pause: Duration,
    /// The longest pause after a nack, at which the doubling of `first_pause` stops.
    pub longest_pause: Duration,
    /// Which records wait for each other. It cannot change after the queue is created.
    pub order: Order,
    /// The values of `ce_type` to deliver, or all records if it is empty. Fixed at creation.
    pub types: BTreeSet<String>,
    /// The template for the name of the dead-letter topic.
    pub dead_letters: String,
}

impl Default for QueueSettings {
    fn default() -> Self {
        Self {
            lock: Duration::from_secs(30),
            max_deliveries: Some(5),
            first_pause: Duration::from_secs(1),
            longest_pause: Duration::from_secs(60),
            order: Order::None,
            types: BTreeSet::new(),
            dead_letters: format!("{{topic}}{}", dead_letters::TOPIC_SUFFIX),
        }
    }
}

impl QueueSettings {
    /// The keys that cannot change after creation.
    pub const FIXED: [&'static str; 2] = ["order", "types"];

    /// Parses settings. Absent keys have their defaults.
    ///
    /// # Errors
    /// [`QueueError::Setting`].
    pub fn parse(texts: &Texts) -> Result<Self, QueueError> {
        Self::default().with(texts)
    }

    /// Every setting as text.
    #[must_use]
    pub fn to_map(&self) -> Texts {
        let limit = self.max_deliveries.map_or_else(|| "unlimited".to_owned(), |n| n.to_string());
        let texts = [
            ("lock", print(self.lock)),
            ("max-deliveries", limit),
            ("first-pause", print(self.first_pause)),
            ("longest-pause", print(self.longest_pause)),
            ("order", self.order.to_string()),
            ("types", comma_separated(&self.types)),
            ("dead-letters", self.dead_letters.clone()),
        ];
        texts.into_iter().map(|(key, text)| (key.to_owned(), text)).collect()
    }

    /// The settings of an existing queue after a change.
    ///
    /// # Errors
    /// A setting is invalid, or differs although it is [fixed](Self::FIXED).
    pub fn altered(&self, topic: &str, queue: &str, texts: &Texts) -> Result<Self, QueueError> {
        let altered = self.clone().with(texts)?;
        altered.dead_letter_topic(topic)?;

        let old = self.to_map();
        let new = altered.to_map();
        let Some(key) = Self::FIXED.into_iter().find(|key| old[*key] != new[*key]) else {
            return Ok(altered);
        };
        Err(QueueError::Fixed {
            topic: topic.to_owned(),
            queue: queue.to_owned(),
            key: key.to_owned(),
            actual: old[key].clone(),
            wanted: new[key].clone(),
        })
    }

    /// Whether the queue delivers a record with this value of `ce_type`.
    #[must_use]
    pub fn delivers(&self, event_type: Option<&[u8]>) -> bool {
        let name = event_type.and_then(|bytes| str::from_utf8(bytes).ok());
        self.types.is_empty() || name.is_some_and(|name| self.types.contains(name))
    }

    /// The dead-letter topic of a queue on `source`.
    ///
    /// # Errors
    /// The template is malformed, names `source`, or gives no valid topic name.
    pub fn dead_letter_topic(&self, source: &str) -> Result<TopicName, QueueError> {
        dead_letters::topic_of(&self.dead_letters, source)
            .and_then(|name| TopicName::new(&name).map_err(|error| error.to_string()))
            .map_err(|reason| invalid("dead-letters", &self.dead_letters, reason))
    }

    fn with(mut self, texts: &Texts) -> Result<Self, QueueError> {
        for (key, text) in texts {
            self.set(key, text).map_err(|reason| invalid(key, text, reason))?;
        }

        // If only one pause was given, the other is adjusted, so that one valid value is enough.
        if self.first_pause > self.longest_pause {
            match (texts.get("first-pause"), texts.get("longest-pause")) {
                (Some(first), Some(longest)) => {
                    let reason = format!("it exceeds longest-pause, which is {longest}");
                    return Err(invalid("first-pause", first, reason));
                }
                (Some(_), None) => self.longest_pause = self.first_pause,
                (None, _) => self.first_pause = self.longest_pause,
            }
        }
        Ok(self)
    }

    fn set(&mut self, key: &str, text: &str) -> Result<(), String> {
        if text.len() > QUEUE_SETTING_BYTES_MAX || text.contains(char::is_control) {
            let limit = QUEUE_SETTING_BYTES_MAX;
            return Err(format!("use at most {limit} bytes, and no control characters"));
        }

        match (key, text) {
            ("lock", _) => self.lock = parse_duration_within(text, QUEUE_LOCK_MIN, QUEUE_LOCK_MAX)?,
            ("max-deliveries", "unlimited") => self.max_deliveries = None,
            ("max-deliveries", _) => match text.parse() {
                Ok(count @ 1..=QUEUE_DELIVERIES_MAX) => self.max_deliveries = Some(count),
                _ => return Err(format!("use 1 to {QUEUE_DELIVERIES_MAX}, or unlimited")),
            },
            ("first-pause", _) => self.first_pause = parse_pause(text)?,
            ("longest-pause", _) => self.longest_pause = parse_pause(text)?,
            ("order", "none") => self.order = Order::None,
            ("order", "key") => self.order = Order::Key,
            ("order", _) => return Err("use none or key".to_owned()),
            ("types", "") => self.types.clear(),
            ("types", _) => {
                self.types = text.split(',').map(|name| name.trim().to_owned()).collect();
                if self.types.contains("") {
                    return Err("use event types, separated by commas".to_owned());
                }
            }
            ("dead-letters", _) => text.clone_into(&mut self.dead_letters),
            _ => {
                let keys: Vec<_> = self.to_map().into_keys().collect();
                return Err(format!("the settings are {}", keys.join(", ")));
            }
        }
        Ok(())
    }
}

fn invalid(key: &str, value: &str, reason: String) -> QueueError {
    QueueError::Setting { key: format!("{key:.64}"), value: format!("{value:.255}"), reason }
}

fn parse_duration_within(text: &str, min: Duration, max: Duration) -> Result<Duration, String> {
    match parse_duration_ms(text).map(Duration::from_millis) {
        Some(duration) if (min..=max).contains(&duration) => Ok(duration),
        _ => Err(format!("use a duration from {} to {}", print(min), print(max))),
    }
}

fn parse_pause(text: &str) -> Result<Duration, String> {
    parse_duration_within(text, Duration::ZERO, QUEUE_DELAY_MAX)
}

fn print(time: Duration) -> String {
    print_duration(time.as_millis().try_into().unwrap_or(u64::MAX))
}

impl TryFrom<Texts> for QueueSettings {
    type Error = QueueError;

    fn try_from(texts: Texts) -> Result<Self, QueueError> {
        Self::parse(&texts)
    }
}

impl From<QueueSettings> for Texts {
    fn from(settings: QueueSettings) -> Self {
        settings.to_map()
    }
}
