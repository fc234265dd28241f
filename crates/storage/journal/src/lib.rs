//! The write-ahead log of a node, shared by all its Raft groups. All queued operations share one
//! write and one flush.
//!
//! - Knows Raft groups and opaque entries. Must not know: partitions, Raft's rules, sockets, tasks.
//! - Threads: `journal-writer` gathers operations, writes, flushes and invokes the callbacks in
//!   order. `journal-files` prepares the next file. Handles never wait for either thread, and block
//!   only to read from disk.
//! - Byte layout: `docs/formats/journal.md`.
//!
//! Invariants:
//! 1. Under [`FlushPolicy::Always`], an operation whose callback reported `Ok` survives any crash,
//!    and nothing that was never appended is recovered. The recovered frames are a prefix of the
//!    frames in enqueue order.
//! 2. After the first failed write or flush, nothing is written and no callback reports `Ok`. The
//!    operation is never retried, and the node must stop.
//! 3. Damage to durable data results in an error that names its position, never in a shorter log.
//! 4. A file is recycled only after the records that emptied it are durable. It gets a new number,
//!    which its frames carry.
//!
//! Start reading at [`RaftGroupJournal`], then `writer.rs`, then `recovery.rs`.

mod config;
mod dump;
mod encoder;
mod error;
mod frame;
mod group;
mod handle;
mod index;
mod journal;
mod ledger;
mod limits;
mod metrics;
mod payload;
mod position;
mod prepare;
mod queue;
mod recovery;
mod report;
mod shared;
mod width;
mod witness;
mod writer;

pub use config::{Config, FlushPolicy};
pub use dump::{DumpFrame, DumpLine, dump};
pub use error::{Damage, FlushFailed, OpenError, ReadError};
pub use handle::{FlushCallback, JournalEntry, RaftGroupJournal, RaftGroupState};
pub use journal::{Journal, OnFatal};
pub use metrics::describe as describe_metrics;
pub use payload::Payload;
pub use position::{JournalFileId, JournalPosition};
pub use recovery::{LostEntries, SalvagedJournal, inspect};
pub use report::{Ambiguity, Ambiguous, JournalStats, RecoveryReport};
