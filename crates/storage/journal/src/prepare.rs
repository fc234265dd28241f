//! Prepares the next journal file in advance, and manages the *spares*: purged files that are kept
//! so that they can be recycled.
//!
//! Blocks that have been written once flush several times faster than blocks that are only
//! allocated. A new file is therefore filled with zeros, and a purged file is recycled under a new
//! number. Both operations are slow, so a helper thread performs them while the writer's current
//! file still has space. When flushes are large, writing the zeros would cost as much disk
//! bandwidth as the data and save almost nothing, so the blocks of a new file are only allocated.
//! They are also only allocated when files fill up quickly, because zeros would then be written so
//! often that they delay a noticeable share of the flushes.
//!
//! When files fill up quickly, a purged file keeps its old contents, because they will soon be
//! overwritten. When files fill up slowly, a purged file is zeroed or removed immediately, because
//! it may contain data that has been deleted.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use quipu_disk::{Disk, DiskFile, OpenMode, PAGE_BYTES};
use quipu_runtime::Clock;

use crate::width::{to_u64, to_usize};
use crate::witness::Witness;
use crate::{Config, JournalFileId};

/// The flush size from which new files are no longer zeroed in advance. At this size, writing the
/// zeros costs as much time as it later saves in flushes.
const LARGE_FLUSH_BYTES: u64 = 64 << 10;
/// Limits the disk space of spares: together they may use at most the free space divided by this
/// number.
const FREE_SPACE_DIVISOR: u64 = 8;
/// Interval at which the free space is checked while the helper thread is idle.
const FREE_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A file that is ready to be written. Its name is durable, and it contains zeros or leftover bytes
/// from its previous use.
pub(crate) struct Prepared {
    pub(crate) id: JournalFileId,
    pub(crate) file: Arc<dyn DiskFile>,
    /// The length up to which frames should be written.
    pub(crate) capacity: u64,
    /// Whether the file has no leftover bytes from a previous use.
    is_clean: bool,
}

/// Statistics of the file that was written last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastFile {
    /// Average number of bytes per flush.
    pub(crate) flush_bytes: u64,
    /// Whether the file filled up quickly.
    pub(crate) filled_quickly: bool,
}

pub(crate) struct Preparer {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    file_bytes: u64,
    spares_max: usize,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// The number of the next file to be created.
    next: JournalFileId,
    /// Files to write to next, in order.
    ready: VecDeque<Prepared>,
    /// Whether a file is being created.
    is_creating: bool,
    /// Whether preparing a file in advance failed. There is no retry until the file is needed or
    /// disk space is available again.
    has_failed: bool,
    /// Purged files under their old names.
    spares: VecDeque<JournalFileId>,
    /// Whether files are filling up slowly. If so, the next files must not contain leftover data.
    is_filling_slowly: bool,
    /// Purged files with a lower number must not keep their contents.
    expired_before: JournalFileId,
    /// How the blocks of a new file are initialized.
    new_blocks: Blocks,
    is_stopping: bool,
}

/// The source of the next file.
#[derive(Clone, Copy)]
enum Source {
    Spare { id: JournalFileId, must_erase: bool },
    New(Blocks),
}

/// How the blocks of a new file are initialized.
#[derive(Clone, Copy)]
enum Blocks {
    /// Zeroed in small steps, concurrently with the writer's flushes.
    Zeros,
    /// Zeroed with a single flush, while the writer waits for the file.
    ZerosInOneStep,
    /// Allocated but not written.
    Reserved,
    /// Not allocated, for lack of disk space. The file grows as it is written.
    Missing,
}

