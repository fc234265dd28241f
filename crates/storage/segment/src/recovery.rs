//! Opens a log at a checkpoint. Data beyond the checkpoint is removed. Missing data is represented
//! by a *placeholder*: a damaged segment that is never served and can be repaired like any other
//! damaged segment.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_disk::{Disk, OpenMode};
use quipu_types::Offset;

use crate::active::Active;
use crate::config::Config;
use crate::error::{FileFailure, OpenError, ScanError};
use crate::file_name::{self, Kind, exists};
use crate::handover::{self, HandoverDirState};
use crate::index_file::{self, Summary};
use crate::log::{DirState, LogEnd};
use crate::metrics;
use crate::open_files::SegmentFile;
use crate::prefix;
use crate::scan;
use crate::sealed::{BYTES_MAX, Sealed};
use crate::view::View;
use crate::window::{READ_AHEAD_BYTES, Window};

/// The state of a recovered log.
pub(crate) struct Recovered {
    pub(crate) view: View,
    pub(crate) dir_state: DirState,
    /// Whether recovery removed files. Until the directory is flushed, a power cut could restore
    /// those files.
    pub(crate) is_dir_dirty: bool,
    pub(crate) handover_dirs: HandoverDirState,
    /// The last offset of each segment that was found to be damaged.
    pub(crate) damaged: Vec<Offset>,
}

/// Why an attempt to open a log did not complete.
enum Interrupted {
    /// No file holds these offsets.
    Gap(Range<Offset>),
    Failed(FileFailure),
}

impl From<FileFailure> for Interrupted {
    fn from(failure: FileFailure) -> Self {
        Self::Failed(failure)
    }
}

