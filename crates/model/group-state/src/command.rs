//! The commands on consumer groups, and their replicated encoding.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use bytes::Bytes;
use quipu_types::transaction::{ParticipantCommand, TransactionKey};
use quipu_types::{
    LeaderEpoch, MetadataVersion, Offset, PartitionId, ProducerEpoch, Term, TopicId, TopicName,
};
use serde::{Deserialize, Serialize};

use crate::classic::SavedGroup;
use crate::position_change::PositionChanges;
use crate::refusal::Refusal;
use crate::transactions::{Producer, TransactionCommand};
use crate::{GroupEpoch, GroupName, MemberId, by_topic};

/// The format version, the only one so far. It is stored in Raft entries, so never reuse a number.
const VERSION: u32 = 1;

/// A change to the consumer groups of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Members join, leave or change their subscriptions. All these changes share one new epoch.
    Update {
        /// The group. It is created if it does not exist and a member joins.
        group: GroupName,
        /// The members that join.
        joins: Vec<Join>,
        /// The members that leave.
        leaves: Vec<Leave>,
        /// The changed subscriptions.
        subscriptions: Vec<Subscribed>,
        /// Every topic that has a subscriber once this command is applied, as far as the sender
        /// knows.
        topics: Vec<TopicPartitions>,
        /// The metadata version in which the topics were resolved, including the topics in `joins`
        /// and `subscriptions`. If it is older than the newest version that the group has seen, the
        /// update removes no topic from any member.
        image: MetadataVersion,
    },
    /// Members confirm that they have released partitions. The epoch does not change.
    Confirm {
        /// The group.
        group: GroupName,
        /// The partitions that each member still owns.
        confirmations: Vec<Confirmation>,
    },
    /// Commits positions.
    Commit {
        /// The group. It is created if it does not exist and the commit is not from a member.
        group: GroupName,
        /// The committing member, or `None` for a commit from outside the group.
        member: Option<Committer>,
        /// The positions to store.
        #[serde(with = "by_topic::rows")]
        offsets: Vec<(PartitionId, NewOffset)>,
    },
    /// A commit from outside the group that never moves a position back.
    Advance {
        /// The group. It is created if it does not exist.
        group: GroupName,
        /// The positions to store.
        #[serde(with = "by_topic::rows")]
        offsets: Vec<(PartitionId, NewOffset)>,
    },
    /// Sets positions manually.
    Reset {
        /// The group.
        group: GroupName,
        /// The positions to store.
        #[serde(with = "by_topic::rows")]
        offsets: Vec<(PartitionId, NewOffset)>,
        /// Whether to remove all members first. If false, the group must be empty.
        fence: bool,
    },
    /// Deletes positions in topics that no member subscribes to.
    DeleteOffsets {
        /// The group.
        group: GroupName,
        /// The indexes of the partitions, by topic.
        partitions: BTreeMap<TopicId, BTreeSet<u32>>,
    },
    /// Deletes a group and its positions.
    Delete {
        /// The group.
        group: GroupName,
    },
    /// Deletes the groups that have been empty for too long, and the positions in deleted topics.
    Sweep {
        /// How long an empty group keeps its positions. Unit: milliseconds.
        retention_ms: u64,
        /// Topics that were deleted.
        gone: Vec<TopicId>,
    },
    /// Stores the members of a classic group for its next coordinator.
    SaveClassic {
        /// The group.
        group: GroupName,
        /// Its state, or `None` if it has become empty.
        saved: Option<SavedGroup>,
    },
    /// A command that relies on the leader's memory, and so is valid only in the leader's term.
    InTerm {
        /// The term in which the leader checked the command.
        term: Term,
        /// The command.
        command: Box<Command>,
    },
    /// Changes a transactional id.
    Transaction {
        /// The id, which follows the rules for the name of a group.
        id: GroupName,
        /// The change.
        command: TransactionCommand,
    },
    /// Begins or ends a transaction in a group.
    Participate {
        /// The group. It is created if a transaction begins.
        group: GroupName,
        /// The command of the transaction's coordinator.
        command: ParticipantCommand,
    },
    /// Stages positions, which are stored if their transaction commits.
    Stage {
        /// The group.
        group: GroupName,
        /// The transaction.
        key: TransactionKey,
        /// The epoch of its producer.
        epoch: ProducerEpoch,
        /// The member that has read the records, unless it uses Kafka's classic protocol.
        member: Option<Committer>,
        /// The positions.
        #[serde(with = "by_topic::rows")]
        offsets: Vec<(PartitionId, NewOffset)>,
    },
}

