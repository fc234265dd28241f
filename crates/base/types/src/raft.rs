//! Raft terms, log indexes and entry ids (Raft §5).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::number_id;

number_id! {
    /// A Raft term. Each term has at most one leader, so a term also serves as a leader epoch.
    Term, u64
}

number_id! {
    /// An index in a shard's Raft log. It is distinct from a record offset.
    LogIndex, u64
}

impl LogIndex {
    /// The index after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Identifies a Raft entry. Entries with the same term and index have the same content (Raft §5.3).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's index in the log.
    pub index: LogIndex,
}

impl EntryId {
    /// Creates an entry id.
    #[must_use]
    pub const fn new(term: Term, index: LogIndex) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}
