//! The tables of a node. This is the only crate that uses RocksDB.
//!
//! This crate stores the state that has the form of a table and not of a log: checkpoints of shards
//! and partitions, and metadata. RocksDB's own write-ahead log is disabled, because the tables can
//! be recovered by replaying the journal from the last checkpoint. A write is therefore durable
//! only after [`Store::flush`], and the journal is not purged before that flush.
//!
//! - Must not know: the meaning of the values. It does know the keys: [`Key`] lists everything that
//!   is ever stored in a [`Store`], with its lifetime. Derived rows are in an [`IndexTable`].
//! - Invariants: a [`WriteBatch`] becomes durable atomically, and batches become durable in the
//!   order in which they were written. An unreadable row is an error and is never reported as
//!   absent.
//! - Tasks: none, apart from RocksDB's background threads. All calls block.
//! - Start reading at [`Key`].

mod engine;
mod error;
mod index;
mod key;
#[cfg(feature = "sim")]
mod sim;
mod store;
mod write_batch;

pub use error::{KvError, Operation};
pub use index::{IndexLocation, IndexTable};
pub use key::{InvalidKey, Key, KeyPrefix};
#[cfg(feature = "sim")]
pub use sim::{FaultHook, SimTables};
pub use store::Store;
pub use write_batch::{Change, WriteBatch};
