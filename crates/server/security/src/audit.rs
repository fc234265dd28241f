//! The audit log of a node. Records wait in memory for a moment, are flushed to a local file, and
//! are then appended to the topic `__audit`. See `docs/adr/2026-12-27-audit-on-the-node.md`.

mod erasure;
mod failures;
mod recorder;
mod settings;
mod spool;
mod tasks;
mod topic;
mod traffic;
mod warnings;

pub use recorder::{Actor, AuditConfig, Publishing, Recorder, WhenFull};
pub use tasks::{AuditDescription, AuditLog};
pub use topic::append_here;
