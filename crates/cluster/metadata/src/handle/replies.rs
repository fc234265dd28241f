//! The reply types of commands, and the outcomes from which each is taken.

use std::sync::Arc;

use quipu_types::queue::QueueRecord;
use quipu_types::{FormatLevel, TopicId};

use crate::command::Outcome;
use crate::error::MetadataError;
use crate::image::TopicRecord;
use crate::policy::Policy;
use crate::schemas::Registered;

macro_rules! replies {
    ($($reply:ty: $outcome:pat => $value:expr;)+) => {$(
        impl TryFrom<Outcome> for $reply {
            type Error = MetadataError;

            fn try_from(outcome: Outcome) -> Result<Self, MetadataError> {
                if let $outcome = outcome { Ok($value) } else { Err(unexpected()) }
            }
        }
    )+};
}

replies! {
    TopicRecord: Outcome::TopicCreated(topic)
        | Outcome::TopicAltered(topic)
        | Outcome::PartitionsMoving(topic) => topic;
    (TopicRecord, u32): Outcome::PartitionsAdded { topic, before } => (topic, before);
    Vec<String>: Outcome::Restored { kept } => kept;
    TopicId: Outcome::TopicDeleted { id } => id;
    Policy: Outcome::PolicySet(policy) | Outcome::PolicyDeleted(policy) => policy;
    FormatLevel: Outcome::LevelFinalized { before } => before;
    Option<Registered>: Outcome::SchemasChanged(registered) => registered;
    Option<Arc<QueueRecord>>: Outcome::QueueChanged(queue) => queue;
}

/// The error for an outcome that the command cannot have.
pub(super) fn unexpected() -> MetadataError {
    MetadataError::Unreadable("it is the response to a different command".to_owned())
}
