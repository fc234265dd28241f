//! A copy of a classic group's state, for operators and tools.

use std::time::Duration;

use bytes::Bytes;

use super::request::Generation;
use crate::{GroupState, MemberId};

/// The step of a rebalance that a group is in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The group has no members.
    #[default]
    Empty,
    /// The group waits for its members to join.
    Preparing,
    /// The group waits for the leader's assignment.
    Completing,
    /// The generation has an assignment.
    Stable,
}

impl From<Phase> for GroupState {
    fn from(phase: Phase) -> Self {
        match phase {
            Phase::Empty => Self::Empty,
            Phase::Preparing | Phase::Completing => Self::Reconciling,
            Phase::Stable => Self::Stable,
        }
    }
}

impl From<GroupState> for Phase {
    fn from(state: GroupState) -> Self {
        match state {
            GroupState::Empty => Self::Empty,
            GroupState::Reconciling => Self::Completing,
            GroupState::Stable => Self::Stable,
        }
    }
}

/// A classic group at one point in time.
#[derive(Clone, Debug)]
pub struct Description {
    pub phase: Phase,
    pub generation: Generation,
    /// The kind of group, such as `consumer`.
    pub protocol_type: String,
    /// The protocol of the current generation. It is empty before the first generation.
    pub protocol: String,
    /// The cause of the last change of its members.
    pub last_change: String,
    /// The time since that change.
    pub unchanged_for: Duration,
    /// Its members, in order of id.
    pub members: Vec<MemberDescription>,
}

/// A member of a classic group.
#[derive(Clone, Debug)]
pub struct MemberDescription {
    pub id: MemberId,
    /// Its instance id, if it is static.
    pub instance: Option<String>,
    /// The client id.
    pub client: String,
    /// The host that it runs on.
    pub host: String,
    /// Its metadata for the group's protocol.
    pub metadata: Bytes,
    /// Its latest assignment, which during a rebalance is that of an earlier generation.
    pub assignment: Bytes,
    /// The time since its last request, or zero while it waits for a response.
    pub silent: Duration,
    /// How long it may go without a heartbeat.
    pub session_timeout: Duration,
}
