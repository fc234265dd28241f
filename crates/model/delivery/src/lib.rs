//! The queues of one partition as a pure state machine.
//!
//! A record gets an *entry* only when it can soon be delivered. Each entry has a time before which
//! it is not delivered, so locks and pauses need no command to end. All other unsettled records
//! wait in the log: ahead of the *cursor*, behind a *parked* key, or as a delay in the [`Index`].
//!
//! - Must not know: clocks, randomness, tasks, the log. Times and records are parameters.
//! - Invariants: apply checks every precondition, so a command may be stale, repeated or
//!   reordered; a record has at most one valid lock; a settled record returns only by a reset; the
//!   encoded state is at most [`STATE_BYTES_MAX`].
//! - Apply reads neither the log nor the index. A [`Job`] does that before a command is proposed,
//!   on the partition's leader and in `quipu-test-broker`.
//! - Start reading at [`Queues::apply`], then `queue.rs`, `position.rs` and `admission.rs`.

mod admission;
mod bounds;
mod cancellation;
mod census;
mod command;
mod counts;
mod entries;
mod entry;
mod index;
mod job;
mod lookup;
mod marker;
mod overlay;
mod place;
mod position;
mod purge_count;
mod queue;
mod queues;
mod record;
mod renewal;
mod settle_check;
mod survey;
#[cfg(test)]
mod tests;
mod view;
mod waiting;

pub use admission::Admission;
pub use cancellation::{CancelCheck, CancelCounts, Cancellation, NotCancelled};
pub use census::{Census, CensusBasis};
pub use command::{
    Admit, Admitted, Command, Delivery, Recount, Renewal, Reply, Revise, Rules, Settlement, Target,
    Undecodable,
};
pub use index::{Index, IndexError, MemoryIndex, Row, marker_rows, record_row, row_source};
pub use job::{Job, Log, Need, Slot};
pub use marker::{Applied, Marker};
pub use purge_count::PurgeCount;
pub use queue::Queue;
pub use queues::{Queues, STATE_BYTES_MAX};
pub use quipu_types::queue::{EntryState, Verb};
pub use record::{Subject, delivers, due, size};
pub use settle_check::SettleCheck;
pub use survey::{Inquiry, Listing, Reviser};
pub use view::{EntryView, Summary, Totals, Waiting};
