//! The set of segments as readers see it: immutable, replaced as a whole.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quipu_types::Offset;

use crate::active::Active;
use crate::reader::SegmentReader;
use crate::sealed::Sealed;

/// The value of `to_seal` while no segment must be sealed. No segment has this base offset.
const NO_SEGMENT: u64 = u64::MAX;

/// The sealed segments in order, and the active one.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) sealed: Vec<Arc<Sealed>>,
    pub(crate) active: Arc<Active>,
    sealed_bytes: u64,
}

/// A segment of a view.
#[derive(Clone, Debug)]
pub(crate) enum Segment {
    Sealed(Arc<Sealed>),
    Active(Arc<Active>),
}

impl View {
    pub(crate) fn new(sealed: Vec<Arc<Sealed>>, active: Arc<Active>) -> Self {
        let sealed_bytes = sealed.iter().map(|sealed| sealed.bytes).sum();
        Self { sealed, active, sealed_bytes }
    }

    /// The same active segment, with other sealed segments.
    pub(crate) fn with_sealed(&self, sealed: Vec<Arc<Sealed>>) -> Self {
        Self::new(sealed, Arc::clone(&self.active))
    }

    /// The first offset of the first segment.
    pub(crate) fn start(&self) -> Offset {
        self.sealed.first().map_or(self.active.base, |sealed| sealed.base)
    }

    /// The sealed segment that holds exactly these offsets.
    pub(crate) fn sealed_with_range(&self, offsets: Range<Offset>) -> Option<Arc<Sealed>> {
        self.sealed.iter().find(|sealed| (sealed.base..sealed.next) == offsets).cloned()
    }

    /// The segment that an offset belongs to; `None` if the offset is before the first segment.
    pub(crate) fn locate(&self, offset: Offset) -> Option<Segment> {
        if offset >= self.active.base {
            return Some(Segment::Active(Arc::clone(&self.active)));
        }
        let after = self.sealed.partition_point(|sealed| sealed.base <= offset);
        let sealed = self.sealed[..after].last()?;
        Some(Segment::Sealed(Arc::clone(sealed)))
    }
}

/// What the writer shares with the readers.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) dir: PathBuf,
    pub(crate) view: ArcSwap<View>,
    /// Held while the view is changed: by the writer when it adds and removes segments, and by
    /// compaction when it replaces them. Readers never take this lock.
    changing: Mutex<()>,
    /// Segments below this offset were sealed as of a durable checkpoint, so a restart does not
    /// change them.
    durable_sealed_end: AtomicU64,
    /// The log start of the last durable checkpoint.
    durable_log_start: AtomicU64,
    /// The base offset of an active segment that must be sealed regardless of its size, or
    /// [`NO_SEGMENT`].
    to_seal: AtomicU64,
    /// What each [`Hold`] on the log keeps.
    holds: Mutex<Vec<Weak<Mutex<Kept>>>>,
    /// See [`SegmentReader::damaged_at_open`].
    pub(crate) damaged_at_open: Vec<Offset>,
}

/// A guard that prevents the removal of the log's files. While a hold exists, the existing data
/// stays readable to its end, even after the log start has passed it.
#[derive(Debug)]
pub struct Hold {
    kept: Arc<Mutex<Kept>>,
}

/// The files that a hold keeps. A greater value keeps fewer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kept {
    /// Includes the files that a reset has discarded.
    All,
    StartingAt(Offset),
    Nothing,
}

impl Hold {
    /// Allows a trim up to `start`, because the holder reads nothing below it any more.
    pub fn advance(&self, start: Offset) {
        let mut kept = self.kept.lock();
        *kept = Kept::StartingAt(start).max(*kept);
    }

    /// Allows every trim. The hold still exists, so an erasure still waits for the holder's copy.
    pub fn finish(&self) {
        *self.kept.lock() = Kept::Nothing;
    }
}

/// Whether a new file has replaced its segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacement {
    Installed,
    /// A segment was removed while its replacement was being written.
    SegmentRemoved,
}

/// The result of [`SegmentReader::swap`].
pub(crate) enum Swap {
    /// The new segment is installed.
    Done(Arc<Sealed>),
    /// The old segment had already been removed.
    Gone,
}

