//! The audit log of a node. Records wait in memory for a moment, are flushed to a local file, and
//! are then appended to the topic `__audit`. See `docs/adr/2026-12-27-audit-on-the-node.md`.
//!
//! - Tasks: `audit-file`, `audit-topic` and `audit-heads`, only if the node records.
//! - Invariants: only flushed records leave the node, so a crash never forks a chain; a head is
//!   reported only after its record is in the topic.

mod tasks;
mod topic;
mod warnings;

pub use quipu_security::audit::{AuditConfig, WhenFull};
pub use tasks::AuditDescription;
pub(crate) use tasks::serve_peers;
