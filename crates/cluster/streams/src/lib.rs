//! Streams at run time: a node's index of its stores, and the leader's decision about a write.
//!
//! - Must not know: sockets, protocols, permissions, the checks of a batch.
//! - Tasks: one per node (`indexer`), which follows every local partition of a store. A call never
//!   waits for it, and indexes the newest records itself.
//! - Architecture invariants: the index is derived from committed records and can be deleted at any
//!   time; a write relies on the index only through its [`SlotCheck`]; a read and a rejection are
//!   returned only after a quorum has confirmed the leader.
//! - Start reading at [`Streams::decide`], then `index.rs`.

mod database;
mod decide;
mod erasure;
mod error;
mod index;
mod indexer;
mod metrics;
mod read;
pub mod row;
mod streams;

pub use decide::Decision;
pub use error::StreamsError;
pub use metrics::describe as describe_metrics;
pub use quipu_kv::IndexLocation;
pub use quipu_partition::SlotCheck;
pub use read::Located;
pub use streams::Streams;
