//! Queues: named subscriptions to a topic, in which each record is locked and settled by itself.
//!
//! Most services use a `Worker` or a `Service`, which also renew locks and store dead letters.
//!
//! ```no_run
//! # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
//! use std::time::Duration;
//!
//! use quipu_client::queue::NewQueue;
//!
//! let queues = client.queues();
//! queues.declare(NewQueue::new("fees", "billing").set("max-deliveries", "unlimited")).await?;
//! let mut receiver = queues.receiver([("fees", "billing")]);
//! for locked in receiver.receive(10, Duration::from_secs(5)).await? {
//!     println!("{:?}", locked.record.value);
//!     queues.settle_one(locked.receipt.ack()).await?;
//! }
//! # Ok(())
//! # }
//! ```

mod admin;
pub(crate) mod calls;
mod cancel;
mod describe;
mod locking;
mod publishing;
mod receiver;
mod reset;
mod revise;
mod settle;
mod span;
mod ticket;

pub use admin::{Declared, NewQueue};
pub use calls::Queues;
pub use describe::QueueDescription;
pub use locking::Locked;
pub use publishing::Due;
pub use quipu_proto::v1::{Queue, QueueEntry, QueueEntryState, QueuePartition, UnsettledRecord};
pub use quipu_types::queue::{
    DUE_HEADER, EntryState, Handling, Order, QueueSettings, ReviseOutcome, SettleOutcome,
    TICKET_HEADER, Verb, Verdict,
};
pub use receiver::Receiver;
pub use reset::{Delayed, PARTITION_CALLS_MAX, PurgePreview};
pub use revise::{Filter, Revised, Revision};
pub use settle::{Receipt, Settlement};
pub use span::Span;
pub use ticket::Ticket;
