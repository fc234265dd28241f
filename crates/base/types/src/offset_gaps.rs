//! The offsets that restores have left unused, and counts of events that exclude them.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The offsets of a partition that restores have left unused.
///
/// A gap is still listed after retention has deleted it, so that it never counts as lost events.
/// Invariant: the ranges ascend, are not empty, and do not touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Range<u64>>", into = "Vec<Range<u64>>")]
pub struct OffsetGaps(Vec<Range<u64>>);

impl OffsetGaps {
    /// The gaps of a partition that was never restored.
    pub const NONE: Self = Self(Vec::new());
    /// Beyond this number of gaps, the oldest is forgotten.
    pub const RANGES_MAX: usize = 16;

    /// Adds a gap. Its offsets below the end of the last gap are ignored.
    pub fn push(&mut self, gap: Range<u64>) {
        if gap.is_empty() {
            return;
        }
        match self.0.last_mut() {
            Some(last) if gap.start <= last.end => last.end = last.end.max(gap.end),
            Some(_) | None => self.0.push(gap),
        }
        if self.0.len() > Self::RANGES_MAX {
            self.0.remove(0);
        }
    }

    /// The gaps, oldest first.
    #[must_use]
    pub fn ranges(&self) -> &[Range<u64>] {
        &self.0
    }

    /// How many of these offsets are in no gap. It is an upper bound on their events, because
    /// markers and removed records have offsets too. A reversed range has no offsets.
    #[must_use]
    pub fn count(&self, offsets: Range<u64>) -> u64 {
        let total = offsets.end.saturating_sub(offsets.start);
        let unused: u64 = self.within(offsets).map(|gap| gap.end - gap.start).sum();
        total - unused
    }

    /// Where the last `count` used offsets before `end` start, or 0 if there are fewer.
    #[must_use]
    pub fn start_of_last(&self, count: u64, end: u64) -> u64 {
        let mut start = end.saturating_sub(count);
        for gap in self.within(0..end).rev() {
            if start < gap.end {
                start = start.saturating_sub(gap.end - gap.start);
            }
        }
        start
    }

    /// The parts of the gaps that are among `offsets`.
    pub(crate) fn within(
        &self,
        offsets: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = Range<u64>> {
        let Range { start, end } = offsets;
        let parts = self.0.iter().map(move |gap| gap.start.max(start)..gap.end.min(end));
        parts.filter(|part| part.start < part.end)
    }
}

impl FromIterator<Range<u64>> for OffsetGaps {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(ranges: I) -> Self {
        let mut gaps = Self::default();
        for range in ranges {
            gaps.push(range);
        }
        gaps
    }
}

impl From<Vec<Range<u64>>> for OffsetGaps {
    fn from(ranges: Vec<Range<u64>>) -> Self {
        ranges.into_iter().collect()
    }
}

impl From<OffsetGaps> for Vec<Range<u64>> {
    fn from(gaps: OffsetGaps) -> Self {
        gaps.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_starts_agree_with_a_list_of_the_used_offsets() {
        let gaps = OffsetGaps::from_iter([2..5, 6..10]);
        let used = [0_u64, 1, 5, 10, 11];
        for end in 0..=12 {
            for start in 0..=12 {
                let expected = used.into_iter().filter(|it| (start..end).contains(it)).count();
                assert_eq!(gaps.count(start..end), expected as u64, "{start}..{end}");
            }

            let newest_first = used.into_iter().rev().filter(|it| *it < end);
            for (count, start) in (1..).zip(newest_first) {
                assert_eq!(gaps.start_of_last(count, end), start, "{count} before {end}");
            }
            assert_eq!(gaps.start_of_last(0, end), end);
            assert_eq!(gaps.start_of_last(6, end), 0);
        }
    }

    #[test]
    fn adjacent_gaps_are_joined_and_the_oldest_is_forgotten() {
        assert_eq!(OffsetGaps::from_iter([2..5, 5..7, 0..1, 8..9]).ranges(), [2..7, 8..9]);

        let many = OffsetGaps::from_iter((0..17_u64).map(|it| 10 * it..10 * it + 5));
        assert_eq!(many.ranges().len(), OffsetGaps::RANGES_MAX);
        assert_eq!(many.ranges()[0], 10..15);
    }
}
