//! The views of consumer groups that the administrative operations return.

use std::time::Duration;

use quipu_group_state::classic::Phase;
use quipu_group_state::{GroupName, GroupState, MemberId};
use quipu_types::{NodeId, Offset, PartitionId, TimestampMs, TopicName};

/// The summary of a group, as shown in listings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSummary {
    pub name: GroupName,
    pub state: GroupState,
    /// Its state in the terms of the classic protocol.
    pub phase: Phase,
    /// The kind of group. It is `consumer` unless classic members chose another.
    pub protocol_type: String,
    /// Whether it has classic members, or has never had native ones.
    pub is_classic: bool,
    /// How many members it has.
    pub members: usize,
    /// Its epoch, or the generation of a classic group.
    pub epoch: u64,
    /// How many positions are stored.
    pub positions: usize,
}

/// The full description of a group.
#[derive(Clone, Debug)]
pub struct DescribedGroup {
    /// The summary, as shown in listings.
    pub summary: GroupSummary,
    /// The node that coordinates it.
    pub coordinator: NodeId,
    /// The protocol of its members. It is empty if there are none.
    pub protocol: &'static str,
    /// The partition assignment strategy.
    pub assignor: String,
    /// The cause of the last change.
    pub last_change: String,
    /// The time of the last change.
    pub changed_at: TimestampMs,
    /// Which consumers cannot join because the members use Kafka's other protocol, if any.
    pub waiting: Option<String>,
    /// Its members, in order.
    pub members: Vec<DescribedMember>,
    /// Every partition with an owner or a position, in order.
    pub partitions: Vec<DescribedPartition>,
}

/// A member.
#[derive(Clone, Debug)]
pub struct DescribedMember {
    pub id: MemberId,
    /// Its instance id, which persists across restarts.
    pub instance: Option<String>,
    /// Name of the service, or the client id of a Kafka client.
    pub client: String,
    /// The host that it runs on.
    pub host: String,
    /// The topics that it subscribed to by name.
    pub topics: Vec<TopicName>,
    /// The patterns that it subscribed to.
    pub patterns: Vec<String>,
    /// The partitions assigned to it.
    pub assigned: Vec<PartitionId>,
    /// The partitions that it must release.
    pub revoking: Vec<PartitionId>,
    /// Whether its stream is open or, for a Kafka client, whether its heartbeats arrive on time.
    pub is_connected: bool,
    /// Time since its last heartbeat.
    pub silent: Option<Duration>,
    /// The time until its session expires if it sends no further heartbeat.
    pub expires_in: Option<Duration>,
}

/// A partition of a group.
#[derive(Clone, Debug)]
pub struct DescribedPartition {
    pub partition: PartitionId,
    /// Its topic's name, or `None` if the topic was deleted.
    pub topic: Option<TopicName>,
    /// The member that owns it.
    pub owner: Option<MemberId>,
    /// The stored position, and when it was stored.
    pub committed: Option<(Offset, TimestampMs)>,
    /// The partition's log start and high watermark.
    pub bounds: Option<(Offset, Offset)>,
    /// Number of unread records.
    pub lag: Option<u64>,
    /// Age of the oldest unread record. Unit: milliseconds.
    pub lag_ms: Option<u64>,
}
