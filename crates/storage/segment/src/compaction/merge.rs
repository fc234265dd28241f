//! Merges nearly empty segments.
//!
//! Merging is worthwhile because each segment needs up to four files, however little data
//! compaction has left in it.

use std::ops::Range;
use std::sync::Arc;

use super::cleaned::{CompactionMarker, RemainingContents};
use super::rewrite::CoalescingRewrite;
use super::{Candidate, each_batch};
use crate::error::ReadError;
use crate::file_name::Kind;
use crate::prefix;
use crate::reader::SegmentReader;
use crate::rewrite::Rewrite;
use crate::sealed::Sealed;
use crate::view::Replacement;

/// Minimum number of adjacent segments to merge. Merging fewer is not worth copying their data.
const NEIGHBOURS_MIN: usize = 16;
/// Maximum number of segments in one merge, because each one is an open file during the merge.
const NEIGHBOURS_MAX: usize = 64;
/// Maximum combined size of the merged segments. Unit: bytes.
const BYTES_MAX: u64 = 1 << 20;

impl SegmentReader {
    /// Merges runs of small adjacent segments until none remain. Blocks on the disk. A crash leaves
    /// either all the original segments or the merged one.
    pub(super) fn merge_small(&self, candidates: &mut Vec<Candidate>) -> Result<(), ReadError> {
        while let Some(range) = small_neighbours(candidates) {
            let Some(merged) = self.merge(&candidates[range.clone()])? else { break };
            candidates.splice(range, [merged]);
        }
        Ok(())
    }

    /// Merges the segments into one. Returns `None` if one of them was removed in the meantime.
    fn merge(&self, segments: &[Candidate]) -> Result<Option<Candidate>, ReadError> {
        let first = &segments[0].sealed;
        let last = &segments[segments.len() - 1].sealed;
        let combined = Arc::new(Sealed { next: last.next, ..first.copy() });
        let mut output = CoalescingRewrite::new(Rewrite::begin_as(combined, Kind::Copied)?);
        for candidate in segments {
            each_batch(&candidate.sealed, |batch| Ok(output.put(batch)?))?;
        }
        let copy = output.finish()?.stage()?;

        let old: Vec<Arc<Sealed>> = segments.iter().map(|it| Arc::clone(&it.sealed)).collect();
        if prefix::install_merged(self, &old, copy)? == Replacement::SegmentRemoved {
            return Ok(None);
        }

        let Some(sealed) = self.view().sealed_with_range(first.base..last.next) else {
            return Ok(None);
        };
        let markers = segments.iter().filter_map(|candidate| candidate.marker);
        let Some(compacted_at) = markers.map(|marker| marker.compacted_at).max() else {
            return Ok(None);
        };

        let newest_record_at = segments.iter().filter_map(|it| it.newest_record_at).max();
        let mut merged = Candidate { sealed, marker: None, newest_record_at };
        merged.write_marker(CompactionMarker {
            compacted_at,
            remaining: RemainingContents::default(),
        })?;
        Ok(Some(merged))
    }
}

/// Finds the first run of at least `NEIGHBOURS_MIN` small segments that have no tombstones or
/// opaque batches. Segments with tombstones are not merged, because tombstones would never expire
/// in a segment that keeps absorbing newer segments.
fn small_neighbours(candidates: &[Candidate]) -> Option<Range<usize>> {
    (0..candidates.len())
        .map(|start| start..start + mergeable_count(&candidates[start..]))
        .find(|run| run.len() >= NEIGHBOURS_MIN)
}

/// How many segments at the start of `candidates` can be merged into one.
fn mergeable_count(candidates: &[Candidate]) -> usize {
    let mut count = 0;
    let mut bytes = 0;
    for candidate in candidates.iter().take(NEIGHBOURS_MAX) {
        bytes += candidate.sealed.bytes;
        let is_fully_compacted =
            candidate.marker.is_some_and(|marker| marker.remaining == RemainingContents::default());
        if bytes > BYTES_MAX || !is_fully_compacted {
            break;
        }
        count += 1;
    }
    count
}
