//! User-chosen names, validated once on construction.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::OperationError;
use crate::limits::TOPIC_NAME_BYTES_MAX;

/// The prefix for internal topics of later releases.
const RESERVED_PREFIX: &str = "__quipu";
/// Names that users cannot give to a topic. Besides the audit log, they are `__other` and
/// `__unknown`, which metrics use as values of the label `topic`, and Kafka's internal topics,
/// which a Kafka tool would otherwise create by reading them.
const RESERVED: [&str; 5] =
    [TopicName::AUDIT, "__other", "__unknown", "__consumer_offsets", "__transaction_state"];

/// A topic name: 1 to 249 characters from `A–Z a–z 0–9 . _ -`, and not `.` or `..`. This is Kafka's
/// rule, so that names are portable. A few names are [reserved](Self::is_reserved).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicName(Arc<str>);

/// The reason why a string is not a valid topic name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[non_exhaustive]
#[op(no_effect)]
pub enum InvalidTopicName {
    /// The name is empty.
    #[error("a topic name is empty: use 1 to {TOPIC_NAME_BYTES_MAX} of A-Z a-z 0-9 . _ -")]
    #[op(InvalidTopicName)]
    Empty,
    /// Too long.
    #[error("a topic name has {actual} bytes; at most {TOPIC_NAME_BYTES_MAX} are allowed")]
    #[op(InvalidTopicName)]
    TooLong {
        /// Its length in bytes.
        actual: usize,
    },
    /// The name contains a character that is not allowed.
    #[error("topic name {name:?} has {found:?} at byte {at}: use only A-Z a-z 0-9 . _ -")]
    #[op(InvalidTopicName)]
    Character {
        /// The name as given.
        name: String,
        /// The first character that is not allowed.
        found: char,
        /// Its byte position in the name.
        at: usize,
    },
    /// `.` or `..`.
    #[error("topic name {name:?} is a path component; choose another")]
    #[op(InvalidTopicName)]
    Path {
        /// The name as given.
        name: String,
    },
    /// The name is reserved for internal topics.
    #[error("topic name {name:?} is reserved for internal topics; choose another")]
    #[op(TopicProtected)]
    Protected {
        /// The name as given.
        name: String,
    },
}

impl TopicName {
    /// The internal topic that holds the audit log.
    pub const AUDIT: &'static str = "__audit";
    /// The topic to which the nodes' canaries publish.
    pub const CANARY: &'static str = "quipu.canary";

    /// Like [`Self::new`], but also accepts [`Self::AUDIT`]. Use it for a topic that is only read.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn readable(name: &str) -> Result<Self, InvalidTopicName> {
        if name == Self::AUDIT { Ok(Self(name.into())) } else { Self::new(name) }
    }

    /// Whether only nodes may write to the topic or change it.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        Self::is_reserved(&self.0)
    }

    /// Whether a name is reserved for internal topics. A reserved name stays reserved with a suffix
    /// such as `.dlq`, so that no dead-letter topic can expose the audit log.
    #[must_use]
    pub fn is_reserved(name: &str) -> bool {
        let stem = name.split_once('.').map_or(name, |(stem, _)| stem);
        stem.starts_with(RESERVED_PREFIX) || RESERVED.contains(&stem)
    }

    /// Checks a name.
    ///
    /// # Errors
    /// [`InvalidTopicName`] identifies the rule that is violated, and the position.
    pub fn new(name: &str) -> Result<Self, InvalidTopicName> {
        if name.is_empty() {
            return Err(InvalidTopicName::Empty);
        }
        if name.len() > TOPIC_NAME_BYTES_MAX {
            return Err(InvalidTopicName::TooLong { actual: name.len() });
        }
        if let Some((at, found)) = name.char_indices().find(|(_, c)| !is_allowed(*c)) {
            return Err(InvalidTopicName::Character { name: name.to_owned(), found, at });
        }
        if name == "." || name == ".." {
            return Err(InvalidTopicName::Path { name: name.to_owned() });
        }
        if Self::is_reserved(name) {
            return Err(InvalidTopicName::Protected { name: name.to_owned() });
        }
        Ok(Self(name.into()))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn is_allowed(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for TopicName {
    type Err = InvalidTopicName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::new(text)
    }
}

impl Borrow<str> for TopicName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl Serialize for TopicName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for TopicName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::readable(&text).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typical_names_are_accepted() {
        for name in ["court.case.filed", "FeeUpdated", "complaints.v1", "a", &"x".repeat(249)] {
            assert_eq!(TopicName::new(name).expect(name).as_str(), name);
        }
    }

    #[test]
    fn two_leading_underscores_are_allowed_except_in_reserved_names() {
        for name in ["__debezium-heartbeat.shop", "__CruiseControlMetrics", "__audit_log", "__"] {
            assert!(!TopicName::new(name).expect(name).is_internal(), "{name}");
        }
        for name in ["__audit.dlq", "__quipu", "__quipu_later", "__consumer_offsets", "__other"] {
            let protected = InvalidTopicName::Protected { name: name.to_owned() };
            assert_eq!(TopicName::readable(name), Err(protected));
        }
    }

    #[test]
    fn each_broken_rule_is_named() {
        type IsRule = fn(&InvalidTopicName) -> bool;
        let cases: [(&str, IsRule); 8] = [
            ("", |e| matches!(e, InvalidTopicName::Empty)),
            (".", |e| matches!(e, InvalidTopicName::Path { .. })),
            ("..", |e| matches!(e, InvalidTopicName::Path { .. })),
            ("Bad Name", |e| matches!(e, InvalidTopicName::Character { at: 3, found: ' ', .. })),
            ("a/b", |e| matches!(e, InvalidTopicName::Character { at: 1, .. })),
            ("fee\u{0}", |e| matches!(e, InvalidTopicName::Character { found: '\u{0}', .. })),
            ("gebühr", |e| matches!(e, InvalidTopicName::Character { found: 'ü', .. })),
            ("__audit", |e| matches!(e, InvalidTopicName::Protected { .. })),
        ];
        for (name, is_expected) in cases {
            let refused = TopicName::new(name).expect_err(name);
            assert!(is_expected(&refused), "{name:?}: {refused:?}");
        }
        let long = TopicName::new(&"x".repeat(250));
        assert_eq!(long, Err(InvalidTopicName::TooLong { actual: 250 }));
    }
}
