//! What a partition shares with its readers about its archive.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quipu_types::Offset;

use super::section::Section;

/// The published section, and how much of the archived data this replica no longer keeps.
///
/// `released_end` ≤ `requested_end` ≤ the end of the section, and none of them falls.
#[derive(Debug)]
pub(crate) struct SharedArchive {
    section: Mutex<Arc<Section>>,
    /// The next checkpoint does not need the segments below this offset.
    requested_end: AtomicU64,
    /// The segments below this offset may be deleted at any moment.
    released_end: AtomicU64,
    holds: Mutex<Vec<Weak<Offset>>>,
}

/// Keeps the objects from an offset on readable after a trim. Only this replica knows of it, so
/// another leader may sweep them.
#[derive(Debug)]
pub struct ArchiveHold {
    _start: Arc<Offset>,
}

impl SharedArchive {
    pub(crate) fn new(section: Arc<Section>, released_end: Offset) -> Self {
        Self {
            section: Mutex::new(section),
            requested_end: AtomicU64::new(released_end.get()),
            released_end: AtomicU64::new(released_end.get()),
            holds: Mutex::default(),
        }
    }

    pub(crate) fn section(&self) -> Arc<Section> {
        Arc::clone(&self.section.lock())
    }

    pub(crate) fn publish(&self, section: &Arc<Section>) {
        *self.section.lock() = Arc::clone(section);
    }

    pub(crate) fn hold(&self, start: Offset) -> ArchiveHold {
        let start = Arc::new(start);
        let mut holds = self.holds.lock();
        holds.retain(|hold| hold.strong_count() > 0);
        holds.push(Arc::downgrade(&start));
        ArchiveHold { _start: start }
    }

    pub(crate) fn held_start(&self) -> Option<Offset> {
        self.holds.lock().iter().filter_map(Weak::upgrade).map(|start| *start).min()
    }

    pub(crate) fn releasable_end(&self) -> Offset {
        if quipu_failpoint::is_planted("plant.archive.release-early") {
            return Offset::new(u64::MAX);
        }
        self.section().end()
    }

    pub(crate) fn requested_end(&self) -> Offset {
        Offset::new(self.requested_end.load(Ordering::Acquire))
    }

    pub(crate) fn request_release(&self, to: Offset) {
        debug_assert!(to <= self.releasable_end(), "only archived records are released");
        self.requested_end.fetch_max(to.get(), Ordering::AcqRel);
    }

    pub(crate) fn released_end(&self) -> Offset {
        Offset::new(self.released_end.load(Ordering::Acquire))
    }

    /// Directs the readers of offsets below `to` to the archive.
    pub(crate) fn mark_released(&self, to: Offset) {
        self.request_release(to);
        self.released_end.fetch_max(to.get(), Ordering::AcqRel);
    }
}
