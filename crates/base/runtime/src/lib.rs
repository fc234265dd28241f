//! Task ownership and time.
//!
//! - Tasks start only through a [`TaskGroup`], so that a task's death is noticed: it either stops
//!   the node ([`OnExit::StopNode`]) or is logged.
//! - Time and randomness are parameters ([`Clock`], [`Rng`]), so that a simulator can replay a
//!   seed.
//! - A time that is stored, or compared with a stored one, comes from `Clock::cluster_ms`, which is
//!   the time of most nodes' clocks.
//! - Must not know: what the tasks do.
//! - Start reading at [`task_group`].

mod blocking;
mod clock;
mod deadline;
mod fatal;
pub mod grid;
mod log_limiter;
mod ports;
mod rng;
mod seeds;
pub mod task_group;

pub use blocking::{BackgroundJob, JobLost, run_blocking, run_in_place, spawn_background};
pub use clock::Clock;
pub use deadline::{Deadline, DeadlinePassed};
pub use fatal::{Fatal, FatalReceiver, StopReason};
pub use log_limiter::LogLimiter;
pub use ports::free_ports;
pub use rng::Rng;
pub use seeds::{Seeds, first_seed, seeds};
pub use task_group::{OnExit, TaskGroup, panic_message};

/// The target of the log lines that no filter removes: fatal errors, changes of the filter, and the
/// heads of the audit log.
pub const LOG_ALWAYS: &str = "node";