impl Preparer {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        config: &Config,
        next: JournalFileId,
        spares: Vec<JournalFileId>,
    ) -> Self {
        let state = State {
            next,
            ready: VecDeque::new(),
            is_creating: false,
            has_failed: false,
            spares: spares.into(),
            is_filling_slowly: false,
            expired_before: JournalFileId::new(0),
            new_blocks: Blocks::Zeros,
            is_stopping: false,
        };
        Self {
            disk,
            dir,
            file_bytes: config.file_bytes,
            spares_max: config.recycled_files_max,
            state: Mutex::new(state),
            changed: Condvar::new(),
        }
    }

    pub(crate) fn path(&self, id: JournalFileId) -> PathBuf {
        self.dir.join(id.file_name())
    }

    /// Durably records that a file is the newest in use.
    pub(crate) fn write_witness(&self, witness: Witness) -> io::Result<()> {
        witness.write(&*self.disk, &self.dir)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Takes the next file, creating it now if none is ready. At a start there is no `last` file.
    /// A spare is then reused without being erased, and a new file is zeroed.
    pub(crate) fn take(&self, last: Option<LastFile>) -> io::Result<Prepared> {
        let mut state = self.state();
        if let Some(LastFile { flush_bytes, filled_quickly }) = last {
            let is_busy = filled_quickly || flush_bytes >= LARGE_FLUSH_BYTES;
            state.new_blocks = if is_busy { Blocks::Reserved } else { Blocks::Zeros };
            state.is_filling_slowly = !filled_quickly;
        }

        while state.ready.is_empty() && state.is_creating {
            self.changed.wait(&mut state);
        }
        let prepared = match state.ready.pop_front() {
            Some(prepared) => prepared,
            None => self.make_next(&mut state, Self::make_or_grow)?,
        };

        state.has_failed = false;
        self.changed.notify_all();
        Ok(prepared)
    }

    /// Requests a file without leftover data, and returns whether one is ready. Prepared files with
    /// leftover data become spares again.
    pub(crate) fn request_clean(&self) -> bool {
        let mut state = self.state();
        state.is_filling_slowly = true;
        let ready = std::mem::take(&mut state.ready);
        let (clean, used): (VecDeque<_>, VecDeque<_>) =
            ready.into_iter().partition(|ready| ready.is_clean);
        state.ready = clean;
        state.spares.extend(used.iter().map(|used| used.id));
        self.changed.notify_all();
        !state.ready.is_empty()
    }

    /// From now on, a purged file below `end` is erased or removed, however fast files fill up.
    pub(crate) fn expire_before(&self, end: JournalFileId) {
        self.state().expired_before = end;
        self.changed.notify_all();
    }

    /// Whether all files below `end` are erased or removed.
    pub(crate) fn has_cleared(&self, end: JournalFileId) -> bool {
        // A spare gets a higher number before it is erased, so during its preparation the directory
        // looks cleared although it is not. Holding the lock keeps a preparation from starting.
        let state = self.state();
        if state.is_creating || state.has_failed {
            return false;
        }

        // After an error nothing is known to be cleared, and the writer checks again later.
        let Ok(entries) = self.disk.read_dir(&self.dir) else { return false };
        entries
            .iter()
            .filter_map(|entry| JournalFileId::from_file_name(&entry.name))
            .all(|id| id >= end)
    }

    /// Creates the next file with `make`. The lock is released while `make` runs.
    fn make_next(
        &self,
        state: &mut MutexGuard<'_, State>,
        make: fn(&Self, JournalFileId, Source) -> io::Result<Prepared>,
    ) -> io::Result<Prepared> {
        let id = state.next;
        let source = state.take_source();

        state.is_creating = true;
        let result = MutexGuard::unlocked(state, || make(self, id, source));
        state.is_creating = false;

        if result.is_ok() {
            state.next = id.next();
        }
        result
    }

    /// Accepts purged files for recycling. The journal frames that freed these files must already
    /// be durable.
    pub(crate) fn recycle(&self, files: Vec<JournalFileId>) {
        let mut state = self.state();
        state.spares.extend(files);
        state.has_failed = false;
        self.changed.notify_all();
    }

    /// Releases the space after the last frame of a file that will never be written again.
    pub(crate) fn shorten(&self, id: JournalFileId, end: u64) {
        if let Err(error) = self.try_shorten(id, end) {
            tracing::warn!(file = %id, %error, "cannot shorten a journal file that ends in a torn write");
        }
    }

    fn try_shorten(&self, id: JournalFileId, end: u64) -> io::Result<()> {
        let file = self.disk.open(&self.path(id), OpenMode::ReadWrite)?;
        // Keep whole pages, so that durable data is not rewritten.
        let end = end.next_multiple_of(to_u64(PAGE_BYTES));
        if end < file.len()? {
            file.set_len(end)?;
            // Flush the new length. No later start shortens this file, so if the truncation
            // were lost, the file would keep its full length.
            file.sync_data()?;
        }
        Ok(())
    }

    /// The body of the helper thread. Prepares the next file and removes excess spares until it is
    /// stopped.
    pub(crate) fn run(&self) {
        loop {
            while self.step() {}
            let mut state = self.state();
            if state.is_stopping {
                return;
            }
            if state.wants_next() || state.spares.len() > self.spares_max {
                continue;
            }

            if state.spares.is_empty() && !state.has_failed {
                self.changed.wait(&mut state);
                continue;
            }
            // Other writers may fill the disk or free space in the meantime.
            self.changed.wait_for(&mut state, FREE_SPACE_POLL_INTERVAL);
            if self.has_free_space() {
                state.has_failed = false;
            }
        }
    }

    fn has_free_space(&self) -> bool {
        self.disk.free_space(&self.dir).is_ok_and(|space| space.free > self.file_bytes)
    }

    /// Whether `bytes` are known not to fit. An attempt to allocate them would take the last free
    /// byte before it fails, and a concurrent write to a growing file would then stop the node.
    fn lacks_space_for(&self, bytes: u64) -> bool {
        self.disk.free_space(&self.dir).is_ok_and(|space| space.total > 0 && space.free < bytes)
    }

    /// How many purged files may be kept without erasing them. The number shrinks as the free disk
    /// space shrinks.
    fn spares_allowed(&self, is_filling_slowly: bool) -> usize {
        if is_filling_slowly {
            return 0;
        }
        let Ok(space) = self.disk.free_space(&self.dir) else { return self.spares_max };
        let affordable_files = space.free / FREE_SPACE_DIVISOR / self.file_bytes;
        usize::try_from(affordable_files).unwrap_or(usize::MAX).min(self.spares_max)
    }

    pub(crate) fn stop(&self) {
        self.state().is_stopping = true;
        self.changed.notify_all();
    }

    /// Does one step of the helper thread's work: prepares a file or removes a spare. Returns
    /// whether there was any work.
    pub(crate) fn step(&self) -> bool {
        let mut state = self.state();
        if state.is_stopping {
            return false;
        }

        if state.wants_next() {
            match self.make_next(&mut state, Self::make) {
                Ok(prepared) => state.ready.push_back(prepared),
                Err(error) => {
                    let file = state.next;
                    tracing::warn!(%file, %error, "cannot prepare the next journal file");
                    state.has_failed = true;
                }
            }
            self.changed.notify_all();
            return true;
        }

        let Some(spare) = self.take_unwanted_spare(&mut state) else { return false };
        drop(state);
        self.discard(spare);
        true
    }

    /// Takes a spare that has expired, or else the newest spare if there are too many.
    fn take_unwanted_spare(&self, state: &mut State) -> Option<JournalFileId> {
        if let Some(index) = state.spares.iter().position(|id| *id < state.expired_before) {
            return state.spares.remove(index);
        }
        if state.spares.is_empty()
            || state.spares.len() <= self.spares_allowed(state.is_filling_slowly)
        {
            return None;
        }
        state.spares.pop_back()
    }

    fn discard(&self, spare: JournalFileId) {
        quipu_failpoint::hit("journal.discard.before");
        let removed = self.disk.remove_file(&self.path(spare));
        quipu_failpoint::hit("journal.discard.after");
        // If the name reappears after a power cut, recovery finds the file to be free again.
        if let Err(error) = removed.and_then(|()| self.disk.sync_dir(&self.dir)) {
            tracing::warn!(file = %spare, %error, "cannot remove a purged journal file");
        }
    }

    /// Creates a file while the writer is waiting for it. If the disk is too full to allocate the
    /// whole file, creates an empty file that grows as it is written, although such a file is
    /// slower to write.
    fn make_or_grow(&self, id: JournalFileId, source: Source) -> io::Result<Prepared> {
        // A waiting writer does not flush, so small steps would only make it wait longer.
        let source = match source {
            Source::New(Blocks::Zeros) => Source::New(Blocks::ZerosInOneStep),
            Source::New(_) | Source::Spare { .. } => source,
        };
        match self.make(id, source) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::warn!(file = %id, "not enough disk space for a whole journal file: it will grow as it is written");
                self.make(id, Source::New(Blocks::Missing))
            }
            result => result,
        }
    }

    fn make(&self, id: JournalFileId, source: Source) -> io::Result<Prepared> {
        let path = self.path(id);
        let (file, is_clean) = match source {
            Source::Spare { id: spare, must_erase } => match self.rename_spare(spare, &path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    (self.create(&path, Blocks::Zeros)?, true)
                }
                Err(error) => return Err(error),
                Ok(file) => {
                    if must_erase {
                        erase(&*file)?;
                    }
                    (file, must_erase)
                }
            },
            Source::New(blocks) => (self.create(&path, blocks)?, true),
        };

        let capacity = file.len()?.max(self.file_bytes);
        Ok(Prepared { id, file, capacity, is_clean })
    }

    fn rename_spare(&self, spare: JournalFileId, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        quipu_failpoint::hit("journal.recycle.rename.before");
        self.disk.rename(&self.path(spare), path)?;
        quipu_failpoint::hit("journal.recycle.sync-dir.before");
        // The rename must be durable before the first new byte is written, or the old name could
        // refer to the new data.
        self.disk.sync_dir(&self.dir)?;
        quipu_failpoint::hit("journal.recycle.sync-dir.after");

        let file: Arc<dyn DiskFile> = self.disk.open(path, OpenMode::ReadWrite)?.into();
        let bytes = file.len()?;
        // A file that stays short grows as it is written.
        if bytes < self.file_bytes && !self.lacks_space_for(self.file_bytes - bytes) {
            fill_zeros(&*file, bytes, self.file_bytes)?;
        }
        Ok(file)
    }

    fn create(&self, path: &Path, blocks: Blocks) -> io::Result<Arc<dyn DiskFile>> {
        let temporary = path.with_extension("new");
        if self.disk.exists(&temporary)? {
            self.disk.remove_file(&temporary)?;
        }
        if !matches!(blocks, Blocks::Missing) && self.lacks_space_for(self.file_bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        quipu_failpoint::hit("journal.create.before");
        let file: Arc<dyn DiskFile> = self.disk.open(&temporary, OpenMode::CreateNew)?.into();
        quipu_failpoint::hit("journal.create.fill.before");
        let filled = match blocks {
            Blocks::Zeros => fill_zeros(&*file, 0, self.file_bytes),
            Blocks::ZerosInOneStep => {
                file.fill_zero(0, self.file_bytes).and_then(|()| file.sync_all())
            }
            Blocks::Reserved => file.reserve(self.file_bytes).and_then(|()| file.sync_all()),
            Blocks::Missing => file.sync_all(),
        };
        if let Err(error) = filled {
            // Release the space. If the removal fails, the next start removes the file.
            let _ = self.disk.remove_file(&temporary);
            return Err(error);
        }

        quipu_failpoint::hit("journal.create.rename.before");
        self.disk.rename(&temporary, path)?;
        quipu_failpoint::hit("journal.create.sync-dir.before");
        self.disk.sync_dir(&self.dir)?;
        quipu_failpoint::hit("journal.create.sync-dir.after");
        Ok(file)
    }
}