/// What to do with the files of a directory. The plan is computed before any file is changed.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    /// The sealed segments to keep.
    sealed: Vec<SealedFile>,
    active_base: Offset,
    /// `None` if the active segment is empty.
    active_file: Option<ActiveFile>,
    remove: Vec<(Offset, Kind)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SealedFile {
    base: Offset,
    /// The base of the next segment.
    next: Offset,
    found_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ActiveFile {
    checkpoint_bytes: u64,
    found_bytes: u64,
}

/// The files in a log's directory.
#[derive(Debug, Default)]
struct Listing {
    /// The size of each log file, by its base offset.
    logs: BTreeMap<Offset, u64>,
    names: BTreeSet<(Offset, Kind)>,
    handover_dirs: HandoverDirState,
}

/// Opens the segments in `dir` as of a checkpoint.
pub(crate) fn recover(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    config: &Config,
    log_start: Offset,
    end: LogEnd,
) -> Result<Recovered, OpenError> {
    if exists(&**disk, dir)? {
        prefix::resume(&**disk, dir)?;
    }

    let opener = Opener { disk, dir, config };
    let mut has_placeholders = false;
    // The loop repeats only after it has created a placeholder file in a gap, so it terminates.
    let (listing, plan, sealed) = loop {
        let listing = Listing::read(&**disk, dir)?;
        let opened = Plan::new(&listing, log_start, end)
            .and_then(|plan| Ok((opener.open_sealed(&plan)?, plan)));
        match opened {
            Ok((sealed, plan)) => break (listing, plan, sealed),
            Err(Interrupted::Gap(gap)) => opener.create_placeholders(&listing, gap)?,
            Err(Interrupted::Failed(failure)) => return Err(failure.into()),
        }
        has_placeholders = true;
    };

    let mut damaged = Vec::new();
    for segment in &sealed {
        let has_expected_size = listing.logs.get(&segment.base) == Some(&segment.bytes);
        if segment.max_timestamp.is_none() || !has_expected_size {
            damaged.push(Offset::new(segment.next.get() - 1));
        }
    }

    let active = opener.open_active(&plan, end)?;

    for (base, kind) in &plan.remove {
        quipu_failpoint::hit("segment.recover.remove.before");
        let path = file_name::path(dir, *base, *kind);
        disk.remove_file(&path).map_err(|error| FileFailure::new("remove", &path, error))?;
    }

    let is_dir_dirty = has_placeholders || !plan.remove.is_empty();
    let view = View::new(sealed, Arc::new(active));
    // An existing directory may have been created by a process that was killed before flushing it.
    let dir_state = if exists(&**disk, dir)? { DirState::Unflushed } else { DirState::Missing };
    Ok(Recovered { view, dir_state, is_dir_dirty, handover_dirs: listing.handover_dirs, damaged })
}

impl Listing {
    fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, FileFailure> {
        let mut listing = Self::default();
        if !exists(disk, dir)? {
            return Ok(listing);
        }

        let entries = disk.read_dir(dir).map_err(|error| FileFailure::new("list", dir, error))?;
        listing.handover_dirs =
            handover::dir_state(entries.iter().map(|entry| entry.name.as_str()));
        for entry in entries {
            let Some((base, kind)) = file_name::parse(&entry.name) else { continue };
            listing.names.insert((base, kind));
            if kind == Kind::Log {
                listing.logs.insert(base, entry.bytes);
            }
        }
        Ok(listing)
    }

    /// The base offset of the segment that held `offset`, if any of that segment's files remains.
    /// Otherwise returns `offset`.
    fn base_of(&self, offset: Offset) -> Offset {
        self.names.iter().map(|(base, _)| *base).rfind(|base| *base <= offset).unwrap_or(offset)
    }
}

impl Plan {
    fn new(listing: &Listing, log_start: Offset, end: LogEnd) -> Result<Self, Interrupted> {
        if log_start >= end.next {
            // No data is retained: any existing file was trimmed or never reached a checkpoint.
            let remove = listing.names.iter().copied().collect();
            return Ok(Self {
                sealed: Vec::new(),
                active_base: end.next,
                active_file: None,
                remove,
            });
        }

        let mut active_base = end.segment;
        let mut active_file = None;
        if end.bytes > 0 {
            let Some(&found_bytes) = listing.logs.get(&end.segment) else {
                return Err(Interrupted::Gap(end.segment..end.next));
            };
            if found_bytes >= end.bytes {
                active_file = Some(ActiveFile { checkpoint_bytes: end.bytes, found_bytes });
            } else {
                // Nothing can be appended to a file that is too short, so it counts as sealed.
                active_base = end.next;
            }
        }

        let sealed = Self::kept_sealed(listing, log_start, active_base);
        let start = sealed.first().map_or(active_base, |first| first.base);
        if start > log_start {
            return Err(Interrupted::Gap(listing.base_of(log_start)..start));
        }

        let mut kept_files: BTreeSet<(Offset, Kind)> = BTreeSet::new();
        for segment in &sealed {
            kept_files.extend(Kind::SEALED.map(|kind| (segment.base, kind)));
        }
        if active_file.is_some() {
            kept_files.insert((active_base, Kind::Log));
        }
        let remove = listing.names.difference(&kept_files).copied().collect();
        Ok(Self { sealed, active_base, active_file, remove })
    }

    /// Sealed segments that hold something at or above the log start.
    fn kept_sealed(listing: &Listing, log_start: Offset, active_base: Offset) -> Vec<SealedFile> {
        let mut sealed = Vec::new();
        let mut logs = listing.logs.range(..active_base).peekable();
        while let Some((&base, &found_bytes)) = logs.next() {
            let next = logs.peek().map_or(active_base, |(next_base, _)| **next_base);
            if next > log_start {
                sealed.push(SealedFile { base, next, found_bytes });
            }
        }
        sealed
    }
}

/// Opens segments one by one.
struct Opener<'a> {
    disk: &'a Arc<dyn Disk>,
    dir: &'a Path,
    config: &'a Config,
}

