//! The cluster setting `topic-name-rule`: a regular expression for the names of new topics.

use std::collections::HashSet;

use quipu_metadata::names::NAME_RULE_BYTES_MAX;
use quipu_runtime::run_blocking;
use quipu_types::OperationError;
use quipu_types::limits::TOPIC_NAME_BYTES_MAX;
use regex::bytes::{Regex, RegexBuilder};
use regex_automata::hybrid::dfa::DFA;
use regex_automata::nfa::thompson;
use regex_automata::util::{start, syntax};
use regex_automata::{Anchored, MatchKind};

use crate::error::RETRY_LATER;

/// Maximum size of a compiled rule.
const COMPILED_BYTES_MAX: usize = 256 << 10;
/// The characters of topic names.
const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-";

/// The reason why a rule or a name was not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum RuleError {
    /// The naming rule cannot be used.
    #[error("the topic-name-rule is not valid: {reason}")]
    #[op(InvalidConfig, effect = None, reason)]
    Invalid {
        /// What is wrong with it.
        reason: String,
    },
    /// The name of a new topic does not match the naming rule.
    #[error(
        "topic name {name:?} does not match the topic-name-rule `{rule}`: choose a name that \
         matches it completely"
    )]
    #[op(TopicNameNotAllowed, effect = None, topic = name, rule)]
    Mismatch {
        /// The name as given.
        name: String,
        /// The rule.
        rule: String,
    },
    /// The node is shutting down. Not proposed.
    #[error("the node is shutting down")]
    #[op(Stopping, effect = None, retry = RETRY_LATER)]
    Stopping,
}

/// Compiles a rule and calls `work` with it, on a blocking thread because compiling can be slow.
pub async fn with_rule<T: Send + 'static>(
    text: &str,
    work: impl FnOnce(Rule) -> T + Send + 'static,
) -> Result<T, RuleError> {
    let text = text.to_owned();
    run_blocking(move || Rule::new(&text).map(work))
        .await
        .map_err(|_| RuleError::Stopping)?
        .map_err(|reason| RuleError::Invalid { reason })
}

/// Checks the name of a new topic against a rule. A name that is too long for any topic passes, so
/// that it is never matched or quoted.
pub async fn check_name(name: &str, rule: &str) -> Result<(), RuleError> {
    if name.len() > TOPIC_NAME_BYTES_MAX {
        return Ok(());
    }
    let owned_name = name.to_owned();
    if with_rule(rule, move |rule| rule.allows(&owned_name)).await? {
        return Ok(());
    }
    Err(RuleError::Mismatch { name: name.to_owned(), rule: rule.to_owned() })
}

/// The error is the last line of the library's message. The earlier lines only quote the pattern.
fn compile(pattern: &str) -> Result<Regex, String> {
    // Names are ASCII, and without Unicode a class such as `\w` is small.
    RegexBuilder::new(pattern).unicode(false).size_limit(COMPILED_BYTES_MAX).build().map_err(
        |error| {
            let message = error.to_string();
            let last_line = message.lines().last().unwrap_or_default();
            last_line.trim_start_matches("error: ").trim_end_matches('.').to_owned()
        },
    )
}

/// A compiled rule.
#[derive(Debug)]
pub struct Rule(Regex);

impl Rule {
    /// Compiles a rule to match whole names. The error is the reason why the rule is invalid.
    fn new(text: &str) -> Result<Self, String> {
        if text.len() > NAME_RULE_BYTES_MAX {
            let actual = text.len();
            return Err(format!(
                "it has {actual} bytes; at most {NAME_RULE_BYTES_MAX} are allowed"
            ));
        }

        // Compile the text alone first. An unmatched `)` in it could otherwise close the `(?:`
        // below, and escape the anchors.
        compile(text)?;
        compile(&format!("^(?:{text})$")).map(Self)
    }

    /// Whether a topic may be created with this name. Quipu's own topics and dead-letter topics are
    /// exempt, because otherwise a service could not store its dead letters.
    pub fn allows(&self, name: &str) -> bool {
        name.starts_with("quipu.")
            || name.split('.').any(|part| part == "dlq")
            || self.0.is_match(name.as_bytes())
    }

    /// Whether any topic name matches, found by a breadth-first search of the rule's automaton.
    /// `None` if the automaton does not fit into its cache of 2 MiB.
    pub fn matches_any_name(&self) -> Option<bool> {
        // Clearing the cache would invalidate the ids of the visited states.
        let config = DFA::config().match_kind(MatchKind::All).minimum_cache_clear_count(Some(0));
        let dfa = DFA::builder()
            .configure(config)
            .syntax(syntax::Config::new().unicode(false).utf8(false))
            .thompson(thompson::Config::new().utf8(false))
            .build(self.0.as_str())
            .ok()?;

        let mut cache = dfa.create_cache();
        let start = start::Config::new().anchored(Anchored::Yes);
        let mut states = vec![dfa.start_state(&mut cache, &start).ok()?];
        let mut visited = HashSet::new();

        for _ in 0..TOPIC_NAME_BYTES_MAX {
            for state in std::mem::take(&mut states) {
                for byte in ALPHABET {
                    let next = dfa.next_state(&mut cache, state, *byte).ok()?;
                    if !visited.insert(next) {
                        continue;
                    }
                    if dfa.next_eoi_state(&mut cache, next).ok()?.is_match() {
                        return Some(true);
                    }
                    states.push(next);
                }
            }
        }
        Some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_matches_whole_names_and_exempts_dead_letters_and_quipus_topics() {
        let rule = Rule::new(r"[a-z]+\.[a-z]+\.[a-z]+|fees").unwrap();
        for name in ["court.case.filed", "fees", "Old.dlq", "A.dlq.B", "quipu.canary"] {
            assert!(rule.allows(name), "{name}");
        }
        for name in ["Bad Name", "a.b.c.d", "late-fees", "fees2", "a.dlq2", "quipu", "x.quipu.Y"] {
            assert!(!rule.allows(name), "{name}");
        }
    }

    #[test]
    fn an_invalid_rule_is_refused_with_the_reason() {
        for (text, reason) in [
            ("(", "unclosed group"),
            ("a)|(b", "unopened group"),
            ("(?!a).*", "look-around"),
            ("(a{1000}){1000}", "size limit"),
            ("a".repeat(NAME_RULE_BYTES_MAX + 1).as_str(), "at most 1024"),
        ] {
            let refused = Rule::new(text).expect_err(reason);
            assert!(refused.contains(reason) && !refused.contains('\n'), "{refused}");
        }
    }

    #[test]
    fn a_rule_that_no_name_matches_is_detected() {
        let matches_any = |text| Rule::new(text).expect(text).matches_any_name();
        for text in ["", "a b", "/[a-z]+/", "a$b", "a{250}", r"[a-z]+\\.[a-z]+"] {
            assert_eq!(matches_any(text), Some(false), "{text}");
        }
        for text in [".*", "a{249}", "a b|c", r"^[a-z]+(\.\w+){2}$", r"(?i)fees\b.*"] {
            assert_eq!(matches_any(text), Some(true), "{text}");
        }
        assert_eq!(matches_any("[ab]*a[ab]{40} "), None, "the search is bounded");
    }
}
