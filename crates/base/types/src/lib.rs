//! Types shared by all crates: ids, offsets, the record batch, limits, and the effect and retry
//! classification of errors.
//!
//! - Must not depend on files, sockets, tasks or clocks. Nothing here blocks, and only parsing can
//!   fail.
//! - Invariants: a [`record::ValidatedBatch`] exists only after all checks of the batch layout have
//!   passed; a [`TopicName`] always satisfies the naming rules; ranges of [`Offset`] exclude their
//!   end.
//! - Each variant of an error that reaches a client states its code, its *effect* (whether the
//!   operation may have taken place) and its *retry* advice in an `#[op(…)]` attribute. See
//!   `operation_error.rs`, and `error_code.rs` for the table of codes.
//! - Start reading at [`record`].

// The code that `#[derive(OperationError)]` generates names this crate.
extern crate self as quipu_types;

pub mod announcement;
pub mod dead_letters;
mod duration;
pub mod effect;
pub mod erasure;
pub mod error_code;
pub mod glob;
pub mod health;
mod ids;
mod level;
pub mod limits;
mod name;
mod offset;
mod offset_gaps;
mod operation_error;
mod partitioner;
pub mod queue;
mod raft;
pub mod record;
pub mod schema;
mod security;
pub mod slices;
mod start_history;
pub mod stream;
mod text;
pub mod topic_settings;
pub mod transaction;
mod units;

pub use duration::{parse_duration, parse_duration_ms, print_duration};
pub use effect::{Effect, Retry};
pub use error_code::ErrorCode;
pub use ids::{
    ArchiveId, ClusterId, DirectoryId, Incarnation, MetadataVersion, MoveId, NodeId, PartitionId,
    PartitionIndex, ProducerEpoch, ProducerId, QueueId, ReplicaId, Sequence, ShardId, StartId,
    TopicId,
};
pub use level::{FormatLevel, LEVEL, LevelRange, MIN_LEVEL};
pub use name::{InvalidTopicName, TopicName};
pub use offset::{Acks, LeaderEpoch, Offset, Progress};
pub use offset_gaps::OffsetGaps;
pub use operation_error::{OperationError, comma_separated};
pub use partitioner::{key_hash, partition_for_key};
pub use quipu_derive::OperationError;
pub use raft::{EntryId, LogIndex, Term};
pub use security::{Enforcement, Secret};
pub use start_history::StartHistory;
pub use text::{abridged, hex, named};
pub use units::{ByteCount, InvalidByteCount, TimestampMs};
