//! Cluster metadata: nodes, shards, topics and placement, replicated by a dedicated Raft group,
//! shard 0.
//!
//! - What it is: every node holds the [`Image`], an immutable, versioned view that readers access
//!   without locks. Changes are [`Command`]s of the metadata group, and a [`Metadata`] handle
//!   proposes them from any node. The group's leader is the *controller*: it creates shards and
//!   moves leadership back to preferred leaders. The crate also covers the identity of a data
//!   directory ([`Identity`]), which peers are admitted ([`Admission`]), and how fresh nodes form a
//!   cluster ([`bootstrap`]).
//! - Must not know: what a shard does with a partition, or any protocol.
//! - Tasks: one controller task per node, which acts only while its node leads shard 0.
//! - Invariants: [`state_machine`] and [`placement`] are pure; an image is never modified, only
//!   replaced; a data directory belongs permanently to one node of one cluster.
//! - Apply runs no regular expression and no schema library, because another release could come to
//!   a different result. The proposer does that work, and apply checks only that its basis is
//!   unchanged (`names.rs`, `schemas.rs`).
//! - A producer resolves a topic alias before it enqueues a record, and a group's coordinator
//!   resolves it in subscriptions. All other state therefore belongs to real topics.
//! - A replica from before a rebuild of its node is never opened (`rebuild.rs`).
//! - Start reading at [`state_machine`].

mod addresses;
mod admission;
mod announcements;
pub mod approval;
mod archive;
mod audit;
pub mod balance;
pub mod bootstrap;
mod calls;
mod command;
mod controller;
pub mod erasures;
mod error;
mod handle;
pub mod identity;
mod image;
pub mod level;
pub mod lineage;
mod metrics;
pub mod names;
mod pairs;
mod permission;
pub mod placement;
pub mod policy;
pub mod rebuild;
mod recover;
mod refusal;
mod replica;
pub mod restore;
mod restoring;
pub mod scale;
pub mod schemas;
#[cfg(feature = "sim")]
pub mod sim;
mod sorted_map;
pub mod state_machine;
pub mod topic_config;
mod waiting;

pub use addresses::Addresses;
pub use admission::Admission;
pub use announcements::Announcements;
pub use archive::{ArchiveChange, ArchiveRecord};
pub use audit::AuditHeads;
pub use bootstrap::{Bootstrap, BootstrapError};
pub use calls::CONFIRM_INDEXED;
pub use command::{
    Command, NewTopic, NodeRebuild, NodeRegistration, Outcome, parse_keys, parse_settings,
};
pub use error::MetadataError;
pub use handle::{Metadata, PolicyChange};
pub use identity::{Founder, Identity, IdentityError};
pub use image::{
    Image, KafkaAddresses, NodeRecord, NodeState, PartitionMove, PlannedMoves, Rebuilt,
    ReplicaMove, ShardRecord, TopicRecord,
};
pub use metrics::describe as describe_metrics;
pub use policy::{Origin, Policies, Policy, TopicPattern};
pub use recover::Recovery;
pub use refusal::Refusal;
pub use replica::{Images, MetadataStateMachine, ReplicaOpenError};
pub use sorted_map::SortedMap;
pub use topic_config::{ConfigKey, InvalidConfig, Setting, SettingEntry, TopicConfig, Validation};
pub use waiting::{COMMIT_TIMEOUT, NO_MAJORITY_TIMEOUT, wait_while};
