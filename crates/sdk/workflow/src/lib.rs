#![doc = include_str!("../README.md")]
//!
//! # Design
//!
//! - A [`Flow`] and [`rules`] are client code. The history of an instance is a stream, and its tasks
//!   are events of that stream, which queues deliver. Nothing owns an instance, and no user code is
//!   replayed.
//! - Must not know: the wire protocol. It reaches a cluster only through the client.
//! - Tasks: one per action of a worker, and one per call of an action.
//! - Invariants: one append stores a result and the next task; an unfinished instance has an
//!   unsettled task; `progress.rs` and `decide.rs` are pure.
//! - Start reading at `docs/how-to/sagas.md`, then `decide.rs` and `task.rs`.

#![warn(missing_docs)]

mod decide;
mod definition;
mod event;
mod flow;
mod history;
mod instance;
mod list;
mod metrics;
mod progress;
pub mod rules;
mod task;
mod verbs;
mod wait;
mod worker;

pub use decide::{Outcome, Verb};
pub use definition::Definition;
pub use event::{FlowEvent, FlowState, Purpose, Scheduled};
pub use flow::{Applied, Flow};
pub use instance::{Entry, Instance};
pub use list::{Filter, Listing, Summary};
#[doc(hidden)]
pub use metrics::describe as describe_metrics;
pub use progress::{StepState, StepStatus};
pub use quipu_events::{Nack, State};
pub use task::{Task, Undo};
pub use verbs::{StartFlow, check_integers};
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
