//! The history of starts that is stored in a data directory.

use serde::{Deserialize, Serialize};

use crate::{Incarnation, StartId};

/// Maximum number of starts in the history. The history grows only while the node keeps restarting
/// without registering with the cluster.
const STARTS_MAX: usize = 64;

/// A list of process starts that distinguishes a data directory from an old copy of it. The list
/// holds the last start that is known to be registered with the cluster and all later starts,
/// ending with the current start.
///
/// A restored copy lacks the start that was registered after the copy was made, no matter how often
/// the copy is restarted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartHistory {
    /// The incarnation of the first start in the list.
    since: Incarnation,
    /// One random id per start.
    ids: Vec<StartId>,
}

impl StartHistory {
    /// Creates the history for a directory's first start.
    #[must_use]
    pub fn first(start: StartId) -> Self {
        Self { since: Incarnation::new(1), ids: vec![start] }
    }

    /// Creates a history from received values. Returns `None` if it exceeds the maximum length.
    #[must_use]
    pub fn new(since: Incarnation, ids: Vec<StartId>) -> Option<Self> {
        if ids.len() > STARTS_MAX {
            return None;
        }
        Some(Self { since, ids })
    }

    /// The incarnation of the first start in the history.
    #[must_use]
    pub const fn since(&self) -> Incarnation {
        self.since
    }

    /// The starts, ending with the current one.
    #[must_use]
    pub fn ids(&self) -> &[StartId] {
        &self.ids
    }

    /// The current start.
    #[must_use]
    pub fn current(&self) -> StartId {
        self.ids.last().copied().unwrap_or_default()
    }

    /// Adds a start. If the history is full, drops the oldest unregistered start, so that the
    /// registered start and the newest starts are kept.
    pub fn push(&mut self, start: StartId) {
        self.ids.push(start);
        if self.ids.len() > STARTS_MAX {
            self.ids.remove(1);
        }
    }

    /// Records that the current start, with the number `incarnation`, is registered, and drops the
    /// earlier starts.
    pub fn note_registered(&mut self, incarnation: Incarnation) {
        *self = Self { since: incarnation, ids: vec![self.current()] };
    }

    /// Whether this history is consistent with a start that another node has on record. It is
    /// consistent if it includes that start. It is also consistent if that start is older than the
    /// last registered start, because the other node's information is then stale and proves
    /// nothing.
    #[must_use]
    pub fn follows(&self, incarnation: Incarnation, start: StartId) -> bool {
        incarnation < self.since || self.ids.contains(&start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(of: u8) -> StartId {
        StartId::from_bytes([of; 16])
    }

    fn number(of: u64) -> Incarnation {
        Incarnation::new(of)
    }

    #[test]
    fn an_old_copy_never_becomes_the_directory_again() {
        let mut history = StartHistory::first(id(1));
        history.note_registered(number(1));
        let mut copy = history.clone();
        history.push(id(2));
        assert!(history.follows(number(1), id(1)));
        history.note_registered(number(2));
        // The copy has the same incarnation but a different start id, however often it restarts.
        for start in 100..=255 {
            copy.push(id(start));
            assert!(!copy.follows(number(2), id(2)), "after {} starts", copy.ids().len());
        }
        assert!(history.follows(number(2), id(2)));
    }

    #[test]
    fn a_node_with_stale_information_accepts_a_later_start() {
        let mut history = StartHistory::first(id(1));
        for start in 2..=5 {
            history.push(id(start));
            history.note_registered(number(u64::from(start)));
        }
        assert_eq!(history.ids(), [id(5)]);
        assert!(
            history.follows(number(1), id(1)),
            "a start that is older than the last registered start is accepted"
        );
    }

    #[test]
    fn starts_that_never_registered_do_not_crowd_out_the_one_that_did() {
        let mut history = StartHistory::first(id(1));
        (2..=200).for_each(|start| history.push(id(start)));
        assert_eq!(history.ids().len(), STARTS_MAX);
        assert!(history.follows(number(1), id(1)) && history.follows(number(200), id(200)));
        assert_eq!(history.current(), id(200));
    }
}
