//! Queues at run time: what the leader of a partition does around the pure [`delivery`].
//!
//! - Must not know: sockets, protocols, permissions, how shards are opened.
//! - Tasks: one per open shard (`duty`), and one per partition that has queues or markers and that
//!   this node leads. The latter creates and removes queues (`sync`), admits records (`admission`),
//!   counts delays (`census`), watches cursors (`stalls`) and wakes receivers (`wait`). None of
//!   them runs while nothing changes and no record waits for a time or for its admission. Each
//!   load from the archive (`reader`) has a task too.
//! - Architecture invariants: the queues of a partition are chosen from confirmed metadata; no
//!   command relies on the leader's view of the state; a record that is locked but not returned is
//!   deferred, so that the delivery does not count.
//! - Start reading at [`Queues::receive`], then `duty.rs`.

mod admission;
mod cancel;
mod census;
mod describe;
mod duty;
mod error;
mod led;
mod metrics;
mod queues;
mod reader;
mod receive;
mod reset;
mod revise;
mod runner;
mod settle;
mod stalls;
mod sync;
mod wait;

pub use describe::{DescribedPartition, Detail};
pub use error::QueueError;
pub use metrics::describe as describe_metrics;
pub use queues::{QueueRef, Queues};
pub use quipu_delivery as delivery;
pub use receive::{ReceiveCommand, Received};
pub use revise::Revised;
