//! Topic aliases, and the cluster setting `topic-name-rule`.
//!
//! The rule is only text here. Another release could interpret a regular expression differently,
//! and replicas would diverge. The broker therefore matches a name before it proposes the topic, and
//! apply checks only that the broker used the current rule.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_types::{OperationError, TopicName};
use serde::{Deserialize, Serialize};

/// Maximum number of aliases in a cluster. Every checkpoint of the metadata writes all of them.
pub const ALIASES_MAX: usize = 1_000;
/// Maximum number of topics of one alias. A reader of the alias has a buffer for each.
pub const ALIAS_TOPICS_MAX: usize = 16;
/// Maximum length of the `topic-name-rule`, which is compiled for each new topic.
pub const NAME_RULE_BYTES_MAX: usize = 1_024;

/// The aliases and the naming rule of a cluster. Persisted as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Names {
    /// The regular expression that the whole name of a new topic must match.
    pub rule: Option<String>,
    /// The topics of each alias. Producers write to the last one, and consumers read all of them.
    /// All listed topics exist, and no topic has the name of an alias.
    pub aliases: BTreeMap<TopicName, Vec<TopicName>>,
}

/// A change of [`Names`]. Names of variants and fields are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum NameChange {
    /// Sets or removes the rule.
    SetRule(Option<String>),
    /// Creates an alias, or replaces its topics.
    SetAlias {
        /// The alias.
        name: TopicName,
        /// Its topics.
        topics: Vec<TopicName>,
    },
    /// Removes an alias.
    DeleteAlias(TopicName),
}

/// Why a command conflicts with the aliases or the naming rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError, Serialize, Deserialize)]
#[op(no_effect)]
pub enum NameRefusal {
    /// The rule is too long.
    #[error("the topic-name-rule has {actual} bytes; at most {NAME_RULE_BYTES_MAX} are allowed")]
    #[op(InvalidConfig, limit = NAME_RULE_BYTES_MAX, actual)]
    RuleTooLong {
        /// Its length in bytes.
        actual: usize,
    },
    /// The name of a new topic was not matched against the current rule.
    #[error("the topic-name-rule has just changed: retry the request")]
    #[op(ControllerUnavailable, retry = Duration::from_millis(100))]
    RuleChanged,
    /// An alias has too few or too many topics.
    #[error("an alias has 1 to {ALIAS_TOPICS_MAX} topics, not {actual}")]
    #[op(InvalidAlias, limit = ALIAS_TOPICS_MAX, actual)]
    TopicCount {
        /// The requested number.
        actual: usize,
    },
    /// The cluster has the maximum number of aliases.
    #[error("the limit of {ALIASES_MAX} aliases is reached: remove one first")]
    #[op(InvalidAlias, limit = ALIASES_MAX)]
    TooManyAliases,
    /// An alias lists a store. Changing the alias would split each stream over two topics.
    #[error("topic {name} is a store, which cannot have an alias: use its own name")]
    #[op(InvalidAlias, topic = name)]
    ListsStore {
        /// The store.
        name: TopicName,
    },
    /// An alias lists its own name.
    #[error("alias {name} lists itself: give the alias a name that none of its topics has")]
    #[op(InvalidAlias, alias = name)]
    ListsItself {
        /// The alias.
        name: TopicName,
    },
    /// An alias lists a topic twice.
    #[error("topic {name} is listed twice: list each topic once, and the one to write last")]
    #[op(InvalidAlias, topic = name)]
    ListedTwice {
        /// The topic.
        name: TopicName,
    },
    /// An alias was given where a topic is required. The caller may not be allowed to see its topics.
    #[error(
        "{name} is an alias, and a topic is required here: `quipu topic aliases` lists its topics"
    )]
    #[op(InvalidAlias, alias = name)]
    IsAlias {
        /// The alias.
        name: TopicName,
    },
    /// A new alias has the name of a topic.
    #[error("{name} is the name of a topic: choose another name for the alias")]
    #[op(TopicExists, topic = name)]
    TakenByTopic {
        /// The name.
        name: TopicName,
    },
    /// A new topic has the name of an alias.
    #[error(
        "{name} is the name of an alias: choose another name for the topic, or run `quipu topic \
         unalias {name}` first"
    )]
    #[op(TopicExists, alias = name)]
    TakenByAlias {
        /// The name.
        name: TopicName,
    },
    /// The topic to delete is listed by an alias.
    #[error(
        "topic {name} belongs to alias {alias}: first run `quipu topic alias {alias}` with the \
         other topics, or `quipu topic unalias {alias}`"
    )]
    #[op(InvalidAlias, topic = name, alias)]
    Aliased {
        /// The topic.
        name: TopicName,
        /// An alias that lists it.
        alias: TopicName,
    },
    /// No alias has the name.
    #[error("there is no alias {name}: `quipu topic aliases` lists them")]
    #[op(UnknownAlias, alias = name)]
    UnknownAlias {
        /// The name.
        name: TopicName,
    },
}

impl Names {
    /// Whether there is neither a rule nor an alias.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rule.is_none() && self.aliases.is_empty()
    }

    /// The topics of an alias. `None` if no alias has this name.
    #[must_use]
    pub fn alias(&self, name: &str) -> Option<&[TopicName]> {
        self.aliases.get(name).map(Vec::as_slice)
    }

    /// The topics that a subscription to `name` reads: those of the alias, or else `name` itself.
    #[must_use]
    pub fn topics_of<'a>(&'a self, name: &'a TopicName) -> &'a [TopicName] {
        self.alias(name.as_str()).unwrap_or_else(|| std::slice::from_ref(name))
    }

    /// Checks a name in a place that requires a topic.
    ///
    /// # Errors
    /// [`NameRefusal::IsAlias`].
    pub fn check_not_alias(&self, name: &TopicName) -> Result<(), NameRefusal> {
        if self.aliases.contains_key(name) {
            return Err(NameRefusal::IsAlias { name: name.clone() });
        }
        Ok(())
    }
}

impl NameChange {
    /// Checks the size of the change.
    ///
    /// # Errors
    /// The limit that it exceeds.
    pub fn check_size(&self) -> Result<(), NameRefusal> {
        match self {
            Self::SetRule(Some(rule)) if rule.len() > NAME_RULE_BYTES_MAX => {
                Err(NameRefusal::RuleTooLong { actual: rule.len() })
            }
            Self::SetAlias { topics, .. } if !(1..=ALIAS_TOPICS_MAX).contains(&topics.len()) => {
                Err(NameRefusal::TopicCount { actual: topics.len() })
            }
            Self::SetRule(_) | Self::SetAlias { .. } | Self::DeleteAlias(_) => Ok(()),
        }
    }
}
