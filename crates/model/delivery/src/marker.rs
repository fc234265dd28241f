//! What queue commands append to the log. The order of variants and fields is persisted.

use quipu_types::queue::QueueId;
use quipu_types::{Offset, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::command::{self, Reply, Target};

/// The effects of a command outside the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    pub reply: Reply,
    pub marker: Option<Marker>,
}

/// A batch that takes one offset at the end of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker {
    pub now: TimestampMs,
    pub payload: Vec<u8>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Payload {
    /// Applies to all queues.
    Cancelled(Vec<(TimestampMs, Target)>),
    /// Applies to the queue that was created with this id.
    Marked(QueueId, Vec<(Offset, Mark)>),
    /// Repeats cancellations that a trim is about to delete.
    Renewed(Vec<(TimestampMs, Target)>),
}

/// What one queue has done with a record. A later mark replaces an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Mark {
    Dropped,
    /// An operator has given the record its entry, so no source may.
    Taken,
    Postponed {
        until: TimestampMs,
        bytes: u32,
        since: u32,
        deliveries: u16,
    },
}

impl Applied {
    pub(crate) fn marked(reply: Reply, now: TimestampMs, payload: &Payload) -> Self {
        Self { reply, marker: Some(Marker { now, payload: command::encode(payload) }) }
    }
}

impl From<Reply> for Applied {
    fn from(reply: Reply) -> Self {
        Self { reply, marker: None }
    }
}
