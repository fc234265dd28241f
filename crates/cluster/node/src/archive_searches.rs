//! Remembers the searches for a first unread record, so that each position is searched once.

use std::collections::HashMap;

use quipu_types::{Offset, PartitionId};

use crate::first_record::RecordSearch;

/// Maximum number of searches in progress. Other positions are searched at a later call.
const RUNNING_MAX: usize = 256;
/// Maximum number of remembered positions, which take about 15 MiB. At the limit all are forgotten,
/// because readers have left most of them.
const POSITIONS_MAX: usize = 200_000;

type Position = (PartitionId, Offset);

/// The searches that began in the archive.
#[derive(Default)]
pub(crate) struct ArchiveSearches {
    /// `None` while the search is in progress.
    results: HashMap<Position, Option<RecordSearch>>,
    running: usize,
}

impl ArchiveSearches {
    /// Returns whether the caller must search this position, and then call [`Self::finish`].
    pub(crate) fn claim(&mut self, position: Position) -> bool {
        if self.running == RUNNING_MAX || self.results.contains_key(&position) {
            return false;
        }
        if self.results.len() >= POSITIONS_MAX {
            self.results.retain(|_, result| result.is_none());
        }

        self.results.insert(position, None);
        self.running += 1;
        true
    }

    /// Without a result, the position can be claimed again.
    pub(crate) fn finish(&mut self, position: Position, result: Option<RecordSearch>) {
        self.running -= 1;
        if result.is_some() {
            self.results.insert(position, result);
        } else {
            self.results.remove(&position);
        }
    }

    pub(crate) fn result(&self, position: Position) -> Option<RecordSearch> {
        *self.results.get(&position)?
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn a_position_is_searched_again_only_after_a_failure() {
        let partition = PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(0));
        let position = (partition, Offset::new(7));
        let mut searches = ArchiveSearches::default();

        assert!(searches.claim(position));
        assert!(!searches.claim(position), "the search is in progress");

        searches.finish(position, None);
        assert!(searches.claim(position));

        searches.finish(position, Some(RecordSearch::new(Offset::new(8))));
        assert!(!searches.claim(position));
        assert_eq!(searches.result(position).unwrap().next, Offset::new(8));
    }
}
