//! Puts a backup into an empty cluster, or one of its topics into a live cluster.
//!
//! [`Plan::new`] checks what it can without a change, and [`Plan::run`] restores. The cluster holds
//! all progress, so any machine can continue an interrupted restore.

mod error;
mod gap;
mod partition;
mod plan;
mod retention;
mod run;
mod steps;
mod window;

pub use error::RestoreError;
pub use gap::OFFSET_GAP_MAX;
pub use plan::{Plan, PlannedTopic, Request, Scope};
pub use retention::Retention;
