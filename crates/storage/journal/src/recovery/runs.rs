//! The live entries of one Raft group that recovery has found.
//!
//! A file between two needed files may have been removed. Its entries are missing until a later
//! purge or truncation covers them. A start frame may therefore list a live range with gaps of any
//! length. To bound memory use, only the entries that were found are stored.

use std::collections::VecDeque;

use quipu_types::LogIndex;

use crate::index::{Index, Slot};
use crate::ledger::LiveRange;

/// Contiguous runs of entries, in order. No run is empty, and no two are adjacent.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    runs: VecDeque<Index>,
}

impl Runs {
    /// Adds an entry after all others.
    pub(crate) fn push(&mut self, index: LogIndex, slot: Slot) {
        if self.runs.back().is_none_or(|last| last.end() != index.get()) {
            self.runs.push_back(Index::default());
        }
        self.runs.back_mut().expect("a run was just added if there was none").push(index, slot);
    }

    /// Drops entries from `end` on.
    pub(crate) fn truncate(&mut self, end: u64) {
        for run in self.runs.iter_mut().rev().take_while(|run| run.end() > end) {
            run.truncate(end);
        }
        self.runs.retain(|run| !run.is_empty());
    }

    /// Drops entries before `first`.
    pub(crate) fn drop_before(&mut self, first: u64) {
        for run in self.runs.iter_mut().take_while(|run| run.range().start < first) {
            run.drop_before(first);
        }
        self.runs.retain(|run| !run.is_empty());
    }

    /// Keeps only the entries that a start frame lists as live.
    pub(crate) fn keep(&mut self, live: Option<LiveRange>) {
        match live {
            Some(LiveRange { first, last }) => {
                self.drop_before(first.get());
                self.truncate(last.next().get());
            }
            None => self.runs.clear(),
        }
    }

    /// Takes the entries from `start` up to the first gap, and discards earlier ones.
    pub(crate) fn take_from(&mut self, start: u64) -> Index {
        self.drop_before(start);
        let begins_there = self.runs.front().is_some_and(|run| run.range().start == start);
        if begins_there { self.runs.pop_front().unwrap_or_default() } else { Index::default() }
    }

    /// The remaining runs.
    pub(crate) fn into_rest(self) -> impl Iterator<Item = Index> {
        self.runs.into_iter()
    }

    /// The index of a Raft group's live entries.
    ///
    /// # Errors
    /// Returns the index of the first live entry that was not found in any file.
    pub(crate) fn into_index(mut self, live: Option<LiveRange>) -> Result<Index, LogIndex> {
        let index = self.runs.pop_front().unwrap_or_default();
        let Some(LiveRange { first, last }) = live else { return Ok(index) };
        if index.is_empty() || index.range().start > first.get() {
            return Err(first);
        }
        if index.end() <= last.get() { Err(LogIndex::new(index.end())) } else { Ok(index) }
    }
}

#[cfg(test)]
#[expect(clippy::single_range_in_vec_init, reason = "a run of entries is a range")]
mod tests {
    use quipu_types::Term;

    use super::*;

    fn live(first: u64, last: u64) -> Option<LiveRange> {
        Some(LiveRange { first: LogIndex::new(first), last: LogIndex::new(last) })
    }

    fn runs(ranges: &[std::ops::Range<u64>]) -> Runs {
        let mut runs = Runs::default();
        for index in ranges.iter().cloned().flatten() {
            runs.push(LogIndex::new(index), Slot::new(Term::new(1), 10));
        }
        runs
    }

    fn ranges(runs: &Runs) -> Vec<std::ops::Range<u64>> {
        runs.runs.iter().map(Index::range).collect()
    }

    #[test]
    fn entries_that_follow_are_one_run() {
        assert_eq!(ranges(&runs(&[3..5, 5..7, 9..10])), [3..7, 9..10]);
    }

    #[test]
    fn trimming_both_ends_keeps_the_entries_between() {
        let mut cut = runs(&[0..4, 6..8, 9..12]);
        cut.drop_before(2);
        cut.truncate(10);
        assert_eq!(ranges(&cut), [2..4, 6..8, 9..10]);
        cut.drop_before(7);
        cut.truncate(8);
        assert_eq!(ranges(&cut), [7..8]);
        cut.keep(live(8, u64::MAX - 1));
        assert_eq!(ranges(&cut), []);
        cut.push(LogIndex::new(40), Slot::new(Term::new(1), 0));
        cut.keep(None);
        assert_eq!(ranges(&cut), []);
    }

    #[test]
    fn the_first_gap_is_named() {
        let first_gap = |ranges, live| runs(ranges).into_index(live).err().map(LogIndex::get);
        assert_eq!(first_gap(&[3..5], live(3, 4)), None);
        assert_eq!(first_gap(&[], None), None);
        assert_eq!(first_gap(&[], live(3, u64::MAX - 1)), Some(3));
        assert_eq!(first_gap(&[4..5], live(3, 4)), Some(3));
        assert_eq!(first_gap(&[3..5, 7..9], live(3, 8)), Some(5));
        assert_eq!(first_gap(&[3..5], live(3, u64::MAX - 1)), Some(5));
    }
}
