//! A node's indexes: rows on disk that are derived from the logs of its partitions. Each [`Kind`] of
//! rows has its own coverage in each partition.
//!
//! - Must not know: sockets, protocols, permissions, what a leader decides from the rows.
//! - Tasks: one per node (`indexer`), which follows every local partition that needs an index. A
//!   call never waits for it, and indexes the newest records itself. A step that needs the archive
//!   has a task of its own (`cold`). One more task (`handover`) moves a leadership away while an
//!   index is built from the archive.
//! - Architecture invariants: the rows are derived from committed records and can be deleted at any
//!   time; rows and their coverage change together; a reader has the lock of its index from the
//!   check of the coverage to its last lookup.
//! - Start reading at `kind.rs`, then `index.rs`.

mod cold;
mod database;
mod delays;
mod erasure;
mod error;
mod handover;
mod index;
mod indexer;
mod indexes;
mod kind;
mod lookups;
mod metrics;
mod pacer;
mod row;
mod streams;
#[cfg(test)]
mod tests;

pub use delays::DelayRows;
pub use error::IndexError;
pub use indexes::Indexes;
pub use kind::Kind;
pub use metrics::describe as describe_metrics;
pub use quipu_kv::IndexLocation;
pub use row::{Coverage, Row};
pub use streams::StreamRows;
pub use streams::rows::{EventRow, read_batches, read_event};
pub use streams::scan::Scanned;
