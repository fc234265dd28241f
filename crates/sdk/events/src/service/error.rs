//! The reasons why a service does not start, or stops on its own.

use std::fmt;
use std::sync::Arc;

use crate::error::BusError;

/// The reason why a [`crate::Service`] did not start, or stopped on its own. No event is lost: the
/// next member of the group handles those that are not acknowledged.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// The service did not start. The list has all problems of its definition or, if there are
    /// none, all topics and schemas that it cannot use.
    #[error("the service cannot start:{}", Lines(.0))]
    Start(Vec<StartProblem>),
    /// An event has no handler, and the policy is [`crate::UnknownTypes::Fail`].
    #[error(
        "{topic}/{partition}@{offset} has type {event_type:?}, which has no handler: add one, or \
         change Service::unknown_types"
    )]
    UnknownType {
        /// At most 64 characters of the event's type.
        event_type: String,
        /// The record's topic.
        topic: Arc<str>,
        /// Its partition.
        partition: u32,
        /// Its offset.
        offset: u64,
    },
    /// Joining the group, reading, committing or storing a dead letter failed.
    #[error(transparent)]
    Client(#[from] quipu_client::Error),
}

/// One reason why a [`crate::Service`] cannot start.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartProblem {
    /// The service has no handler.
    #[error("it has no handler: add one with Service::on")]
    NoHandler,
    /// Two handlers take the same type, or two versions of it.
    #[error(
        "{event_type} has two handlers, {first} and {second}, and the failure of one would repeat \
         the other: combine them, or use two services with different groups. If the types are \
         unrelated, give one another name with #[event(name = …)]"
    )]
    TwoHandlers {
        /// The name of the type, or `AnyEvent`.
        event_type: &'static str,
        /// The path of the handler that was added first.
        first: &'static str,
        /// The path of the other handler.
        second: &'static str,
    },
    /// A running service of the same bus has the same group, and handles other types of a topic.
    #[error(
        "another service in group {group:?} handles other types of topic {topic:?}. The members of \
         a group share the events, so each would skip those for the other: add all handlers to one \
         service, or set another Service::group"
    )]
    SharedGroup {
        /// The group's name.
        group: String,
        /// The topic's name.
        topic: String,
    },
    /// The only handler takes [`crate::AnyEvent`], which has no topic.
    #[error("it reads no topic, because AnyEvent has none: name topics with Service::topics")]
    NoTopic,
    /// A function takes a [`crate::State`] that the service does not have.
    #[error("{handler} takes State<{state}>: pass a value of that type to Service::state")]
    MissingState {
        /// The path of the function.
        handler: &'static str,
        /// The type of the state.
        state: &'static str,
    },
    /// Two states have the same type.
    #[error("two states have the type {state}: remove one, or wrap it in a type of its own")]
    TwoStates {
        /// Their type.
        state: &'static str,
    },
    /// A setting is invalid.
    #[error("Service::{setting}: {reason}")]
    Setting {
        /// The method of [`crate::Service`] that sets it.
        setting: &'static str,
        /// What is wrong, and what is allowed.
        reason: String,
    },
    /// A topic cannot be looked up or created.
    #[error("cannot use topic {topic:?}: {error}")]
    Topic {
        /// The topic's name.
        topic: String,
        /// The cause.
        error: BusError,
    },
    /// The schema of a reply cannot be looked up or registered, or its topic would reject it.
    #[error(transparent)]
    Schema(BusError),
}

/// Formats each problem on a line of its own.
struct Lines<'a>(&'a [StartProblem]);

impl fmt::Display for Lines<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|problem| write!(f, "\n- {problem}"))
    }
}
