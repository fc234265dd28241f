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
mod describe;
mod locking;
mod publishing;
mod receiver;
mod settle;

pub use admin::{Declared, NewQueue};
pub use calls::Queues;
pub use describe::QueueDescription;
pub use locking::Locked;
pub use publishing::{Due, Ticket};
pub use quipu_proto::v1::{Queue, QueueEntry, QueueEntryState, QueuePartition};
pub use quipu_types::queue::{DUE_HEADER, Handling, Order, QueueSettings, SettleOutcome, Verdict};
pub use receiver::Receiver;
pub use settle::{Receipt, Settlement};