/// Number of bytes filled per step, unless flushes are slow.
const STEP_BYTES: u64 = 2 << 20;
/// The duration of a flush from which larger steps are tried.
const SLOW_FLUSH: Duration = Duration::from_millis(500);

/// Zeroes the leftover data from a file's previous use. There is usually little of it.
fn erase(file: &dyn DiskFile) -> io::Result<()> {
    let bytes = file.len()?;
    let mut contents = Vec::new();
    let mut used: Option<Range<u64>> = None;
    for at in (0..bytes).step_by(to_usize(STEP_BYTES)) {
        let end = bytes.min(at + STEP_BYTES);
        contents.resize(to_usize(end - at), 0);
        // A part that cannot be read may hold data, so it is overwritten too.
        let read = file.read_exact_at(&mut contents, at);
        if read.is_err() || contents.iter().any(|byte| *byte != 0) {
            used.get_or_insert(at..end).end = end;
        }
    }

    let Some(used) = used else { return Ok(()) };
    fill_zeros(file, used.start, used.end)
}

/// Fills a range of the file with zeros. The zeros are written and flushed in small steps, so that
/// the writer's flushes never wait behind a large amount of unflushed data.
fn fill_zeros(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    let mut at = from;
    let mut step_bytes = STEP_BYTES;
    let mut fastest = Duration::MAX;
    while at < to {
        let end = to.min(at + step_bytes);
        let started_at = Clock::thread_instant();
        file.fill_zero(at, end)?;
        file.sync_data()?;
        at = end;

        let took = started_at.elapsed();
        fastest = fastest.min(took);
        step_bytes = next_step_bytes(step_bytes, took, fastest);
    }
    file.sync_all()
}

