//! Rules: when an event of one type arrives, emit other events or start flows.
//!
//! [`Rules`] is a parsed file, and an [`Orchestrator`] runs it.

use std::collections::BTreeSet;
use std::fmt;

use quipu_expression::Condition;
use quipu_types::TopicName;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;

use crate::Flow;
use crate::definition::from_yaml;

mod orchestrator;
#[cfg(test)]
mod tests;
mod trigger;

pub use orchestrator::Orchestrator;
#[doc(hidden)]
pub use orchestrator::describe_metrics;

/// Maximum size of a file of rules.
pub const FILE_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a type or an id, as for any attribute of an event.
const NAME_BYTES_MAX: usize = 512;

/// What is wrong with a file of rules, and in which line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRules(String);

/// A valid file of rules. It is displayed with one line per action.
#[derive(Clone, Debug)]
pub struct Rules(Vec<Rule>);

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    id: Option<String>,
    when: String,
    #[serde(rename = "if", default, deserialize_with = "condition")]
    condition: Option<Condition>,
    then: Vec<Action>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Emit { event_type: String, topic: String },
    Start { flow: String },
}

impl Rules {
    /// Parses YAML.
    ///
    /// # Errors
    /// The first problem of the text.
    pub fn parse(text: &str) -> Result<Self, InvalidRules> {
        let invalid = |reason: &str| Err(InvalidRules(reason.to_owned()));
        if text.len() > FILE_BYTES_MAX {
            return invalid(&format!("the file exceeds {FILE_BYTES_MAX} bytes: divide it"));
        }
        // Reject an empty file. An editor empties a file before it writes it, and a reload at that
        // moment would skip events because there are no rules.
        let Some(rules) = from_yaml::<Option<Vec<Spanned<Rule>>>>(text).map_err(InvalidRules)?
        else {
            return invalid("the file is empty: add a rule, or write [] to skip all events");
        };

        let mut ids = BTreeSet::new();
        for rule in &rules {
            if let Err(reason) = rule.value.check(&mut ids) {
                return invalid(&format!("line {}: {reason}", rule.referenced.line()));
            }
        }
        Ok(Self(rules.into_iter().map(|rule| rule.value).collect()))
    }
}

impl Rule {
    /// Its name in metrics and messages.
    fn name(&self) -> &str {
        self.id.as_ref().unwrap_or(&self.when)
    }

    fn check(&self, earlier_ids: &mut BTreeSet<String>) -> Result<(), String> {
        check_name("when", &self.when)?;
        if let Some(id) = &self.id {
            check_name("id", id)?;
            let is_new = earlier_ids.insert(id.clone());
            if !is_new {
                return Err(format!("an earlier rule also has the id {id:?}: rename one"));
            }
        }
        if let Some(condition) = &self.condition {
            condition
                .check_variables(&["event.type", "event.data"])
                .map_err(|it| it.to_string())?;
        }

        if self.then.is_empty() {
            return Err("`then` is empty: add a type, or remove the rule".to_owned());
        }
        for action in &self.then {
            match action {
                Action::Emit { event_type, topic } => {
                    check_name("emit", event_type)?;
                    TopicName::new(topic).map_err(|error| format!("cannot {action}: {error}"))?;
                }
                Action::Start { flow } => {
                    Flow::check_name(flow).map_err(|error| error.to_string())?
                }
            }
        }
        Ok(())
    }
}

/// Checks the length of a name, and rejects patterns and lists, which would never match.
fn check_name(field: &str, name: &str) -> Result<(), String> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(['*', ',', '|', '\n']) {
        return Ok(());
    }
    Err(format!(
        "`{field}` must be one name of 1 to {NAME_BYTES_MAX} bytes, not a pattern or a list"
    ))
}

/// Parses the field `if` of a rule. An `if` without a value is an error, because the rule would
/// otherwise always fire.
fn condition<'de, D: Deserializer<'de>>(source: D) -> Result<Option<Condition>, D::Error> {
    match Option::<Condition>::deserialize(source)? {
        Some(condition) => Ok(Some(condition)),
        None => Err(de::Error::custom("`if` is empty: add a condition, or remove it")),
    }
}

impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Rule { when, condition, then, .. } in &self.0 {
            let condition = condition.as_ref().map(|it| format!(" if {}", it.as_str().trim()));
            for action in then {
                writeln!(f, "when {when}{}: {action}", condition.as_deref().unwrap_or_default())?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Emit { event_type, topic } => write!(f, "emit {event_type} to topic {topic}"),
            Self::Start { flow } => write!(f, "start flow {flow}"),
        }
    }
}

impl<'de> Deserialize<'de> for Action {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(ActionVisitor)
    }
}

/// Parses the forms of an [`Action`]. It is written by hand, because serde's untagged enums do not
/// report which field is misspelled.
struct ActionVisitor;

impl<'de> Visitor<'de> for ActionVisitor {
    type Value = Action;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TYPE, {emit: TYPE, topic: TOPIC} or {flow: NAME}")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Action, E> {
        Ok(Action::Emit { event_type: name.to_owned(), topic: name.to_owned() })
    }

    fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<Action, M::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Fields {
            emit: Option<String>,
            topic: Option<String>,
            flow: Option<String>,
        }

        match Fields::deserialize(MapAccessDeserializer::new(map))? {
            Fields { emit: Some(event_type), topic, flow: None } => {
                Ok(Action::Emit { topic: topic.unwrap_or_else(|| event_type.clone()), event_type })
            }
            Fields { emit: None, topic: None, flow: Some(flow) } => Ok(Action::Start { flow }),
            _ => Err(de::Error::invalid_value(de::Unexpected::Other("these fields"), &self)),
        }
    }
}
