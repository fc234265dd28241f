//! One topic partition: dense offsets, idempotent producers, transactions, queues, log start and
//! high watermark.
//!
//! [`Partition`] is the state machine, owned by its shard. Readers hold a [`PartitionHandle`].
//! Offsets are assigned here, when a committed batch is applied, so Raft's internal entries never
//! leave gaps (docs/adr/2026-11-21-offsets-at-apply.md).
//!
//! - Must not know: protocols, Raft, or which replica leads. It deals only in batches.
//! - Invariants: the results of [`Partition::apply_append`] and [`Partition::apply_trim`] depend
//!   only on what was applied before: no clock, no randomness, no hash order. Readers never wait
//!   for apply, and never see offsets at or above the published high watermark.
//! - A transactional batch is stored only while its transaction is enlisted. Every reader except
//!   Kafka's `read_uncommitted` uses `reader/committed.rs`, which hides open and aborted
//!   transactions.
//! - Order of durability: [`Partition::checkpoint`] → the owner stores it durably →
//!   [`Partition::checkpoint_is_durable`] deletes the trimmed and the released segments.
//! - Every retained offset is in a segment or, below the replica's local start, in the [`archive`].
//! - Start reading at [`Partition`], then `producers.rs`.

mod aborted;
pub mod archive;
mod checkpoint;
mod error;
mod floor;
mod metrics;
mod partition;
mod producers;
mod reader;
pub mod retention;
mod slots;
mod transactions;

pub use aborted::{AbortedBatches, InvalidPage};
pub use checkpoint::{InvalidCheckpoint, PartitionCheckpoint};
pub use error::{AppendRefused, ArchiveError, ReadError, StorageError};
pub use floor::{Floor, Held, HeldByStream, Wait};
pub use metrics::describe;
pub use partition::{Appended, Partition, PartitionEnv};
pub use quipu_segment::{
    CompactionReport, CompactionRule, Config as SegmentConfig, Extent, Flush, HandoverError, Hold,
    OpenError, Prefix, PrefixCopy, Repair, RepairError,
};
pub use reader::PartitionHandle;
pub use slots::{Slot, SlotCheck};
pub use transactions::{OpenTransaction, Transactions};

#[cfg(test)]
mod test_batch;
