//! The steps that put a backup into the cluster. A client reads the backup and requests each step.
//!
//! A partition arrives as in a move, with the client in the place of the source shard.
//!
//! - Must not know: sockets, protocols, permissions, where a backup is stored.
//! - Tasks: none.
//! - Architecture invariants: every step may be repeated; the node keeps no state between steps, so a
//!   step may continue at another leader; records and positions enter only a topic that is being
//!   restored from the same backup; a topic is served only when all its partitions are complete.
//! - Start reading at [`Restorer::restore_topic`], then [`Restorer::restore_partition`].

mod queued;
mod restorer;

pub use quipu_metadata::restore::{RestoreId, Restoring};
pub use restorer::{
    RestoreError, RestorePartition, RestoreTopic, Restored, Restorer, RestoringTopic,
};
