//! Kafka's classic group protocol as a pure state machine.
//!
//! In a classic group the members compute the assignment, and the coordinator only synchronizes
//! them. A rebalance has two steps. First every member sends a join request, and the coordinator
//! responds to all of them with a new generation. Then every member sends a sync request: the
//! leader's request contains the assignments, and each member receives its own.
//!
//! | Phase | Join | Sync | Heartbeat | Leave, expiry |
//! |---|---|---|---|---|
//! | Empty | starts a rebalance | unknown member | unknown member | unknown member |
//! | Preparing | waits for the other members | rebalance in progress | rebalance in progress | one member fewer to wait for |
//! | Completing | the same generation; a new or changed member starts a rebalance | waits for the leader | accepted | starts a rebalance |
//! | Stable | the same generation; the leader, or a new or changed member, starts a rebalance | the assignment | accepted | starts a rebalance |
//!
//! A *static* member has an instance id. When its process restarts, it joins without a member id
//! and replaces the member that holds that instance id, whose requests are then rejected as fenced.
//! In a stable group, it receives the same assignment without a rebalance. A static member that
//! does not rejoin within the rebalance timeout stays in the group until its session expires.
//!
//! Only the coordinating node runs this state machine. It replicates a [`SavedGroup`], from which
//! the next coordinator continues.
//!
//! - Must not know: clocks, randomness, tasks. Times and new member ids are parameters.
//! - Invariants: a generation has at most one assignment; every accepted join or sync request gets
//!   exactly one response, at the latest when the rebalance timeout has passed.
//! - Start reading at [`Group`].
//!
//! Source: KIP-62 for the rebalance timeout, KIP-134 for the initial delay, KIP-394 for member ids,
//! KIP-345 and KIP-814 for static members.

pub mod consumer;
mod description;
mod group;
mod member;
mod rejection;
mod request;
mod saved;

pub use description::{Description, MemberDescription, Phase};
pub use group::Group;
pub use rejection::Rejection;
pub use request::{
    Generation, Identity, Join, Joined, JoinedMember, Output, Protocol, Removal, RequestId,
    SyncRequest, Synced,
};
pub use saved::SavedGroup;
pub(crate) use saved::SavedGroups;

#[cfg(test)]
mod tests;
