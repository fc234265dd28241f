//! The consumer group coordinator. A group is coordinated by the leader of the shard that stores
//! it.
//!
//! Decisions are replicated ([`quipu_group_state`]), but heartbeat times are not, so a new
//! coordinator grants every member a full session timeout. Each shard has one task that turns
//! changes into commands (`worker`), one that handles timeouts (`keeper`), one that picks up new
//! topics (`refresher`), and one that measures lag (`meter`).
//!
//! Groups that use Kafka's classic protocol are replicated in another way; see [`classic`].
//! Clients of Kafka's newer protocol are native members; see [`heartbeat`].
//! The same leaders coordinate [`transactions`].
//!
//! - Must not know: sockets, protocols, how shards are opened.
//! - Architecture invariant: a heartbeat is acknowledged only while a majority of the shard's
//!   voters is reachable.
//! - A classic member learns of a generation or an assignment only after it is saved. A command
//!   that was checked against the classic members is applied only in the term of that check.
//! - Start reading at [`Coordinator`], then [`Membership`].

mod admin;
pub mod classic;
mod command;
mod coordinator;
mod description;
mod duty;
mod error;
pub mod heartbeat;
mod keeper;
mod lag;
mod live;
mod measured;
mod membership;
mod meter;
mod offsets;
mod patterns;
mod refresher;
mod session;
mod subscription;
pub mod transactions;
mod waiting;
mod worker;

pub use admin::OnMembers;
pub use coordinator::Coordinator;
pub use description::{DescribedGroup, DescribedMember, DescribedPartition, GroupSummary};
pub use error::GroupError;
pub use live::{LiveGroup, LiveGroups};
pub use measured::{MeasuredGroup, MeasuredGroups, MeasuredLag};
pub use membership::{
    Heartbeat, HeartbeatOutcome, Held, JoinCommand, Leaving, Membership, Subscription,
};
pub use meter::describe as describe_metrics;
pub use offsets::{BeyondEnd, CommitCommand, CommitPosition, Committed, Positions, StoredOffset};
pub use quipu_group_state::{
    Assignment, Assignor, GroupState, Position, PositionChanges, Refusal, claim,
};
pub use subscription::TopicSelection;
