//! Streams at run time: the leader's reads and lists, and its decision about a write.
//!
//! - Must not know: sockets, protocols, permissions, the checks of a batch.
//! - Tasks: one per node (`stream-census`). `quipu-indexes` keeps the index of streams.
//! - Architecture invariants: a write relies on the index only through its [`SlotCheck`]; a read and
//!   a rejection are returned only after a quorum has confirmed the leader; every trim of a
//!   store first asks [`Streams::floor`].
//! - Start reading at [`Streams::decide`].

mod census;
mod cold;
mod decide;
mod error;
mod floor;
mod list;
mod metrics;
mod read;
mod requests;
mod streams;

pub use decide::Decision;
pub use error::StreamsError;
pub use list::Matches;
pub use metrics::describe as describe_metrics;
pub use quipu_partition::SlotCheck;
pub use read::Located;
pub use requests::Status;
pub use streams::Streams;
