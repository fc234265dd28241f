//! Consumer groups as a pure state machine, modeled on KIP-848.
//!
//! A group has members, a *target* (the member that should read each partition) and *owners* (the
//! member that currently reads it). Each change of members, subscriptions or topics produces a new
//! epoch and a new target. An unowned partition is granted immediately. An owned partition stays
//! with its owner until the owner confirms its release. Two members therefore never own the same
//! partition, and members whose partitions do not move are not interrupted.
//!
//! A member is a Quipu client, or a Kafka client with `group.protocol=consumer`.
//! Kafka's older protocol for groups is in [`classic`]. Transactional ids are stored with the
//! groups, in [`transactions`].
//!
//! - Must not know: time, randomness, tasks, sockets, patterns. The time and the resolved topics
//!   arrive with the command, and the broker manages sessions.
//! - Architecture invariants: the outcome of a command depends only on the commands before it; a
//!   partition has at most one owner; the epochs of a group name never decrease, even if the group
//!   is deleted and re-created.
//! - A partition is reassigned only after its owner has released it, left the group or timed out.
//! - A position changes only when the partition's owner commits, or through a commit or reset while
//!   the group has no members. It is deleted with its group or topic, or on request while no member
//!   subscribes to its topic. As the one exception, a Kafka member may commit *late*, in a partition
//!   that it does not own. That never moves a position back.
//! - A transaction passes the same check when it *stages* a position, and cannot be late. It need
//!   not name a member if the group has Kafka clients. The group keeps a staged position apart until
//!   it receives the result of the transaction.
//! - Start reading at [`Groups::apply`], then [`Group`].

mod assignor;
mod by_topic;
pub mod claim;
pub mod classic;
mod command;
mod group;
mod groups;
mod member;
mod name;
mod position_change;
mod refusal;
mod row;
pub mod transactions;

pub use command::{
    Answer, Assignor, Command, Committer, Confirmation, Join, KafkaSubscription, Leave,
    LeaveReason, NewOffset, Outcome, Subscribed, TopicPartitions, UndecodableCommand,
};
pub use group::{Assignment, CommittedOffset, Group, GroupState, Owner};
pub use groups::Groups;
pub use member::{Member, user_of};
pub use name::{GroupEpoch, GroupName, InvalidGroupName, InvalidMemberId, MemberId};
pub use position_change::{Position, PositionChanges};
pub use refusal::Refusal;
pub use row::{InvalidRow, RowKey};

#[cfg(test)]
mod tests;
