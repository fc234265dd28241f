//! One line of a history.

use serde::{Deserialize, Serialize};

use super::{
    ArchiveSeen, Call, Failure, Fault, LeaderSeen, Outcome, Owned, Phase, ReplicaSeen, ServiceSeen,
    SizeSeen, Start, TopicSettings, Trimmed,
};

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Line {
    /// Monotonic nanoseconds since the start of the run. Never decreases from one line to the next.
    pub at: u64,
    /// The client session; 0 for the harness itself. A client that crashed gets a new number.
    pub process: u64,
    /// The node that received the request, or that the event refers to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// What happened.
    pub event: Event,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Event {
    /// The header. It is the first line and appears only there.
    Start(Start),
    /// A call begins.
    Invoke {
        /// The call's id, unique in the history.
        id: u64,
        /// The request.
        call: Call,
    },
    /// A call succeeded and took effect.
    Ok {
        /// The call's id.
        id: u64,
        /// The response.
        outcome: Outcome,
    },
    /// A call failed: it did not take effect and never will.
    Fail {
        /// The call's id.
        id: u64,
        /// The error. Its effect is `none`.
        error: Failure,
    },
    /// A call ended with an indeterminate outcome: it may have taken effect.
    Info {
        /// The call's id.
        id: u64,
        /// The error. Its effect is `maybe`.
        error: Failure,
    },
    /// A phase of the run begins.
    Phase(Phase),
    /// A fault was injected or healed.
    Fault(Fault),
    /// A node reported which cluster it belongs to.
    Cluster {
        /// The cluster id.
        id: String,
    },
    /// A leader was seen.
    Leader(LeaderSeen),
    /// A replica was seen.
    Replica(ReplicaSeen),
    /// A topic's retention was set.
    Topic(TopicSettings),
    /// A log start moved.
    Trimmed(Trimmed),
    /// The size of a log was measured.
    Size(SizeSeen),
    /// The archive end and the local start of a replica were seen.
    Archive(ArchiveSeen),
    /// A service performed an action or logged a message.
    Service(ServiceSeen),
    /// A member was assigned partitions.
    Assigned(Owned),
    /// A member released partitions.
    Revoked(Owned),
    /// A member learned that it had lost partitions.
    Lost(Owned),
}
