//! The kinds of health problems.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::majority::MissingVoters;
use crate::{LogIndex, NodeId, Offset, PartitionIndex, ShardId, TopicName};

/// A reason why a cluster is not healthy, or why a node is not ready. *This node* is the one that
/// reports it.
///
/// The names of kinds and fields are part of the client API. A field that is added to an existing
/// kind needs a default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Problem {
    /// The other nodes no longer accept this node.
    Removed { node: NodeId },
    /// This node lacks a majority of the metadata group, and cannot know which side has failed.
    CutOff { node: NodeId, missing: BTreeSet<NodeId> },
    /// Too few voters of the metadata group are reachable.
    NoMetadataMajority { missing: MissingVoters },
    /// The metadata group has no leader, although it lacks no voters for a majority.
    NoMetadataLeader,
    /// This node is missing from the metadata.
    NotRegistered,
    /// The first shards have not been created.
    NoShards,
    /// A founding node is missing from the metadata.
    FounderNotRegistered { node: NodeId },
    /// A node does not respond at its peer address.
    NodeDown { node: NodeId, address: String, reason: Option<String> },
    /// A peer rejects the connections of this node.
    RejectedByPeer { node: NodeId, cause: RejectionCause, reason: String },
    /// This node rejects the connections of a peer.
    PeerRejected { node: NodeId, cause: RejectionCause, reason: String },
    /// This node has recently rejected a second process with the id of a peer.
    DuplicatePeer { node: NodeId, reason: String },
    /// A node runs again, at the address of the node that was replacing it.
    ReplacedNodeReturned { old: NodeId, new: NodeId },
    /// A shard has no leader.
    NoLeader { shard: ShardId, partitions: usize },
    /// The leader of a shard cannot reach a majority.
    NoMajority { shard: ShardId, partitions: usize },
    /// Some partitions of a shard have a `min-insync` above the number of its live voters.
    BelowMinInsync { shard: ShardId, partitions: usize },
    /// Partitions have a replica that does not respond.
    UnderReplicated { partitions: usize },
    /// A node has lost its replicas, and not all of them are replaced yet.
    Rebuilding { node: NodeId, replicas_left: usize },
    /// A move needs nodes that are down.
    MoveStalled { moving: Moving, down: BTreeSet<NodeId> },
    /// This node could not open its replica of a shard.
    OpenFailed { shard: ShardId, reason: String },
    /// A replica on this node has stopped at an entry that it cannot apply.
    ShardStopped { shard: ShardId, entry: LogIndex, cause: StopCause, reason: String },
    /// This node has too little disk space to accept writes.
    DiskFull { space: Full },
    /// A flush of this node's journal does not complete.
    DiskHung,
    /// Stored batches on this node are corrupt, and `reason` has prevented their repair.
    PartitionDamaged { topic: TopicName, partition: PartitionIndex, offset: Offset, reason: String },
    /// The queues of a partition fail to read a record.
    QueueReadFailed { topic: TopicName, partition: PartitionIndex, reason: String },
    /// The index of the streams in a partition is not usable on this node.
    StreamsUnavailable { topic: TopicName, partition: PartitionIndex, reason: String },
    /// The index of the delays in a partition is not usable on this node.
    DelaysUnavailable { topic: TopicName, partition: PartitionIndex, reason: String },
    /// This node has been failing to write, check or sweep the archive.
    ArchiveStalled { reason: String },
    /// An object that a partition needs is missing or damaged.
    ArchiveDamaged { topic: TopicName, partition: PartitionIndex, url: String },
    /// The folder at `url` has the token of another cluster, or one from before `quipu recover`.
    ArchiveConflict { url: String },
    /// Replaces a problem of a topic for which the caller lacks `describe`.
    InHiddenTopic,
    /// This node's clock differs from those of most nodes. `ahead_s` is negative if it is behind.
    ClockDiffers { ahead_s: i64 },
    /// A port has closed a connection whose responses were not read.
    ClientNotReading { port: String, client: IpAddr },
    /// A port refuses further connections from one address.
    AddressLimitReached { port: String, client: IpAddr, limit: usize },
    /// A port refuses all further connections.
    PortLimitReached { port: String, limit: usize },
    /// The certificate of a port has expired. `not_after` is a time in the format of RFC 3339.
    CertificateExpired { port: String, not_after: String },
    /// Neither this node nor a client has connected to an address that it advertises.
    AdvertisedUnreachable { listener: String, address: String, reason: String },
    /// This node cannot connect to a target of `http.node-addresses`.
    MappedUnreachable { address: String, reason: String },
    /// Another live node advertises this node's client address.
    AddressShared { node: NodeId, address: String },
    /// Readiness only: a replica has not been opened yet.
    ShardOpening { shard: ShardId },
    /// Readiness only: this node does not know yet how far it has to catch up.
    QueryingLeaders,
    /// Readiness only: a replica has not caught up since this node started.
    CatchingUp { shard: ShardId, entries: u64 },
    /// Readiness only: a Raft group has stopped, and no entry is the cause.
    RaftGroupStopped { shard: ShardId },
    /// Readiness only: this node has begun to stop.
    ShuttingDown,
    /// A problem that this release cannot decode, as the reporting node describes it.
    Unknown { what: String, advice: Option<String> },
}

/// Why one node rejects another, as far as the remedy depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RejectionCause {
    /// Another process runs with the same node id.
    Duplicate,
    /// The rejected node is not accepted as the member of the cluster that it claims to be.
    Identity,
    /// A cause that the reporting node does not know.
    Other,
}

/// The subject of a move.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Moving {
    /// Partitions of a topic move to other shards.
    Partitions(TopicName),
    /// Replicas of a shard move to other nodes.
    Shard(ShardId),
}

/// Why an entry cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StopCause {
    /// The node's release cannot decode it.
    Undecodable,
    /// The code failed while applying it.
    ApplyFailed,
}

/// The disk is too full to accept the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{} of disk space free{}, {} required", mebibytes(*free), place(*is_journal), mebibytes(*required))]
pub struct Full {
    /// Free bytes at the last measurement, minus the bytes admitted since.
    pub free: u64,
    /// Bytes that must be free.
    pub required: u64,
    /// Whether it is the journal's own disk, and not that of the data directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_journal: bool,
}

const fn place(is_journal: bool) -> &'static str {
    if is_journal { " on the journal's disk" } else { "" }
}

fn mebibytes(bytes: u64) -> String {
    const MIB: u64 = 1 << 20;
    let tenths = (bytes % MIB) * 10 / MIB;
    format!("{}.{tenths} MiB", bytes / MIB)
}
