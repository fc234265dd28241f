//! The commands that the metadata group replicates, and their responses.
//!
//! Commands and responses are JSON, because they are few and small, and JSON is readable in a
//! journal dump. A command of an unknown kind or version stops the node: skipping it would make
//! replicas diverge. A new command may therefore be sent only once every node can decode it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quipu_types::queue::{QueueChange, QueueRecord};
use quipu_types::{
    ClusterId, DirectoryId, FormatLevel, Incarnation, LevelRange, MetadataVersion, MoveId, NodeId,
    PartitionIndex, ReplicaId, ShardId, StartHistory, StartId, TopicId, TopicName,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::approval::Ticket;
use crate::identity::Founder;
use crate::image::{
    KafkaAddresses, NodeState, PlannedMoves, ReplicaMove, ShardRecord, TopicRecord,
};
use crate::names::NameChange;
use crate::placement::Rule;
use crate::policy::{Policy, TopicPattern};
use crate::refusal::Refusal;
use crate::schemas::{Registered, SchemaChange};
use crate::topic_config::{ConfigKey, InvalidConfig, Setting};

/// The format version of commands and responses. It is stored on disk, so never reuse a number.
const VERSION: u32 = 1;

/// A metadata change. Names of variants and fields are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Sets the cluster's identity. Always the first command. Repeating it with the same id is a
    /// no-op.
    FormCluster {
        /// The cluster id.
        cluster: ClusterId,
        /// The founding nodes.
        founders: Vec<Founder>,
        /// Target number of shard leaders per node.
        shards_per_node: u32,
        /// The initial finalized format level.
        level: FormatLevel,
    },
    /// A node has started.
    RegisterNode(NodeRegistration),
    /// Registers a data directory under the id that it already has, or else under one that was never
    /// used.
    JoinNode {
        /// The new node. Its id is ignored.
        registration: NodeRegistration,
        /// The nodes at the same peer address, which are decommissioned. The proposer has confirmed
        /// that they are down.
        replaces: BTreeSet<NodeId>,
        /// The shards for which the proposer has confirmed a majority without the replaced nodes.
        /// They are listed because the proposer's image may have lacked some shards.
        confirmed: BTreeSet<ShardId>,
    },
    /// Creates shards with a replication factor, until every node leads its target number of shards
    /// with that factor.
    CreateShards {
        /// The replication factor.
        #[serde(rename = "class")]
        replication_factor: u8,
        /// How nodes are chosen.
        rule: Rule,
    },
    /// Creates a topic. Also creates shards with the topic's replication factor if there are none.
    CreateTopic {
        /// The topic to create.
        topic: NewTopic,
        /// How shards are chosen.
        rule: Rule,
        /// The nodes that the proposer sees as down. Shards that need them are avoided.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        down: BTreeSet<NodeId>,
        /// The naming rule against which the proposer checked the topic's name. The command is
        /// rejected if the cluster has another.
        name_rule: Option<String>,
    },
    /// Removes a topic.
    DeleteTopic {
        /// The topic name.
        name: TopicName,
        /// If set, only the topic with this id is deleted.
        id: Option<TopicId>,
    },
    /// Changes settings of a topic atomically.
    AlterTopic {
        /// The topic name.
        name: TopicName,
        /// Settings to set.
        set: Vec<Setting>,
        /// Settings to reset to their defaults.
        reset: Vec<ConfigKey>,
    },
    /// Adds partitions to a topic. A no-op if it already has exactly `total` partitions.
    AddPartitions {
        /// The topic id, so that the command does not affect a topic recreated under the same name.
        topic: TopicId,
        /// The new partition count, including existing partitions.
        total: u32,
        /// How shards are chosen.
        rule: Rule,
        /// The nodes that the proposer sees as down. Shards that need them are avoided.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        down: BTreeSet<NodeId>,
    },
    /// Sets the policy that topics matching a pattern inherit, replacing any previous policy for
    /// that pattern.
    SetPolicy(Policy),
    /// Removes the policy of a pattern.
    DeletePolicy {
        /// The pattern.
        pattern: TopicPattern,
    },
    /// Sets the state of a node.
    SetNodeState {
        /// The node.
        node: NodeId,
        /// The new state.
        state: NodeState,
    },
    /// Drains a node. The proposer has checked that the nodes in `counted` keep the shards
    /// available. The command is rejected if one of them has been drained or restarted since.
    DrainNode {
        /// The node.
        node: NodeId,
        /// Its drained state.
        state: NodeState,
        /// The other nodes that must keep running, each with the start that the proposer saw.
        counted: Vec<(NodeId, StartId)>,
    },
    /// Decommissions a node. Topics with more replicas than there are remaining nodes are reduced
    /// to one replica per remaining node.
    Shrink {
        /// The node.
        node: NodeId,
    },
    /// Decommissions several nodes in one step, so that none receives the replicas of another.
    Scale {
        /// The nodes to decommission.
        remove: BTreeSet<NodeId>,
        /// The nodes whose decommissioning is cancelled.
        keep: BTreeSet<NodeId>,
        /// The peer addresses that the cluster should have. They replace the earlier invitations.
        invited: BTreeSet<String>,
        /// Whether topics may lose replicas, as with `Shrink`.
        lower_replication: bool,
    },
    /// Removes a node that no longer hosts any replica. Idempotent.
    RemoveNode {
        /// The node.
        node: NodeId,
    },
    /// Removes an empty shard with all its replicas. Idempotent.
    RemoveShard {
        /// The shard.
        shard: ShardId,
    },
    /// Assigns a node new replicas to replace those that lost their Raft state.
    RebuildNode(NodeRebuild),
    /// Starts moving the replicas of a shard. A no-op if they are already on the target nodes.
    MoveReplicas(ReplicaMove),
    /// Completes a replica move. Records that the shard's Raft group now consists of exactly these
    /// replicas, so the outgoing replicas have left.
    SettleShard {
        /// The shard.
        shard: ShardId,
        /// The voters of the Raft group. It has no other members.
        replicas: BTreeSet<ReplicaId>,
        /// The version of the image in which the leader read the shard's record. The command has no
        /// effect if another move has started since.
        as_of: MetadataVersion,
    },
    /// Replaces the list of planned replica moves.
    PlanMoves(PlannedMoves),
    /// Replaces the racks whose nodes are preferred as leaders.
    SetLeaderRacks(BTreeSet<String>),
    /// Starts moving partitions of a topic to other shards with the same replication factor. If the
    /// target is the partition's current shard, any move in progress is cancelled and nothing else
    /// changes.
    MovePartitions {
        /// The topic id.
        topic: TopicId,
        /// The target shard of each partition to move.
        #[serde(with = "crate::pairs")]
        to: BTreeMap<PartitionIndex, ShardId>,
    },
    /// Completes a partition move: the target shard hosts the partition from now on.
    FinishPartitionMove {
        /// The topic id.
        topic: TopicId,
        /// The partition index.
        partition: PartitionIndex,
        /// The id of the move. The command is rejected if that move has been cancelled.
        by: MoveId,
    },
    /// Changes the replication factor of a topic. Its partitions start moving to shards with that
    /// factor.
    SetReplication {
        /// The topic id.
        topic: TopicId,
        /// The new replication factor.
        replication: u8,
        /// How shards are chosen.
        rule: Rule,
        /// The nodes that the proposer sees as down. Shards that need them are avoided.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        down: BTreeSet<NodeId>,
    },
    /// Allows nodes to write the formats of a level. A no-op if the cluster is already at that
    /// level.
    FinalizeLevel {
        /// The level.
        level: FormatLevel,
    },
    /// Changes roles, users or tokens, all or nothing.
    ChangeAccess(Vec<quipu_access::Change>),
    /// Decommissions a node and rejects it as a peer from now on.
    ExpelNode {
        /// The node.
        node: NodeId,
    },
    /// Changes an alias or the naming rule.
    ChangeNames(NameChange),
    /// Changes the schema registry.
    ChangeSchemas(SchemaChange),
    /// Replaces the Kafka addresses of a registered node.
    AdvertiseKafka {
        /// The node.
        node: NodeId,
        /// Empty if the node has no Kafka port.
        addresses: KafkaAddresses,
    },
    /// Approves a topic that waits for a change ticket.
    ApproveTopic {
        /// The topic id, so that the command does not affect a topic recreated under the same name.
        topic: TopicId,
        /// The ticket and the approver.
        ticket: Ticket,
    },
    /// Creates, changes or deletes a queue.
    ChangeQueue {
        /// The topic id, so that the command does not affect a topic recreated under the same name.
        topic: TopicId,
        /// The queue's name.
        name: String,
        /// The change.
        change: QueueChange,
    },
    /// A step of a restore.
    Restore(crate::restore::RestoreChange),
    /// Advances the head of a node's audit chain.
    RecordAuditHead(quipu_audit::Head),
    /// Starts an erasure, or records its progress.
    ChangeErasure(crate::erasures::ErasureChange),
    /// Creates the archive, or records a step of the controller's claim to it.
    ChangeArchive(crate::archive::ArchiveChange),
    /// Records that a backup is complete.
    RecordBackup {
        /// The time of its backup point, in milliseconds since 1970.
        taken_at_ms: i64,
    },
    /// Records which services publish and handle which event types.
    Announce {
        /// The announcements to record, at most 100.
        announcements: Vec<quipu_types::announcement::Announcement>,
        /// The current day (UTC), in days since 1970.
        day: u32,
    },
}

