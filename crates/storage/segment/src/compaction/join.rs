//! Merges nearly empty segments.
//!
//! Merging is worthwhile because each segment needs up to four files, however little data
//! compaction has left in it.

use std::ops::Range;
use std::sync::Arc;

use super::cleaned::{Cleaned, RemainingContents};
use super::rewrite::Joining;
use super::{Candidate, each_batch};
use crate::error::ReadError;
use crate::file_name::Kind;
use crate::prefix;
use crate::reader::SegmentReader;
use crate::rewrite::Rewrite;
use crate::sealed::Sealed;

/// Minimum number of adjacent segments to merge. Merging fewer is not worth copying their data.
const NEIGHBOURS_MIN: usize = 16;
/// Maximum number of segments in one merge, because each one is an open file during the merge.
const NEIGHBOURS_MAX: usize = 64;
/// Maximum combined size of the merged segments. Unit: bytes.
const BYTES_MAX: u64 = 1 << 20;

impl SegmentReader {
    /// Merges runs of small adjacent segments until none remain. Blocks on the disk. A crash leaves
    /// either all the original segments or the merged one.
    pub(super) fn join_small(&self, candidates: &mut Vec<Candidate>) -> Result<(), ReadError> {
        while let Some(range) = small_neighbours(candidates) {
            let Some(joined) = self.join(&candidates[range.clone()])? else { break };
            candidates.splice(range, [joined]);
        }
        Ok(())
    }

    /// Merges the segments into one. Returns `None` if one of them was removed in the meantime.
    fn join(&self, small: &[Candidate]) -> Result<Option<Candidate>, ReadError> {
        let first = &small[0].sealed;
        let last = &small[small.len() - 1].sealed;
        let whole = Arc::new(Sealed { next: last.next, ..first.copy() });
        let mut joined = Joining::new(Rewrite::begin_as(whole, Kind::Copied)?);
        for candidate in small {
            each_batch(&candidate.sealed, |batch| Ok(joined.put(batch)?))?;
        }
        let copy = joined.finish()?.stage()?;

        let old: Vec<Arc<Sealed>> = small.iter().map(|it| Arc::clone(&it.sealed)).collect();
        if !prefix::join(self, &old, copy)? {
            return Ok(None);
        }

        let view = self.view();
        let joined = view.sealed.iter().find(|it| (it.base, it.next) == (first.base, last.next));
        let at = small.iter().filter_map(|it| it.cleaned).map(|cleaned| cleaned.at).max();
        let Some((joined, at)) = joined.zip(at) else { return Ok(None) };

        let youngest = small.iter().filter_map(|it| it.youngest).max();
        let mut joined = Candidate { sealed: Arc::clone(joined), cleaned: None, youngest };
        joined.note(Cleaned { at, left: RemainingContents::default() })?;
        Ok(Some(joined))
    }
}

/// Finds the first run of at least `NEIGHBOURS_MIN` small segments that have no tombstones or
/// opaque batches. Segments with tombstones are not merged, because tombstones would never expire
/// in a segment that keeps absorbing newer segments.
fn small_neighbours(candidates: &[Candidate]) -> Option<Range<usize>> {
    let is_done =
        |it: &Candidate| it.cleaned.is_some_and(|it| it.left == RemainingContents::default());
    let run_from = |start: usize| {
        let mut bytes = 0;
        let fits = |it: &&Candidate| {
            bytes += it.sealed.bytes;
            bytes <= BYTES_MAX && is_done(it)
        };
        let run = candidates[start..].iter().take(NEIGHBOURS_MAX).take_while(fits);
        start..start + run.count()
    };
    (0..candidates.len()).map(run_from).find(|run| run.len() >= NEIGHBOURS_MIN)
}
