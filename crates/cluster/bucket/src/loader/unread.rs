//! Divides the cache among the readers for which data is loaded in advance.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::shares::Reader;

/// The bytes that each reader has requested, but not read yet.
#[derive(Clone, Default)]
pub(super) struct Unread(BTreeMap<Arc<str>, u64>);

impl Unread {
    pub(super) fn add(&mut self, reader: &Reader, bytes: u64) {
        *self.0.entry(Arc::clone(&reader.name)).or_default() += bytes;
    }

    pub(super) fn subtract(&mut self, reader: &Reader, bytes: u64) {
        let rest = self.0.remove(&reader.name).unwrap_or(0) - bytes;
        if rest > 0 {
            self.add(reader, rest);
        }
    }

    /// The part of the cache that is still free for this reader.
    ///
    /// Its own bytes count twice, so its runs fill at most half of the cache. Another reader
    /// therefore counts as at most that half, however many loads it has queued.
    pub(super) fn spare_bytes(&self, reader: &Reader, capacity_bytes: u64) -> u64 {
        let mut spare_bytes = capacity_bytes;
        for (name, &bytes) in &self.0 {
            let is_own = *name == reader.name;
            let counted_bytes = if is_own { 2 * bytes } else { bytes.min(capacity_bytes / 2) };
            spare_bytes = spare_bytes.saturating_sub(counted_bytes);
        }
        spare_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_never_reads_leaves_half_of_the_cache_to_others() {
        for (bytes, own_spare, others_spare) in [(10, 80, 90), (50, 0, 50), (500, 0, 50)] {
            let mut unread = Unread::default();
            unread.add(&Reader::random("a"), bytes);

            assert_eq!(unread.spare_bytes(&Reader::sequential("a"), 100), own_spare);
            assert_eq!(unread.spare_bytes(&Reader::sequential("b"), 100), others_spare);
        }
    }
}
