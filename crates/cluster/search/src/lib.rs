//! Finds the events with an id or a correlation id in a partition, one page per call.
//!
//! - Must not know: sockets, protocols, permissions, quotas.
//! - Tasks: none. A node works on one page at a time, on the blocking pool. Searches therefore use
//!   at most one core, and they wait only for each other.
//! - Architecture invariants: a page is searched only after a quorum has confirmed the leader; the
//!   index is in memory and only rules offsets out, so losing it loses no event. See
//!   `docs/adr/2026-12-26-search-index-in-memory.md`.
//! - Start reading at [`Search::page`], then `scan.rs`.

mod attributes;
mod index;
mod scan;
mod search;
#[cfg(test)]
mod tests;

pub use attributes::{Attributes, ID_BYTES_MAX};
pub use search::{FoundEvent, Search, SearchCommand, SearchError, SearchKey, SearchPage};