/// The information that a node registers at startup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRegistration {
    /// The node.
    pub node: NodeId,
    /// Its data directory.
    pub directory: DirectoryId,
    /// How many times the node has been started.
    pub incarnation: Incarnation,
    /// The history of starts recorded in its data directory.
    pub starts: StartHistory,
    /// `host:port` that clients dial.
    pub address_client: String,
    /// `host:port` that other nodes dial.
    pub address_peer: String,
    /// Failure domain; empty if not configured.
    pub rack: String,
    /// The release that the node runs.
    pub version: String,
    /// The format levels that the node reads and writes.
    pub levels: LevelRange,
    /// Whether the node has `archive.url`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_archive: bool,
}

/// The rebuild request of a node that cannot read its journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRebuild {
    /// The node.
    pub node: NodeId,
    /// Its data directory.
    pub directory: DirectoryId,
    /// The node's current incarnation. A request from an earlier incarnation is stale.
    pub incarnation: Incarnation,
    /// The shards that are confirmed to have a quorum without this node. `None` makes the request a
    /// dry run that changes nothing.
    pub shards: Option<BTreeSet<ShardId>>,
}

/// A topic to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewTopic {
    /// The topic name.
    pub name: TopicName,
    /// The topic id, generated by the caller so that a retry with the same id does not create a
    /// second topic.
    pub id: TopicId,
    /// Number of partitions; 0 for that of a policy, or else 1.
    pub partitions: u32,
    /// The replication factor; `None` for that of a policy, or else the cluster's default.
    pub replication: Option<u8>,
    /// Settings other than the defaults.
    pub config: Vec<Setting>,
    /// The principal that creates the topic. If a policy requires a ticket, another principal must
    /// approve the topic. With `None`, the topic needs no approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<quipu_access::Principal>,
}