/// A member that joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Join {
    /// The member's id. If a member with this id exists, it has released all its partitions and
    /// starts over.
    pub member: MemberId,
    /// The member's instance id, which persists across restarts.
    pub instance: Option<String>,
    /// The previous holder of that instance id, if the coordinator found it dead.
    pub replaces: Option<MemberId>,
    /// Name of the service.
    pub client: String,
    /// The host that the member runs on.
    pub host: String,
    /// The topics that the member subscribed to by name.
    pub topics: Vec<TopicName>,
    /// The patterns that the member subscribed to.
    pub patterns: Vec<String>,
    /// The topics that the names and patterns currently resolve to.
    pub resolved: Vec<TopicId>,
    /// The member's preferred assignment strategy.
    pub assignor: Assignor,
    /// How long the member may go without a heartbeat. Unit: milliseconds.
    pub session_timeout_ms: u32,
    /// How long the member's handler may take. Unit: milliseconds.
    pub processing_timeout_ms: u32,
    /// Set if the member is a Kafka client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<KafkaSubscription>,
}

/// A subscription as a Kafka client sent it, before it was limited to the topics that the client may
/// read. It is stored because the client does not repeat it to a new coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KafkaSubscription {
    /// The topics that the client named.
    pub topics: Vec<TopicName>,
    /// Its regular expression, or empty if it has none.
    pub regex: String,
}

/// A member that leaves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Leave {
    /// The member.
    pub member: MemberId,
    /// The reason for leaving.
    pub reason: LeaveReason,
    /// Whether this is a static member that will return, so that its partitions are kept for it.
    pub temporary: bool,
    /// The epoch at which the member joined, as the sender saw it. If the member has rejoined since
    /// then, the leave is rejected. With `None`, the leave applies to the current member with this
    /// id, regardless of when it joined.
    pub joined: Option<GroupEpoch>,
}

/// Why a member leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaveReason {
    /// The member requested to leave.
    Asked,
    /// The member's session timed out.
    SessionExpired,
    /// The member's handler took too long.
    ProcessingTimeout,
}

/// A member's changed subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Subscribed {
    /// The member.
    pub member: MemberId,
    /// The topics that the member subscribed to by name.
    pub topics: Vec<TopicName>,
    /// The patterns that the member subscribed to.
    pub patterns: Vec<String>,
    /// The topics that the names and patterns currently resolve to.
    pub resolved: Vec<TopicId>,
    /// What a Kafka client has sent. `None` keeps the stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<KafkaSubscription>,
}

/// A topic according to the coordinator's metadata. Partitions are only ever added, so a count that
/// is lower than an earlier one is stale and is ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicPartitions {
    /// The topic.
    pub topic: TopicId,
    /// Its name.
    pub name: TopicName,
    /// How many partitions it has.
    pub partitions: u32,
}

/// The partitions that a member still owns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Confirmation {
    /// The member.
    pub member: MemberId,
    /// The last epoch that the member received.
    pub epoch: GroupEpoch,
    /// All partitions that the member owns. Revoked partitions that are not listed here are
    /// reassigned.
    pub owned: BTreeMap<TopicId, Vec<u32>>,
}

/// The member that commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Committer {
    /// The member.
    pub member: MemberId,
    /// The last epoch that the member received.
    pub epoch: GroupEpoch,
    /// The number of this attempt among the member's commits. Without one, the order of its commits
    /// is not checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<NonZeroU64>,
}

