//! The audit log as pure functions: its records, the hash chain that links them, and verification.
//!
//! - Must not know: clocks, files, sockets, where the records are stored.
//! - Invariants: a record is one line of printable ASCII, of at most [`LINE_BYTES_MAX`] bytes; a
//!   hash covers the stored bytes, so verification never encodes a record again; the memory of
//!   verification does not grow with the number of records.
//! - Source: `docs/formats/audit.md`, `docs/adr/2026-12-27-audit-format.md`.
//! - Start reading at [`Chain::append`], then [`Verifier`].

mod chain;
pub mod export;
mod file;
mod line;
mod record;
mod report;
#[cfg(test)]
mod tests;
mod verify;

pub use chain::{Anchor, Chain, ChainId, Hash, Head, InvalidText};
pub use file::FileVerifier;
pub use line::{InvalidLine, LINE_BYTES_MAX, Line};
pub use record::{Kind, OffsetRange, Outcome, Record, time_text};
pub use report::{ChainSummary, Finding, Problem, Report};
pub use verify::Verifier;
