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
    total_bytes: u64,
    /// In ascending order.
    marks: VecDeque<Mark>,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    index: LogIndex,
    /// The total just before the entry at `index` was appended.
    bytes_before: u64,
}

impl LogSize {
    /// Accounts for appended entries.
    pub(crate) fn append(&mut self, entries: &[JournalEntry]) {
        for entry in entries {
            if self.marks.back().is_none_or(|mark| self.bytes_since(mark) >= MARK_BYTES) {
                self.marks
                    .push_back(Mark { index: entry.id.index, bytes_before: self.total_bytes });
            }
            self.total_bytes += u64::try_from(entry.payload.len()).unwrap_or(u64::MAX);
        }
    }

    /// Removes the marks of truncated entries.
    pub(crate) fn truncate_after(&mut self, last_kept: Option<LogIndex>) {
        while let Some(&mark) = self.marks.back()
            && Some(mark.index) > last_kept
        {
            self.total_bytes = mark.bytes_before;
            self.marks.pop_back();
        }
    }

    /// Removes the marks of purged entries.
    pub(crate) fn purge(&mut self, upto: LogIndex) {
        while self.marks.get(1).is_some_and(|second| second.index <= upto) {
            self.marks.pop_front();
        }
    }

    /// The first marked index at which the rest of the log is at most `bytes` long, or `None` if
    /// the whole log is within that size.
    pub(crate) fn tail_start(&self, bytes: u64) -> Option<LogIndex> {
        if self.bytes_since(self.marks.front()?) <= bytes {
            return None;
        }
        self.marks
            .iter()
            .find(|mark| self.bytes_since(mark) <= bytes)
            .or_else(|| self.marks.back())
            .map(|mark| mark.index)
    }

    const fn bytes_since(&self, mark: &Mark) -> u64 {
        self.total_bytes - mark.bytes_before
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
