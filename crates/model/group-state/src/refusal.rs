//! The reasons for which the group state machine rejects a command.

use std::time::Duration;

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
}
