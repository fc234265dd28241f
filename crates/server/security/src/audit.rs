//! Audit records wait in memory for a moment, and are then flushed to a local file. The broker
//! appends them to the topic `__audit`. See `docs/adr/2026-12-27-audit-on-the-node.md`.

mod failures;
mod recorder;
mod spool;
mod traffic;

pub use recorder::{Actor, AuditConfig, Publishing, Recorder, STALL_WARNING, WhenFull};
pub use spool::{Limit, Spool, Status};
