//! The reasons for which the group state machine rejects a command.

use std::time::Duration;

use quipu_types::transaction::TransactionResult;
use quipu_types::{OperationError, PartitionId};
use serde::{Deserialize, Serialize};

use crate::{GroupEpoch, GroupName, MemberId};

/// Delay before a retry, which can succeed once the member has received the assignment that is in
/// flight.
const RETRY_SOON: Duration = Duration::from_millis(100);

/// Why a command was rejected. A rejected command changes nothing, and the error message describes
/// what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, OperationError)]
#[serde(rename_all = "snake_case")]
#[op(no_effect)]
pub enum Refusal {
    /// No group with this name exists.
    #[error("there is no consumer group {:?}", group.as_str())]
    #[op(UnknownGroup)]
    UnknownGroup {
        /// The name.
        group: GroupName,
    },
    /// The operation needs a group without members.
    #[error(
        "consumer group {:?} has {members} member(s), so nothing was changed: stop them first",
        group.as_str()
    )]
    #[op(GroupNotEmpty)]
    GroupNotEmpty {
        /// The group.
        group: GroupName,
        /// The number of members.
        members: usize,
    },
    /// The group does not know the member.
    #[error(
        "group {:?} does not know member {member}: it expired, or was fenced or replaced. It must \
         release all partitions and join again with epoch 0",
        group.as_str()
    )]
    #[op(UnknownMember)]
    UnknownMember {
        /// The group.
        group: GroupName,
        /// The member.
        member: String,
    },
    /// The member claims an epoch that the group has not reached.
    #[error("member {member} sent epoch {given}, but the group is at epoch {current}")]
    #[op(StaleMemberEpoch, retry = RETRY_SOON)]
    FutureEpoch {
        /// The member.
        member: MemberId,
        /// The epoch that the member sent.
        given: GroupEpoch,
        /// The group's epoch.
        current: GroupEpoch,
    },
    /// The member may not commit the partition.
    #[error(
        "partition {partition} is not owned by member {member} in epoch {epoch}: another member \
         may have continued from the last position"
    )]
    #[op(StaleMemberEpoch, retry = RETRY_SOON)]
    NotOwner {
        /// The partition.
        partition: PartitionId,
        /// The committing member.
        member: MemberId,
        /// The last epoch that the member received.
        epoch: GroupEpoch,
    },
    /// A commit arrived after a later commit of the same member.
    #[error(
        "commit {sequence} of member {member} in epoch {epoch} is not newer than its last accepted \
         commit: send the current positions with a higher sequence number"
    )]
    #[op(StaleCommit, member)]
    StaleCommit {
        /// The member.
        member: String,
        /// The member epoch of the rejected commit.
        epoch: GroupEpoch,
        /// Its sequence number.
        sequence: u64,
    },
    /// The leave refers to an earlier membership, and the member has rejoined since.
    #[error(
        "member {member} joined again with epoch {current}: the membership to be ended, which \
         began in epoch {given}, is already over"
    )]
    #[op(StaleMemberEpoch)]
    StaleLeave {
        /// The member.
        member: MemberId,
        /// The join epoch of the membership that should end.
        given: GroupEpoch,
        /// The epoch of its latest join.
        current: GroupEpoch,
    },
    /// Another live member holds the instance id.
    #[error(
        "instance {instance:?} is held by member {holder}, which is alive: give each running \
         instance its own id"
    )]
    #[op(InstanceInUse)]
    InstanceInUse {
        /// The instance id.
        instance: String,
        /// The member that holds it.
        holder: MemberId,
    },
    /// The group has too many members.
    #[error("consumer group {:?} has {limit} members, the most a group may have", group.as_str())]
    #[op(GroupFull)]
    GroupFull {
        /// The group.
        group: GroupName,
        /// The maximum number of members per group.
        limit: usize,
    },
    /// The members of the group would need too much memory.
    #[error("the group's members would exceed {limit} bytes: use fewer members or topic names")]
    #[op(GroupFull)]
    GroupTooLarge {
        /// The maximum size of a group's members.
        limit: usize,
    },
    /// The members of the shard's groups would need too much memory.
    #[error("the members of the shard's groups would exceed {limit} bytes: stop unused consumers")]
    #[op(GroupFull)]
    ShardTooLarge {
        /// The maximum size of a shard's members.
        limit: usize,
    },
    /// One user's members in the shard's groups would need too much memory.
    #[error("this user's members on the shard would exceed {limit} bytes: stop unused consumers")]
    #[op(GroupFull)]
    UserTooLarge {
        /// The maximum size of a user's members on a shard.
        limit: usize,
    },
    /// The shard has too many groups.
    #[error("the shard has reached its limit of {limit} consumer groups: delete unused groups")]
    #[op(GroupFull)]
    TooManyGroups {
        /// The maximum number of groups per shard.
        limit: usize,
    },
    /// The command was proposed in another term than the one that it names.
    #[error("the group's coordinator has changed, so nothing was changed: retry")]
    #[op(LeaderUnknown, retry = RETRY_SOON)]
    OtherTerm,
    /// The transactional id does not exist, or has another producer id.
    #[error(
        "transactional id {:?} is unknown, or has another producer id: initialise it again",
        id.as_str()
    )]
    #[op(UnknownProducer)]
    UnknownProducer {
        /// The transactional id.
        id: GroupName,
    },
    /// The transactional id has another epoch.
    #[error(
        "this producer of transactional id {:?} is fenced: another one has started with the same \
         id, or its transaction has timed out or was aborted by an operator",
        id.as_str()
    )]
    #[op(ProducerFenced)]
    Fenced {
        /// The transactional id.
        id: GroupName,
    },
    /// The epoch was raised, but no other producer has taken over, so this one may continue.
    #[error(
        "the last transaction of {:?} has timed out or was aborted by an operator: request the \
         next producer epoch",
        id.as_str()
    )]
    #[op(ProducerFenced)]
    EpochExpired {
        /// The transactional id.
        id: GroupName,
    },
    /// There is no transaction to end.
    #[error("transactional id {:?} has no open transaction", id.as_str())]
    #[op(WrongTransactionState)]
    NoTransaction {
        /// The transactional id.
        id: GroupName,
    },
    /// The transaction has the opposite result.
    #[error("the transaction of {:?} already has the result {}", id.as_str(), stored.name())]
    #[op(WrongTransactionState)]
    OtherResult {
        /// The transactional id.
        id: GroupName,
        /// The final result.
        stored: TransactionResult,
    },
    /// The previous transaction has not reached all its participants.
    #[error(
        "the previous transaction of {:?} is still ending, because a partition or group of it has \
         no reachable leader: retry",
        id.as_str()
    )]
    #[op(TransactionBusy, retry = RETRY_SOON)]
    TransactionEnding {
        /// The transactional id.
        id: GroupName,
    },
    /// The transaction would have too many partitions and groups.
    #[error(
        "a transaction of {:?} may have at most {limit} partitions and groups: commit earlier",
        id.as_str()
    )]
    #[op(InvalidTransaction, limit)]
    TooManyParticipants {
        /// The transactional id.
        id: GroupName,
        /// The maximum.
        limit: usize,
    },
    /// The shard has too many transactional ids, and none may be evicted.
    #[error(
        "the shard has {limit} transactional ids that were used in the last hour: reuse ids, or \
         retry later"
    )]
    #[op(TransactionBusy, retry = Duration::from_secs(1), limit)]
    TooManyTransactionalIds {
        /// The maximum number of ids per shard.
        limit: usize,
    },
    /// The transaction is not open in the group.
    #[error(
        "group {:?} is not part of an open transaction of this producer and epoch: the transaction \
         has timed out or was aborted, or the group was not added to it",
        group.as_str()
    )]
    #[op(NotInTransaction)]
    NotInTransaction {
        /// The group.
        group: GroupName,
    },
    /// The operation needs a group that is in no transaction.
    #[error(
        "consumer group {:?} is part of an open transaction, so nothing was changed: see `quipu \
         transaction list`",
        group.as_str()
    )]
    #[op(GroupNotEmpty)]
    InTransaction {
        /// The group.
        group: GroupName,
    },
}