/// A position to store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewOffset {
    /// The next record to read.
    pub offset: Offset,
    /// Leader epoch of the last record that was read, or −1 if unknown.
    pub leader_epoch: LeaderEpoch,
    /// Free-form text from the committer. Callers check its length.
    pub metadata: String,
}

/// A partition assignment strategy.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Assignor {
    /// Balances across all topics and moves as few partitions as possible.
    #[default]
    Uniform,
    /// Contiguous blocks of each topic.
    Range,
}

impl Assignor {
    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }
}

/// The result of a command, which is the same on every replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer(pub Result<Outcome, Refusal>);

/// The outcome of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The group has this epoch now.
    Updated {
        /// The epoch.
        epoch: GroupEpoch,
    },
    /// The released partitions were reassigned.
    Confirmed,
    /// The positions were stored, except the rejected ones.
    Committed {
        /// The rejected partitions, with the reason for each.
        #[serde(with = "by_topic::map")]
        refused: BTreeMap<PartitionId, Refusal>,
        /// The positions that a commit without a member has changed. Such commits can race, so
        /// only the state machine knows what each one has replaced.
        #[serde(default, with = "by_topic::map", skip_serializing_if = "BTreeMap::is_empty")]
        changed: PositionChanges,
    },
    /// Positions were set.
    Reset,
    /// The group or the positions were deleted.
    Deleted,
    /// The classic group was saved.
    Saved,
    /// The transactional id has this producer now.
    Producer(Producer),
    /// The command was applied to this transaction.
    Transaction(TransactionKey),
    /// The numbers of groups and positions that were deleted.
    Swept {
        /// Groups.
        groups: u64,
        /// Positions.
        offsets: u64,
    },
}

/// Bytes that this release cannot decode as a command or a response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a consumer group command known to this release: {0}")]
pub struct UndecodableCommand(String);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<T> {
    v: u32,
    command: T,
}

impl Command {
    /// The group whose assignment may change when this is applied. Commits change no assignment,
    /// and sweeps affect only groups without members.
    #[must_use]
    pub fn reassigns(&self) -> Option<&GroupName> {
        match self {
            Self::Update { group, .. }
            | Self::Confirm { group, .. }
            | Self::Reset { group, .. }
            | Self::Delete { group } => Some(group),
            Self::InTerm { command, .. } => command.reassigns(),
            Self::Commit { .. }
            | Self::Advance { .. }
            | Self::DeleteOffsets { .. }
            | Self::Sweep { .. }
            | Self::SaveClassic { .. }
            | Self::Transaction { .. }
            | Self::Participate { .. }
            | Self::Stage { .. } => None,
        }
    }

    /// Encodes the command for replication.
    ///
    /// # Panics
    /// Never: every command has a JSON form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let envelope = Envelope { v: VERSION, command: self };
        serde_json::to_vec(&envelope).expect("every command has a JSON form").into()
    }

    /// Decodes a replicated command.
    ///
    /// # Errors
    /// If the bytes are not in a format that this release writes.
    pub fn decode(bytes: &[u8]) -> Result<Self, UndecodableCommand> {
        let undecodable = |error: serde_json::Error| UndecodableCommand(error.to_string());
        let envelope: Envelope<serde::de::IgnoredAny> =
            serde_json::from_slice(bytes).map_err(undecodable)?;
        if envelope.v != VERSION {
            let message = format!("version {}, this release knows {VERSION}", envelope.v);
            return Err(UndecodableCommand(message));
        }
        let envelope: Envelope<Self> = serde_json::from_slice(bytes).map_err(undecodable)?;
        Ok(envelope.command)
    }
}

impl Answer {
    /// Encodes the response for transmission between nodes.
    ///
    /// # Panics
    /// Never: every response has a JSON form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("every response has a JSON form").into()
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// If the bytes are not in a format that this release writes.
    pub fn decode(bytes: &[u8]) -> Result<Self, UndecodableCommand> {
        serde_json::from_slice(bytes).map_err(|error| UndecodableCommand(error.to_string()))
    }
}
