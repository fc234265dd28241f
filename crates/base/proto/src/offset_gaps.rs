//! Converts the offset gaps of a partition to and from their messages.

use quipu_types::OffsetGaps;

use crate::v1::OffsetGap;

impl OffsetGap {
    /// One message for each gap.
    #[must_use]
    pub fn list(gaps: &OffsetGaps) -> Vec<Self> {
        gaps.ranges().iter().map(|gap| Self { start: gap.start, end: gap.end }).collect()
    }

    /// The inverse of [`Self::list`].
    #[must_use]
    pub fn parse_list(list: &[Self]) -> OffsetGaps {
        list.iter().map(|gap| gap.start..gap.end).collect()
    }
}
