#![doc = include_str!("../README.md")]
//!
//! # Design
//!
//! - A [`Flow`] and [`rules`] are client code. The history of an instance is a stream, and its tasks
//!   are events of that stream, which queues deliver. Nothing owns an instance, and no user code is
//!   replayed.
//! - Must not know: the wire protocol. It reaches a cluster only through the client.
//! - Tasks: one per action of a worker, and one per call of an action.
//! - Invariants: one append stores a result and the next task; every append has a label; every
//!   decision first answers the open requests; an unfinished instance has an unsettled task or
//!   request, or waits for an operator; `progress.rs` and `decide.rs` are pure.
//! - Start reading at `docs/how-to/sagas.md`, then `decide.rs` and `task.rs`.

#![warn(missing_docs)]

mod bulk;
mod cache;
mod change;
mod decide;
mod definition;
mod event;
mod flow;
mod history;
mod instance;
mod label;
mod list;
mod metrics;
mod progress;
mod replay;
mod request;
mod role;
pub mod rules;
mod start;
mod state;
mod step;
mod task;
mod verbs;
mod wait;
mod worker;

pub use bulk::{Bulk, NotSent};
pub use decide::Outcome;
pub use definition::{Definition, StepOutline};
pub use event::{FlowEvent, Purpose, Rejection, Scheduled, check_integers};
pub use flow::{Applied, Flow};
pub use instance::{Entry, Instance};
pub use list::{Count, Counts, Filter, Listing, Status, Summary};
#[doc(hidden)]
pub use metrics::describe as describe_metrics;
pub use quipu_events::{Nack, State};
pub use request::Verb;
pub use start::StartFlow;
pub use state::FlowState;
pub use step::{Item, StepState, StepStatus};
pub use task::{Task, Undo};
pub use verbs::Sent;
pub use wait::{Wait, WaitReason};
pub use worker::{Action, FlowWorker, Running};

#[cfg(test)]
mod tests;

/// Compiles the code examples in the documentation as doctests.
#[cfg(doctest)]
mod shown {
    #[doc = include_str!("../../../../docs/how-to/sagas.md")]
    mod sagas {}
}