/// Steps grow while flushes are slow regardless of their size. Small steps would then take minutes,
/// and would not shorten the writer's waits.
fn next_step_bytes(step_bytes: u64, took: Duration, fastest: Duration) -> u64 {
    let is_slow_at_any_size = took >= SLOW_FLUSH && took < fastest + fastest / 2;
    if is_slow_at_any_size { 2 * step_bytes } else { STEP_BYTES }
}

impl State {
    /// Takes the oldest spare as the source of the next file. Without a spare, the file is new.
    fn take_source(&mut self) -> Source {
        let Some(id) = self.spares.pop_front() else { return Source::New(self.new_blocks) };
        Source::Spare { id, must_erase: self.is_filling_slowly || id < self.expired_before }
    }

    /// Whether another file should be prepared. One prepared file is normally enough. The exception
    /// is when files fill up slowly and there is a purged file: that file is erased and prepared as
    /// well, so that its old contents do not remain on disk.
    fn wants_next(&self) -> bool {
        let has_enough = match self.ready.len() {
            0 => false,
            1 => !self.is_filling_slowly || self.spares.is_empty(),
            _ => true,
        };
        !has_enough && !self.is_creating && !self.has_failed
    }
}

#[cfg(test)]
mod tests {
    use quipu_disk::{Faults, FaultyDisk};

