//! Patterns over topic names.

use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;

use quipu_types::limits::TOPIC_NAME_BYTES_MAX;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const ANY: char = '*';

/// Selects the topics of a policy: a name in which each `*` matches zero or more characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPattern(Arc<str>);

/// Why a string is not a valid pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum InvalidPattern {
    /// The pattern is empty.
    #[error("a pattern is empty: write a name, or the beginning of one and *, such as audit.*")]
    Empty,
    /// Too long.
    #[error("a pattern has {actual} bytes; at most {TOPIC_NAME_BYTES_MAX} are allowed")]
    TooLong {
        /// Its length in bytes.
        actual: usize,
    },
    /// A character that topic names cannot contain.
    #[error("pattern {pattern:?} has {found:?} at byte {at}: use only A-Z a-z 0-9 . _ - and *")]
    Character {
        /// The pattern as given.
        pattern: String,
        /// The first character that is not allowed.
        found: char,
        /// Its byte offset.
        at: usize,
    },
}

impl TopicPattern {
    /// Checks a pattern.
    ///
    /// # Errors
    /// [`InvalidPattern`] reports which rule is violated, and where.
    pub fn new(pattern: &str) -> Result<Self, InvalidPattern> {
        if pattern.is_empty() {
            return Err(InvalidPattern::Empty);
        }
        if pattern.len() > TOPIC_NAME_BYTES_MAX {
            return Err(InvalidPattern::TooLong { actual: pattern.len() });
        }

        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | ANY);
        if let Some((at, found)) = pattern.char_indices().find(|(_, c)| !is_allowed(*c)) {
            return Err(InvalidPattern::Character { pattern: pattern.to_owned(), found, at });
        }
        Ok(Self(pattern.into()))
    }

    /// The pattern as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the pattern matches the whole name. Text between two `*` is matched at its first
    /// occurrence, so matching takes a single pass without backtracking.
    #[must_use]
    pub fn is_match(&self, name: &str) -> bool {
        let Some((first, rest)) = self.0.split_once(ANY) else { return *self.0 == *name };
        let Some(mut name) = name.strip_prefix(first) else { return false };
        let (middle, last) = rest.rsplit_once(ANY).unwrap_or(("", rest));
        for part in middle.split(ANY) {
            let Some(at) = name.find(part) else { return false };
            name = &name[at + part.len()..];
        }
        name.ends_with(last)
    }

    /// A sort key that is greater for the more specific pattern. It prefers the longer literal
    /// prefix, then an exact name over a wildcard, then more literal characters, then the
    /// alphabetically first pattern.
    pub(super) fn specificity(&self) -> impl Ord + '_ {
        let first_wildcard = self.0.find(ANY);
        let prefix_bytes = first_wildcard.unwrap_or(self.0.len());
        let is_exact = first_wildcard.is_none();
        let literal_count = self.0.chars().filter(|c| *c != ANY).count();
        (prefix_bytes, is_exact, literal_count, Reverse(self.as_str()))
    }
}

impl fmt::Display for TopicPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Serialize for TopicPattern {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for TopicPattern {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::new(&text).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> TopicPattern {
        TopicPattern::new(text).expect(text)
    }

    #[test]
    fn a_star_stands_for_any_characters_and_the_rest_for_itself() {
        for (text, yes, no) in [
            ("fees", vec!["fees"], vec!["fee", "fees2", "late.fees"]),
            ("audit.*", vec!["audit.", "audit.login", "audit.a.b"], vec!["audit", "xaudit.a"]),
            ("*", vec!["a", "a.b"], vec![]),
            ("*.dlq", vec![".dlq", "fees.dlq", "a.dlq.dlq"], vec!["dlq", "fees.dlq2"]),
            ("a*b*c", vec!["abc", "a.b.c", "abbcc", "abcbc"], vec!["ab", "ac", "abcb"]),
            ("a*a", vec!["aa", "aba"], vec!["a", "ab"]),
            ("a**a", vec!["aa", "aba"], vec!["a"]),
        ] {
            for name in yes {
                assert!(pattern(text).is_match(name), "{text} {name}");
            }
            for name in no {
                assert!(!pattern(text).is_match(name), "{text} {name}");
            }
        }
    }

    #[test]
    fn the_longer_beginning_is_more_specific_and_a_name_beats_a_pattern() {
        let rising = ["*", "*.a", "*.logs", "a*", "a.*", "a.*.logs", "a.b*", "a.b", "a.b.c*"];
        for pair in rising.windows(2) {
            let less = pattern(pair[0]);
            let more = pattern(pair[1]);
            assert!(less.specificity() < more.specificity(), "{less} {more}");
        }
        let twins = (pattern("a*x"), pattern("a*y"));
        assert!(
            twins.0.specificity() > twins.1.specificity(),
            "ties in specificity are always broken"
        );
    }

    #[test]
    fn an_invalid_pattern_is_refused_with_the_position() {
        assert_eq!(TopicPattern::new(""), Err(InvalidPattern::Empty));
        let long = TopicPattern::new(&"x".repeat(250));
        assert_eq!(long, Err(InvalidPattern::TooLong { actual: 250 }));
        for (text, at) in [("a b", 1), ("a.?", 2), ("gebühr*", 3), ("^a", 0), ("a/*", 1)] {
            let Err(InvalidPattern::Character { at: found, .. }) = TopicPattern::new(text) else {
                panic!("{text}");
            };
            assert_eq!(found, at, "{text}");
        }
    }
}
