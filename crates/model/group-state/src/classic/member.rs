//! A member of a classic group.

use std::time::Duration;

use bytes::Bytes;

use super::request::{Join, Protocol, RequestId};

/// The memory that a member or a reserved id counts for, apart from its variable-length fields. It
/// includes the fixed size of a group, because a group may have only one member.
pub(super) const FIXED_BYTES: usize = 4 << 10;

/// A member's progress in a rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// Its join request waits for the other members.
    Joining(RequestId),
    /// It has joined the current generation and must send a sync request.
    Joined,
    /// Its sync request waits for the leader.
    Syncing(RequestId),
    /// It has its assignment or, while the group is preparing, has yet to rejoin.
    Idle,
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) instance: Option<String>,
    pub(super) client: String,
    pub(super) host: String,
    pub(super) session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
    pub(super) protocols: Vec<Protocol>,
    pub(super) assignment: Bytes,
    pub(super) status: Status,
    /// The time of its last request, or of the last response that it waited for.
    pub(super) last_seen: Duration,
}

impl Member {
    pub(super) fn new(join: Join, now: Duration) -> Self {
        // Copy the metadata, because a slice would keep the whole request in memory.
        let protocols = join
            .protocols
            .into_iter()
            .map(|Protocol { name, metadata }| Protocol {
                name,
                metadata: Bytes::copy_from_slice(&metadata),
            })
            .collect();

        Self {
            instance: join.instance,
            client: join.client,
            host: join.host,
            session_timeout: join.session_timeout,
            rebalance_timeout: join.rebalance_timeout,
            protocols,
            assignment: Bytes::new(),
            status: Status::Idle,
            last_seen: now,
        }
    }

    /// The bytes that the member counts toward the memory limits of its group and its node.
    pub(super) fn bytes(&self) -> usize {
        let protocol_bytes: usize =
            self.protocols.iter().map(|it| it.name.len() + it.metadata.len()).sum();
        // The instance id counts twice, because the group also stores it as a key.
        let instance_bytes = 2 * self.instance.as_ref().map_or(0, String::len);
        let text_bytes = instance_bytes + self.client.len() + self.host.len();
        FIXED_BYTES + text_bytes + protocol_bytes + self.assignment.len()
    }

    /// Its metadata for a protocol, or `None` if it does not support that protocol.
    pub(super) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|it| it.name == protocol).map(|it| &it.metadata)
    }

    /// The time since its last request. A member that waits for a response cannot send heartbeats,
    /// because they would be queued behind that request, so it does not count as silent.
    pub(super) fn silent_for(&self, now: Duration) -> Duration {
        match self.status {
            Status::Joining(_) | Status::Syncing(_) => Duration::ZERO,
            Status::Joined | Status::Idle => now.saturating_sub(self.last_seen),
        }
    }
}
