//! The commands that change a partition's archive.

use std::sync::Arc;

use quipu_types::{MoveId, Offset, Progress};

use super::Partition;
use crate::archive::{ArchiveRefused, Section};

impl Partition {
    /// Replaces the section if `proposed` has its current version, and returns the next version.
    /// `arrived_by` is the move that created this copy of the partition.
    ///
    /// Readers see the section after the next [`Self::publish`].
    ///
    /// # Errors
    /// [`ArchiveRefused`], the same on every replica.
    pub fn apply_archive(
        &mut self,
        arrived_by: Option<MoveId>,
        proposed: &Section,
    ) -> Result<u64, ArchiveRefused> {
        let current = self.archive.for_copy(arrived_by);
        self.archive = Arc::new(current.successor(proposed, self.progress)?);
        self.is_dirty = true;
        Ok(self.archive.version())
    }

    /// Makes an incoming partition continue at the end of its source's archive, unless it has
    /// reached that offset. Returns false, without effect, if the section does not fit.
    pub fn apply_import_start(&mut self, log_start: Offset, archive: &Arc<Section>) -> bool {
        let end = archive.end();
        if end <= self.progress.high_watermark() {
            return true;
        }

        let fits = log_start <= end && archive.fits(Progress::new(log_start, end));
        if !fits || !archive.supersedes(&self.archive) {
            return false;
        }

        self.archive = Arc::clone(archive);
        self.skip_to(end, log_start);
        true
    }
}
