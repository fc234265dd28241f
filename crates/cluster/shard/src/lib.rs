//! A shard: one Raft group and everything it hosts. It is the unit of replication
//! (docs/adr/2026-11-21-replication-by-shard.md).
//!
//! A shard leader collects the queued commands of all its partitions into one *bundle*, which is
//! one Raft entry. Only a few bundles may be in flight; at that limit, new commands queue for the
//! next bundle. Every replica decodes a committed bundle and applies each command to its partition,
//! so the outcome, including offsets, is the same everywhere.
//!
//! - Must not know: wire protocols, topic names, sockets, openraft.
//! - Tasks: one bundler per shard; one checkpointer per node.
//! - Architecture invariants: the commands for one partition are proposed in the order in which
//!   callers submitted them; the outcome of a command depends only on the command and the Raft log
//!   before it; a dropped partition's directory is removed only after a durable checkpoint records
//!   the drop; a snapshot has no visible effect until it has been received completely.
//! - A partition that is being moved is visible in at most one shard.
//! - If too few replicas are alive, a write is rejected before it is proposed. If a command was
//!   proposed and its outcome is not known, the error has the effect `unknown`, never `none`.
//! - Start reading at [`Shard::append`], then `bundler`, then `state_machine`.

mod append;
pub mod bundle;
mod bundler;
mod checkpointer;
mod control;
mod error;
mod groups;
mod handle;
mod layout;
mod local_replicas;
mod metrics;
mod ownership;
mod queue;
mod replication;
pub mod reply;
mod response;
mod row;
mod shards;
#[cfg(feature = "sim")]
pub mod sim;
mod snapshot;
mod snapshot_progress;
mod state_machine;
mod table;
mod tally;
#[cfg(test)]
mod test_batch;
mod view;

pub use append::{AppendError, AppendFuture, AppendRequest, Appended};
pub use bundle::{Bundle, Command, InvalidBundle, PartitionConfig, PartitionControl};
pub use checkpointer::{CheckpointConfig, spawn_checkpointer};
pub use control::{ControlError, control_at};
pub use groups::GroupTable;
pub use handle::Shard;
pub use handle::open::{OpenError, ShardEnv};
pub use local_replicas::{LocalReplicas, LocalReplicasError, checkpointed_logs};
pub use metrics::{Phase, PhaseMetric, describe as describe_metrics};
pub use ownership::{Ownership, Stage};
pub use queue::Permit;
pub use quipu_partition::archive::ArchiveRefused;
pub use quipu_partition::{Slot, SlotCheck};
pub use reply::{InvalidReply, Outcome};
pub use shards::Shards;
pub use snapshot_progress::SnapshotProgress;
pub use state_machine::ShardStateMachine;
pub use table::HostedPartition;
pub use tally::{Tally, checkpoints};
pub use view::{ShardView, ViewedPartition, ViewedPosition, WriteHold};
