//! The actions of a rule, as a file gives them.

use std::fmt;

use quipu_expression::Expression;
use quipu_types::TopicName;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::{check_expression, check_name};
use crate::definition;

#[derive(Clone, Debug)]
pub(super) enum Action {
    Emit { event_type: String, topic: String },
    Start(Request),
    Signal { name: String, request: Request, is_optional: bool },
}

/// The instance that an action addresses, and the data that it sends.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) flow: String,
    pub(super) key: Expression,
    pub(super) input: Option<Expression>,
}

impl Action {
    pub(super) fn check(&self) -> Result<(), String> {
        match self {
            Self::Emit { event_type, topic } => {
                check_name("emit", event_type)?;
                TopicName::new(topic).map_err(|error| format!("cannot {self}: {error}"))?;
                Ok(())
            }
            Self::Start(request) => request.check(),
            Self::Signal { name, request, .. } => {
                definition::check_name("signal", name)?;
                request.check()
            }
        }
    }
}

impl Request {
    fn check(&self) -> Result<(), String> {
        definition::check_name("flow", &self.flow)?;
        check_expression(&self.key)?;
        self.input.iter().try_for_each(check_expression)
    }
}

/// Different actions have different texts.
impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Emit { event_type, topic } => write!(f, "emit {event_type} to topic {topic}"),
            Self::Start(request) => write!(f, "start {request}"),
            Self::Signal { name, request, is_optional } => {
                let kind = if *is_optional { "optional signal" } else { "signal" };
                write!(f, "send {kind} {name} to {request}")
            }
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "flow {} with key {}", self.flow, self.key.as_str().trim())?;
        if let Some(input) = &self.input {
            write!(f, " and input {}", input.as_str().trim())?;
        }
        Ok(())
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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    emit: Option<String>,
    topic: Option<String>,
    flow: Option<String>,
    key: Option<Expression>,
    input: Option<Expression>,
    signal: Option<String>,
    optional: Option<bool>,
}

impl<'de> Visitor<'de> for ActionVisitor {
    type Value = Action;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "TYPE, {emit: TYPE, topic: TOPIC}, {flow: NAME, key: EXPRESSION} or \
             {signal: NAME, flow: NAME, key: EXPRESSION}",
        )
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Action, E> {
        Ok(Action::Emit { event_type: name.to_owned(), topic: name.to_owned() })
    }

    fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<Action, M::Error> {
        let Fields { emit, topic, flow, key, input, signal, optional } =
            Fields::deserialize(MapAccessDeserializer::new(map))?;
        let request = match (flow, key, input) {
            (None, None, None) => None,
            (Some(flow), Some(key), input) => Some(Request { flow, key, input }),
            (Some(_), None, _) => {
                return Err(de::Error::custom(
                    "`flow` needs the `key` of the instance, such as `key: event.id`",
                ));
            }
            (None, ..) => return Err(de::Error::custom("`key` and `input` need a `flow`")),
        };

        match (emit, topic, request, signal, optional) {
            (Some(event_type), topic, None, None, None) => {
                Ok(Action::Emit { topic: topic.unwrap_or_else(|| event_type.clone()), event_type })
            }
            (None, None, Some(request), None, None) => Ok(Action::Start(request)),
            (None, None, Some(request), Some(name), optional) => {
                Ok(Action::Signal { name, request, is_optional: optional.unwrap_or(false) })
            }
            _ => Err(de::Error::invalid_value(de::Unexpected::Other("these fields"), &self)),
        }
    }
}
