//! The background work of a node for its shards.
//!
//! This crate opens the shards that the metadata image assigns to this node, reconciles their
//! partitions and Raft membership with the image, receives partitions that move, applies retention
//! and compaction, and repairs damaged segments from other replicas. It also takes and serves
//! [`backup`] points, and tracks which followers may serve readers ([`FollowerReads`]).
//!
//! - Must not know: client operations, consumer groups, the journal and the tables ([`OpenShard`]).
//! - Tasks: `host` (opens and closes shards), `repair`, `scrub`, `release` (archived segments),
//!   `clocks`, `catching-up` and `follower-reads`; per open shard `compaction` and `trimmed`, and
//!   while this node leads it `reconcile` (its partitions), `replicas` (its members), `retention`
//!   (old records) and `arrivals` (partitions that move to it).
//! - Other crates run their tasks for each open shard as a `ShardDuty`. `quipu-server` passes in
//!   those of `groups` and `queues`, so this crate depends on neither.
//! - Architecture invariant: a partition is closed only after the metadata group itself confirmed
//!   that its topic is deleted.
//! - Start reading at [`Hosting`], then `host.rs`.

mod arrivals;
pub mod backup;
mod catching_up;
mod compaction;
mod damage;
mod erasure;
mod follower_reads;
mod host;
mod hosting;
mod metrics;
mod oldest;
mod opening;
mod reconcile;
mod release;
mod replicas;
mod retention;
mod trimmed;

pub use compaction::KEYS_MAX;
pub use erasure::{Erasing, Searched};
pub use follower_reads::{FollowerReads, Tier};
pub use host::OpenShard;
pub use hosting::{Hosting, HostingEnv};
pub use metrics::describe as describe_metrics;
pub use reconcile::config as partition_config;
