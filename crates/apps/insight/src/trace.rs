//! Searches all partitions for an id, and orders the events that have it by their causes.

mod findings;
mod report;
mod search;
mod tree;

pub use findings::{Findings, Location, Positions, Problem, Query, Remainder, Stop};
pub use report::{Event, Group, Letter, Report, State};
pub use search::{find_events, run};
pub use tree::Remark;

/// Maximum length of an id in an envelope.
pub const ID_BYTES_MAX: usize = 512;