impl Opener<'_> {
    fn file(&self, base: Offset) -> SegmentFile {
        segment_file(self.disk, self.dir, self.config, base)
    }

    fn path(&self, base: Offset) -> PathBuf {
        file_name::path(self.dir, base, Kind::Log)
    }

    /// Creates a placeholder for each lost segment of a gap. The remaining index files show where
    /// the segments began. Placeholders need no flush, because the next open finds the gap again.
    fn create_placeholders(
        &self,
        listing: &Listing,
        gap: Range<Offset>,
    ) -> Result<(), FileFailure> {
        let dir = self.dir.display();
        let start = gap.start;
        let end = gap.end;
        tracing::error!(%dir, %start, %end, "no file contains these offsets; treating them as damaged");

        let known_bases =
            listing.names.iter().map(|(base, _)| *base).filter(|base| gap.contains(base));
        let bases: BTreeSet<Offset> = known_bases.chain([gap.start]).collect();
        // The first placeholder is created last, so that after an interruption the next open still
        // finds a gap.
        for base in bases.into_iter().rev() {
            if base == start || !listing.logs.contains_key(&base) {
                handover::create_damaged_placeholder(&**self.disk, self.dir, base)?;
            }
        }
        Ok(())
    }

    fn open_sealed(&self, plan: &Plan) -> Result<Vec<Arc<Sealed>>, Interrupted> {
        plan.sealed.iter().map(|file| self.open_one(*file)).collect()
    }

    fn open_one(&self, file: SealedFile) -> Result<Arc<Sealed>, Interrupted> {
        let SealedFile { base, next, found_bytes } = file;
        let path = self.path(base);
        let summary = index_file::read_summary(&**self.disk, &path)
            .map_err(|error| FileFailure::new("read the index of", &path, error))?
            // Ignore an index from before a crash. It may describe a longer segment than the
            // segment that was sealed later under the same name.
            .filter(|summary| summary.base == base && summary.next == next)
            .filter(|summary| (found_bytes..=BYTES_MAX).contains(&summary.bytes));

        // A file that is too short keeps its recorded length, so reads of the lost part fail.
        let (bytes, max_timestamp) = match summary {
            Some(Summary { bytes, max_timestamp, .. }) => (bytes, Some(max_timestamp)),
            None => (found_bytes, None),
        };
        if found_bytes < bytes {
            tracing::error!(segment = %path.display(), found_bytes, bytes, "segment is too short");
        }

        let file = Arc::new(self.file(base));
        let index_interval = self.config.index_interval_bytes.into();
        let mut sealed = Sealed { base, next, bytes, max_timestamp, file, index_interval };
        if max_timestamp.is_none() {
            self.reindex(&mut sealed)?;
        }
        Ok(Arc::new(sealed))
    }

    /// Rebuilds an index that is missing, damaged or stale.
    fn reindex(&self, sealed: &mut Sealed) -> Result<(), Interrupted> {
        metrics::count_index_rebuilt();
        let path = self.path(sealed.base);
        tracing::warn!(segment = %path.display(), "index is missing or damaged, rebuilding it");

        let fail = |operation, error| FileFailure::new(operation, &path, error);
        let open = sealed.file.open().map_err(|error| fail("open", error))?;
        let mut window = Window::new(&*open.file, &path, sealed.bytes, READ_AHEAD_BYTES);
        let (index, reached) =
            match scan::index_all(&mut window, sealed.base, sealed.index_interval) {
                Ok(scanned) => scanned,
                Err(ScanError::Io(failure)) => return Err(failure.into()),
                // Reads of this segment will return an error. The rest of the log stays usable.
                Err(ScanError::Corruption(error)) => {
                    tracing::error!(segment = %path.display(), %error, "segment is damaged");
                    return Ok(());
                }
            };

        if sealed.base < reached && reached < sealed.next {
            return Err(Interrupted::Gap(reached..sealed.next));
        }
        if reached != sealed.next {
            tracing::error!(segment = %path.display(), %reached, "segment ends at the wrong offset");
            return Ok(());
        }

        sealed.max_timestamp = index.max_timestamp;
        let summary = sealed.summary().expect("a segment that ends after its base has a batch");
        index_file::write(&**self.disk, &path, &summary, &index)
            .map_err(|error| fail("write the index of", error))?;
        Ok(())
    }

    fn open_active(&self, plan: &Plan, end: LogEnd) -> Result<Active, OpenError> {
        let file = self.file(plan.active_base);
        let index_interval = self.config.index_interval_bytes.into();
        let Some(ActiveFile { checkpoint_bytes, found_bytes }) = plan.active_file else {
            return Ok(Active::empty(plan.active_base, file, index_interval));
        };
        if found_bytes > checkpoint_bytes {
            self.truncate(file.path(), checkpoint_bytes)?;
        }
        Ok(Active::recovered(plan.active_base, file, index_interval, checkpoint_bytes, end.next))
    }

    /// Truncates data that no checkpoint covers. The truncation is not flushed: if a power cut
    /// undoes it while the segment is active, the next open repeats it.
    fn truncate(&self, path: &Path, bytes: u64) -> Result<(), FileFailure> {
        let file = self
            .disk
            .open(path, OpenMode::ReadWrite)
            .map_err(|error| FileFailure::new("open", path, error))?;
        quipu_failpoint::hit("segment.recover.cut.before");
        file.set_len(bytes).map_err(|error| FileFailure::new("cut", path, error))?;
        quipu_failpoint::hit("segment.recover.cut.after");
        Ok(())
    }
}

/// The handle of a segment's file.
pub(crate) fn segment_file(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    config: &Config,
    base: Offset,
) -> SegmentFile {
    let path = file_name::path(dir, base, Kind::Log);
    SegmentFile::new(Arc::clone(disk), path, config.open_files.clone())
}