impl SegmentReader {
    /// Replaces an old segment with a new one, if the old one still exists. `rename` performs the
    /// replacement on disk.
    pub(crate) fn swap(
        &self,
        old: &Arc<Sealed>,
        new: Sealed,
        rename: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Swap> {
        let shared = self.shared();
        let _guard = shared.lock();
        let view = shared.view.load_full();
        let Some(index) = view.sealed.iter().position(|it| Arc::ptr_eq(it, old)) else {
            return Ok(Swap::Gone);
        };

        rename()?;
        let new = Arc::new(new);
        let mut sealed = view.sealed.clone();
        sealed[index] = Arc::clone(&new);
        shared.store(view.with_sealed(sealed));
        Ok(Swap::Done(new))
    }

    /// Atomically replaces each old segment that still exists with its new segment, and returns how
    /// many were replaced.
    pub(crate) fn swap_all(&self, pairs: &[(Arc<Sealed>, Arc<Sealed>)]) -> u64 {
        let mut swapped_count = 0;
        self.shared().change(|view| {
            let mut sealed = view.sealed.clone();
            for segment in &mut sealed {
                let Ok(index) = pairs.binary_search_by_key(&segment.base, |(old, _)| old.base)
                else {
                    continue;
                };
                let (old, new) = &pairs[index];
                if Arc::ptr_eq(old, segment) {
                    *segment = Arc::clone(new);
                    swapped_count += 1;
                }
            }
            view.with_sealed(sealed)
        });
        swapped_count
    }

    /// Replaces several adjacent segments with one, if all of them still exist.
    pub(crate) fn swap_run(&self, old: &[Arc<Sealed>], new: Sealed) -> Replacement {
        let is_old_run = |run: &[Arc<Sealed>]| {
            run.iter().zip(old).all(|(segment, old)| Arc::ptr_eq(segment, old))
        };
        let mut replacement = Replacement::SegmentRemoved;
        self.shared().change(|view| {
            let mut sealed = view.sealed.clone();
            if let Some(index) = sealed.windows(old.len()).position(is_old_run) {
                sealed.splice(index..index + old.len(), [Arc::new(new)]);
                replacement = Replacement::Installed;
            }
            view.with_sealed(sealed)
        });
        replacement
    }

    /// If the segment that contains `at` is still active, makes the next append seal it.
    pub fn want_seal(&self, at: Offset) {
        let base = self.view().active.base;
        if base <= at {
            self.shared().to_seal.store(base.get(), Ordering::Release);
        }
    }

    /// One unreadable offset in each segment that was short, missing or visibly damaged when the
    /// log was opened. Later repairs do not change the list.
    #[must_use]
    pub fn damaged_at_open(&self) -> &[Offset] {
        &self.shared().damaged_at_open
    }

    /// Keeps all existing files until the hold is dropped; see [`Hold`].
    #[must_use]
    pub fn hold(&self) -> Hold {
        let kept = Arc::new(Mutex::new(Kept::All));
        let mut holds = self.shared().holds.lock();
        holds.retain(|hold| hold.strong_count() > 0);
        holds.push(Arc::downgrade(&kept));
        Hold { kept }
    }

    /// The lowest offset that any hold needs.
    #[must_use]
    pub fn held_start(&self) -> Option<Offset> {
        match self.shared().kept()? {
            Kept::All => Some(Offset::ZERO),
            Kept::StartingAt(start) => Some(start),
            Kept::Nothing => None,
        }
    }

    /// Whether a hold prevents a trim up to `end`.
    #[must_use]
    pub fn is_held_below(&self, end: Offset) -> bool {
        self.shared().is_held_below(end)
    }

    /// Whether any hold exists.
    pub(crate) fn is_held(&self) -> bool {
        self.shared().is_held()
    }

    /// The log start of the last durable checkpoint.
    pub(crate) fn durable_log_start(&self) -> Offset {
        Offset::new(self.shared().durable_log_start.load(Ordering::Acquire))
    }

    /// Segments that end at or below this offset were sealed as of a durable checkpoint.
    pub(crate) fn durable_sealed_end(&self) -> Offset {
        Offset::new(self.shared().durable_sealed_end.load(Ordering::Acquire))
    }
}

impl Shared {
    pub(crate) fn new(
        dir: PathBuf,
        view: View,
        durable_sealed_end: Offset,
        damaged_at_open: Vec<Offset>,
    ) -> Self {
        let durable_sealed_end = AtomicU64::new(durable_sealed_end.get());
        Self {
            dir,
            view: ArcSwap::from_pointee(view),
            changing: Mutex::new(()),
            durable_sealed_end,
            durable_log_start: AtomicU64::new(0),
            to_seal: AtomicU64::new(NO_SEGMENT),
            holds: Mutex::default(),
            damaged_at_open,
        }
    }

    /// Whether any hold exists.
    pub(crate) fn is_held(&self) -> bool {
        self.kept().is_some()
    }

    pub(crate) fn is_held_below(&self, end: Offset) -> bool {
        self.kept().is_some_and(|kept| kept < Kept::StartingAt(end))
    }

    /// What all holds keep together, if there are any.
    fn kept(&self) -> Option<Kept> {
        self.holds.lock().iter().filter_map(Weak::upgrade).map(|kept| *kept.lock()).min()
    }

    /// Replaces the set of segments with the result of `change`.
    pub(crate) fn change(&self, change: impl FnOnce(&View) -> View) {
        let _guard = self.lock();
        let view = change(&self.view.load());
        self.store(view);
    }

    pub(crate) fn lock(&self) -> parking_lot::MutexGuard<'_, ()> {
        self.changing.lock()
    }

    fn store(&self, view: View) {
        self.view.store(Arc::new(view));
    }

    /// Records that a checkpoint ending in the segment with this base is durable.
    pub(crate) fn advance_durable_sealed_end(&self, active_base: Offset) {
        self.durable_sealed_end.fetch_max(active_base.get(), Ordering::AcqRel);
    }

    /// Records that a checkpoint with this log start is durable.
    pub(crate) fn advance_durable_log_start(&self, log_start: Offset) {
        self.durable_log_start.fetch_max(log_start.get(), Ordering::AcqRel);
    }

    /// Whether the segment that begins at `base` is to be sealed.
    pub(crate) fn is_to_be_sealed(&self, base: Offset) -> bool {
        self.to_seal.load(Ordering::Acquire) == base.get()
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        let view = self.view.load();
        view.sealed_bytes + view.active.read().bytes
    }
}