    use super::*;

    const FILE_BYTES: u64 = 2 * STEP_BYTES;

    fn preparer_on(disk: &FaultyDisk) -> Preparer {
        let dir = PathBuf::from("/journal");
        disk.create_dir_all(&dir).unwrap();
        let config = Config { file_bytes: FILE_BYTES, ..Config::default() };
        Preparer::new(Arc::new(disk.clone()), dir, &config, JournalFileId::FIRST, Vec::new())
    }

    #[test]
    fn a_file_that_the_writer_waits_for_is_durable_after_one_flush() {
        let disk = FaultyDisk::new(1, Faults::default());
        let preparer = preparer_on(&disk);
        let prepared = preparer.take(None).unwrap();
        assert_eq!(disk.syncs(), 1);

        let file = disk.power_cut().open(&preparer.path(prepared.id), OpenMode::Read).unwrap();
        assert_eq!(file.len().unwrap(), FILE_BYTES);
    }

    #[test]
    fn new_files_are_not_zeroed_while_files_fill_up_quickly() {
        let flushes_to_prepare = |filled_quickly| {
            let disk = FaultyDisk::new(1, Faults::default());
            let preparer = preparer_on(&disk);
            preparer.take(Some(LastFile { flush_bytes: 1 << 10, filled_quickly })).unwrap();
            let before = disk.syncs();
            assert!(preparer.step());
            disk.syncs() - before
        };

        assert_eq!(flushes_to_prepare(true), 1);
        assert!(flushes_to_prepare(false) > 1, "zeros are flushed in steps");
    }

    #[test]
    fn steps_grow_only_while_flushes_are_slow_at_any_size() {
        let step = 2 * STEP_BYTES;
        let fast = Duration::from_millis(5);
        let slow = Duration::from_secs(3);

        assert_eq!(next_step_bytes(step, slow, slow), 2 * step);
        assert_eq!(next_step_bytes(step, slow * 2, slow), STEP_BYTES);
        assert_eq!(next_step_bytes(step, fast, fast), STEP_BYTES);
    }
}
