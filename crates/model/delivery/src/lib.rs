//! The queues of one partition as a pure state machine.
//!
//! Each queue has a *cursor* and *entries*. A record below the cursor is settled unless it has an
//! entry, and each entry has a time before which it is not delivered. Locks, retry pauses and
//! delays all set that time, so none of them needs a command to end.
//!
//! - Must not know: clocks, randomness, tasks, the log. Times and records are parameters.
//! - Invariants: apply checks every precondition, so a command may be stale, repeated or
//!   reordered; a record has at most one valid lock; a settled record never returns; the encoded
//!   state is at most [`STATE_BYTES_MAX`].
//! - `admission.rs` decides which records a queue delivers. It runs before a command is proposed,
//!   on the partition's leader and in `quipu-test-broker`.
//! - Start reading at [`Queues::apply`], then `queue.rs` and `entry.rs`.

mod admission;
mod command;
mod entries;
mod entry;
mod queue;
mod queues;
#[cfg(test)]
mod tests;
mod view;

pub use admission::{Admission, delivers, due, size};
pub use command::{Admitted, Command, Delivery, Reply, Rules, Settlement, Undecodable};
pub use queue::Queue;
pub use queues::{Queues, STATE_BYTES_MAX};
pub use quipu_types::queue::EntryState;
pub use view::{EntryView, Summary};
