//! Erasures at run time: selects their topics, starts them, and does this node's part of each round.
//!
//! `quipu_metadata::erasures` explains the rounds. `quipu-hosting` rewrites the segments and clears
//! the journal, and `quipu-archive` rewrites the objects.
//!
//! - Must not know: sockets, protocols, the rules of permissions, the audit log.
//! - Tasks: `erasure`, one per node. It sleeps while no erasure is open.
//! - Architecture invariants: an erasure never stores or logs the keys that it erases; a node
//!   reports what it has found before it erases it; every step of a round may be repeated.
//! - Start reading at [`ErasureService::begin`], then `task.rs`.

mod archive;
mod checks;
mod service;
mod task;

pub use checks::KeyChecks;
pub use service::{
    ErasureDescription, ErasureEnv, ErasureError, ErasureService, StartErasure, Topics,
    not_covered, select,
};