impl NewTopic {
    /// Builds a topic with a newly generated id. Settings are key-value strings, as users write
    /// them.
    ///
    /// # Errors
    /// Reports the first setting, in key order, that is invalid on its own.
    pub fn parse(
        name: TopicName,
        partitions: u32,
        replication: Option<u8>,
        config: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Result<Self, InvalidConfig> {
        let config = parse_settings(config)?;
        let id = TopicId::new(Uuid::new_v4());
        Ok(Self { name, id, partitions, replication, config, requested_by: None })
    }
}

/// Parses settings from key-value strings, in key order.
///
/// # Errors
/// Reports the first setting that is invalid on its own.
pub fn parse_settings(
    config: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
) -> Result<Vec<Setting>, InvalidConfig> {
    let sorted: BTreeMap<String, String> = config
        .into_iter()
        .map(|(key, value)| (key.as_ref().to_owned(), value.as_ref().to_owned()))
        .collect();
    sorted.iter().map(|(key, value)| Setting::parse(key, value)).collect()
}

/// Parses the keys of settings.
///
/// # Errors
/// Reports the first key that topics do not have.
pub fn parse_keys(
    keys: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<Vec<ConfigKey>, InvalidConfig> {
    keys.into_iter()
        .map(|key| ConfigKey::parse(key.as_ref())?.check_for_topic(String::new()))
        .collect()
}

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// The cluster's identity is set.
    Formed,
    /// The node is registered.
    Registered,
    /// The node is registered under this id.
    Joined(NodeId),
    /// The shards that were created. Empty if every node already led its target number of shards.
    ShardsCreated(Vec<ShardId>),
    /// The topic exists.
    TopicCreated(TopicRecord),
    /// The topic was deleted.
    TopicDeleted {
        /// The id of the deleted topic.
        id: TopicId,
    },
    /// The updated topic.
    TopicAltered(TopicRecord),
    /// The topic has the requested number of partitions. None were added if it already had that
    /// many.
    PartitionsAdded {
        /// The updated topic.
        topic: TopicRecord,
        /// The previous partition count.
        before: u32,
    },
    /// The policy is in effect.
    PolicySet(Policy),
    /// The policy that was deleted.
    PolicyDeleted(Policy),
    /// The node is in the requested state.
    NodeStateSet,
    /// The node was removed.
    NodeRemoved,
    /// The shard was removed.
    ShardRemoved,
    /// The node has been assigned new replicas or, for a dry run, is eligible for them.
    NodeRebuilding {
        /// The node's new replica id in the metadata group; `None` for a dry run.
        replica: Option<ReplicaId>,
    },
    /// The updated shard.
    ReplicasMoving(ShardRecord),
    /// The updated shard.
    ShardSettled(ShardRecord),
    /// The plan was stored.
    MovesPlanned,
    /// The leader racks were stored.
    LeaderRacksSet,
    /// The updated topic, whose partitions are moving.
    PartitionsMoving(TopicRecord),
    /// The target shard now hosts the partition.
    PartitionArrived,
    /// The roles, users and tokens were changed.
    AccessChanged,
    /// The schema registry was changed. Only a registration has a result.
    SchemasChanged(Option<Registered>),
    /// The step of a restore was applied.
    Restored {
        /// Describes the entries of the backup that were not restored, because the cluster has a
        /// different entry with the same name.
        kept: Vec<String>,
    },
    /// The announcements were recorded.
    Announced,
    /// The chain has this head or a later one.
    AuditHeadRecorded,
    /// The id of the erasure that was started, or else of the newest.
    ErasureChanged(u64),
    /// The time of the last backup is stored.
    BackupRecorded,
    /// The archive's record has the change.
    ArchiveChanged,
    /// The alias or the naming rule was changed.
    NamesChanged,
    /// The updated queue, unless it was deleted.
    QueueChanged(Option<Arc<QueueRecord>>),
    /// The cluster is finalized at the level.
    LevelFinalized {
        /// The previous level.
        before: FormatLevel,
    },
}

/// A command cannot be decoded: it is corrupt, or was written by a newer release.
#[derive(Debug, thiserror::Error)]
#[error(
    "a metadata command is damaged or from a newer release ({0}): install the release that the \
     other nodes run"
)]
pub struct UnknownCommand(String);

