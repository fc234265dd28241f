//! Errors of a shard's state machine.

use quipu_consensus::StateMachineError;
use quipu_kv::KvError;
use quipu_types::PartitionId;

use crate::row::InvalidRow;

/// Why a shard's state cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum StateMachineOpenError {
    /// The tables cannot be read.
    #[error("read checkpoint: {0}")]
    Kv(#[from] KvError),
    /// A row is damaged.
    #[error("read checkpoint: {0}")]
    Row(#[from] InvalidRow),
    /// A consumer group's row is damaged.
    #[error("read consumer groups: {0}")]
    Groups(#[from] quipu_group_state::InvalidRow),
    /// A partition cannot be opened.
    #[error("open partition {partition}: {reason}")]
    Partition {
        /// The partition.
        partition: PartitionId,
        /// What failed.
        reason: String,
    },
    /// The snapshot directory cannot be cleared.
    #[error("clear staged snapshots: {0}")]
    Stage(#[from] std::io::Error),
}

/// Builds a fatal error from the operation, its object and the cause.
pub(crate) fn failed(
    what: &str,
    object: impl std::fmt::Display,
    why: impl std::fmt::Display,
) -> StateMachineError {
    StateMachineError::new(format!("{what} {object}: {why}"))
}
