//! The inputs and outputs of a classic group.

use std::time::Duration;

use bytes::Bytes;
use quipu_types::limits;
use serde::{Deserialize, Serialize};

use super::rejection::Rejection;
use crate::MemberId;

/// The bounds of a session timeout (Kafka's defaults).
const SESSION_TIMEOUT_MIN: Duration = Duration::from_secs(6);
const SESSION_TIMEOUT_MAX: Duration = Duration::from_secs(1_800);

/// Matches a response to its request. The caller numbers requests in their order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(u64);

impl RequestId {
    /// Wraps a raw number.
    #[must_use]
    pub const fn new(id: u64) -> Self {
        Self(id)
    }
}

/// Numbers the rebalances of a group, starting at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Generation(i32);

impl Generation {
    /// Wraps a raw number.
    #[must_use]
    pub const fn new(generation: i32) -> Self {
        Self(generation)
    }

    /// The raw number.
    #[must_use]
    pub const fn get(self) -> i32 {
        self.0
    }

    /// Wraps around to 1, because clients read a negative number as "no generation".
    pub(super) fn next(self) -> Self {
        Self(self.0.checked_add(1).unwrap_or(1))
    }
}

/// A protocol that a member supports. For consumers, this is an assignor and a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Protocol {
    /// Its name, such as `range`.
    pub name: String,
    /// Opaque input for the leader.
    #[serde(with = "as_base64")]
    pub metadata: Bytes,
}

/// The member that sends a join request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// The client sent an id that it received earlier.
    Known(MemberId),
    /// The client sent no id, and joins with this newly generated one.
    New(MemberId),
    /// The client sent no id. This newly generated one is reserved, and the client must join again
    /// with it. A client that retries after a timeout then cannot join twice (KIP-394).
    Reserve(MemberId),
}

impl Identity {
    pub(super) const fn member(&self) -> &MemberId {
        let (Self::Known(id) | Self::New(id) | Self::Reserve(id)) = self;
        id
    }
}

/// A join request.
#[derive(Clone, Debug)]
pub struct Join {
    /// The member.
    pub identity: Identity,
    /// The instance id of a static member. Such a member needs no reserved id, because a repeated
    /// request replaces the member that the first one added.
    pub instance: Option<String>,
    /// Whether the client understands [`Joined::skip_assignment`].
    pub can_skip_assignment: bool,
    /// The client id.
    pub client: String,
    /// The host that the client runs on.
    pub host: String,
    /// How long the member may go without a heartbeat: 6 seconds to 30 minutes.
    pub session_timeout: Duration,
    /// How long the member may take for each step of a rebalance. The group uses the longest
    /// timeout of its members.
    pub rebalance_timeout: Duration,
    /// How long the first rebalance of an empty group waits for further members. This is a setting
    /// of the node, not of the client.
    pub initial_delay: Duration,
    /// The kind of group, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The supported protocols, in order of preference.
    pub protocols: Vec<Protocol>,
}

impl Join {
    /// Checks the rules that do not depend on the group.
    pub(super) fn check(&self) -> Result<(), Rejection> {
        let min = SESSION_TIMEOUT_MIN;
        let max = SESSION_TIMEOUT_MAX;
        if !(min..=max).contains(&self.session_timeout) {
            return Err(Rejection::InvalidSessionTimeout { min, max });
        }

        let limit = limits::CLASSIC_INSTANCE_ID_BYTES_MAX;
        if self.instance.as_ref().is_some_and(|instance| instance.len() > limit) {
            return Err(Rejection::InstanceTooLong { limit });
        }

        let is_long = |name: &str| name.len() > limits::CLASSIC_PROTOCOL_NAME_BYTES_MAX;
        let reason = if self.protocol_type.is_empty() || self.protocols.is_empty() {
            "the member names no protocol type or no protocol"
        } else if self.protocols.len() > limits::CLASSIC_PROTOCOLS_MAX {
            "the member names too many protocols"
        } else if is_long(&self.protocol_type) || self.protocols.iter().any(|it| is_long(&it.name))
        {
            "the protocol type or a protocol name is too long"
        } else {
            return Ok(());
        };
        Err(Rejection::InconsistentProtocol { reason })
    }
}

/// The response to a join request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The member's id.
    pub member: MemberId,
    /// The generation that it belongs to.
    pub generation: Generation,
    /// The group's protocol type.
    pub protocol_type: String,
    /// The chosen protocol.
    pub protocol: String,
    /// The member that computes the assignment.
    pub leader: MemberId,
    /// Whether the leader must not compute an assignment, because the generation has one.
    pub skip_assignment: bool,
    /// For the leader, all members. Otherwise empty.
    pub members: Vec<JoinedMember>,
}

/// A member of a generation, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub id: MemberId,
    /// Its instance id, if it is static.
    pub instance: Option<String>,
    /// Its metadata for the chosen protocol.
    pub metadata: Bytes,
}

/// A sync request.
#[derive(Clone, Debug)]
pub struct SyncRequest {
    pub member: MemberId,
    /// Its instance id, if it names one.
    pub instance: Option<String>,
    /// The generation that it joined.
    pub generation: Generation,
    /// The protocol type that it expects, if it names one (KIP-559).
    pub protocol_type: Option<String>,
    /// The protocol that it expects, if it names one.
    pub protocol: Option<String>,
    /// The opaque assignment of each member. It is ignored unless the leader sends it.
    pub assignments: Vec<(MemberId, Bytes)>,
}

/// The response to a sync request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    /// The group's protocol type.
    pub protocol_type: String,
    /// The chosen protocol.
    pub protocol: String,
    /// The member's assignment. It is empty if the leader sent none for this member.
    pub assignment: Bytes,
}

/// Why a member was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// It sent a leave request.
    Left,
    /// It sent no heartbeat within its session timeout.
    SessionExpired,
    /// It sent no join request within the rebalance timeout.
    JoinOverdue,
    /// It sent no sync request within the rebalance timeout.
    SyncOverdue,
    /// A new member joined with its instance id.
    Replaced,
    /// The coordinator removed all members.
    Fenced,
}

impl Removal {
    /// A description that follows the member's id in a sentence.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Left => "left",
            Self::SessionExpired => "sent no heartbeat within its session timeout",
            Self::JoinOverdue => "did not rejoin within the rebalance timeout",
            Self::SyncOverdue => "did not request its assignment within the rebalance timeout",
            Self::Replaced => "was replaced by a member with the same instance id",
            Self::Fenced => "was fenced",
        }
    }
}

/// An effect of an input, which the caller carries out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Respond to a join request.
    Joined(RequestId, Result<Joined, Rejection>),
    /// Respond to a sync request.
    Synced(RequestId, Result<Synced, Rejection>),
    /// Report that a member was removed.
    Removed(MemberId, Removal),
}

/// Opaque bytes as a JSON string.
pub(super) mod as_base64 {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use bytes::Bytes;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        bytes: &Bytes,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Bytes, D::Error> {
        STANDARD
            .decode(String::deserialize(deserializer)?)
            .map(Bytes::from)
            .map_err(D::Error::custom)
    }
}