// Each envelope lists its fields, because `#[serde(flatten)]` would compile a second deserializer
// for every command.
#[derive(Serialize, Deserialize)]
struct CommandEnvelope<C> {
    v: u32,
    command: C,
}

#[derive(Serialize, Deserialize)]
struct ResponseEnvelope<R> {
    v: u32,
    version: MetadataVersion,
    result: R,
}

impl Command {
    /// Encodes the command for replication.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(&CommandEnvelope { v: VERSION, command: self })
    }

    /// Decodes a replicated command.
    ///
    /// # Errors
    /// [`UnknownCommand`]: the replica cannot continue.
    pub fn decode(bytes: &[u8]) -> Result<Self, UnknownCommand> {
        let CommandEnvelope { v, command } = decode(bytes).map_err(UnknownCommand)?;
        check_version(v).map_err(UnknownCommand)?;
        Ok(command)
    }
}

/// The response to the proposer, which may be on another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandResponse {
    /// The version of the image that reflects the outcome.
    pub(crate) version: MetadataVersion,
    /// The outcome, or the reason for rejection.
    pub(crate) result: Result<Outcome, Refusal>,
}

impl CommandResponse {
    pub(crate) fn encode(&self) -> Bytes {
        encode(&ResponseEnvelope { v: VERSION, version: self.version, result: &self.result })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let ResponseEnvelope { v, version, result } = decode(bytes)?;
        check_version(v)?;
        Ok(Self { version, result })
    }
}

fn encode(envelope: &impl Serialize) -> Bytes {
    Bytes::from(
        serde_json::to_vec(envelope).expect("strings, numbers and lists always serialize to JSON"),
    )
}

fn decode<T: for<'a> Deserialize<'a>>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| error.to_string())
}

fn check_version(version: u32) -> Result<(), String> {
    if version == VERSION {
        return Ok(());
    }
    Err(format!("version {version}, this release reads {VERSION}"))
}

#[cfg(test)]
mod tests;
