//! Estimates the number of log bytes after an index, so that a purge can retain a tail of bounded
//! size.

use std::collections::VecDeque;

use quipu_journal::JournalEntry;
use quipu_types::LogIndex;

/// Interval between marks, in bytes.
const MARK_BYTES: u64 = 1 << 20;

/// Tracks the size of the log with *marks*: samples of the running byte total, taken about every
/// `MARK_BYTES`. It covers only the entries appended since the process started.
#[derive(Debug, Default)]
pub(crate) struct LogSize {
    /// Bytes appended so far.
    total: u64,
    /// The marks in ascending order. Each is a log index and the value of `total` just before that
    /// entry.
    marks: VecDeque<(LogIndex, u64)>,
}

impl LogSize {
    /// Accounts for appended entries.
    pub(crate) fn append(&mut self, entries: &[JournalEntry]) {
        for entry in entries {
            if self.marks.back().is_none_or(|(_, total)| self.total - total >= MARK_BYTES) {
                self.marks.push_back((entry.id.index, self.total));
            }
            self.total += u64::try_from(entry.payload.len()).unwrap_or(u64::MAX);
        }
    }

    /// Removes the marks of truncated entries.
    pub(crate) fn truncate_after(&mut self, last_kept: Option<LogIndex>) {
        while self.marks.back().is_some_and(|(index, _)| Some(*index) > last_kept) {
            if let Some((_, total)) = self.marks.pop_back() {
                self.total = total;
            }
        }
    }

    /// Removes the marks of purged entries.
    pub(crate) fn purge(&mut self, upto: LogIndex) {
        while self.marks.get(1).is_some_and(|(index, _)| *index <= upto) {
            self.marks.pop_front();
        }
    }

    /// The first marked index at which the rest of the log is at most `bytes` long, or `None` if
    /// the whole log is within that size.
    pub(crate) fn tail_start(&self, bytes: u64) -> Option<LogIndex> {
        let (_, first) = self.marks.front()?;
        if self.total - first <= bytes {
            return None;
        }
        let fits = self.marks.iter().find(|(_, total)| self.total - total <= bytes);
        fits.or_else(|| self.marks.back()).map(|(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{EntryId, Term};

    use super::*;

    fn entry(index: u64, bytes: usize) -> JournalEntry {
        let id = EntryId::new(Term::new(1), LogIndex::new(index));
        JournalEntry { id, payload: vec![0; bytes].into() }
    }

    #[test]
    fn the_tail_of_a_given_size_starts_at_a_mark() {
        let mut log_size = LogSize::default();
        for index in 0..64 {
            log_size.append(&[entry(index, 1 << 18)]);
        }
        assert_eq!(log_size.tail_start(16 << 20), None);
        assert_eq!(log_size.tail_start(4 << 20), Some(LogIndex::new(48)));
        log_size.purge(LogIndex::new(50));
        assert_eq!(log_size.tail_start(2 << 20), Some(LogIndex::new(56)));
        log_size.truncate_after(Some(LogIndex::new(55)));
        assert_eq!(log_size.tail_start(1 << 20), Some(LogIndex::new(52)));
    }
}
