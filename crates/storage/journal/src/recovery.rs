//! Rebuilds the journal's state from its files. Bytes known to have been durable are never
//! truncated.
//!
//! - Every file in use begins with a *start frame*, which lists the older files that are still
//!   needed and where they end. Recovery uses the list of the newest file whose start frame is
//!   intact. The listed files must be intact.
//! - In the newest file, the first bad frame is treated as a torn write and ends the log. However,
//!   each frame records how far the file had been flushed. If a later frame shows that the bad
//!   frame had been flushed, the bad frame is damage. On damage, recovery fails and truncates
//!   nothing.
//! - Frames left over from before the file was recycled are ignored.
//! - Data that may exist only in the page cache is rewritten and flushed.
//! - Writing then continues in the newest file. If any part of that file looks torn, writing
//!   continues in a new file instead, because nothing is ever written after a torn frame in the
//!   same file.
//! - A separate file, `NEWEST` (the *witness*), records the newest file's number and length, so
//!   recovery notices if the newest file is missing or too short.

mod replay;
mod runs;
mod salvage;
mod scan;

pub(crate) use self::salvage::{Gap, Salvage, salvage};
pub use self::salvage::{LostEntries, SalvagedJournal};
pub(crate) use self::scan::later_frames;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_disk::{Disk, DiskFile, OpenMode, PAGE_BYTES};
use quipu_types::ShardId;

use self::replay::{Replay, Stop};
use self::runs::Runs;
use self::scan::DamagedTail;
use crate::frame::{FORMAT_VERSION, Frame, Kind};
use crate::index::Index;
use crate::ledger::Ledger;
use crate::shared::OpenFiles;
use crate::width::{to_u64, to_usize};
use crate::witness::{self, Witness};
use crate::{Damage, JournalFileId, JournalPosition, OpenError, RecoveryReport};

/// The recovered state that is needed to open the journal.
pub(crate) struct Recovered {
    pub(crate) ledger: Ledger,
    pub(crate) indexes: BTreeMap<ShardId, Index>,
    pub(crate) files: OpenFiles,
    /// The newest file, or `None` in a new journal.
    pub(crate) newest: Option<Newest>,
    /// Files without live entries.
    pub(crate) spares: Vec<JournalFileId>,
    /// A file number that has never been used.
    pub(crate) next: JournalFileId,
    pub(crate) report: RecoveryReport,
}

/// The file that was being written when the previous process exited.
pub(crate) struct Newest {
    pub(crate) id: JournalFileId,
    /// The position after the file's last frame. Everything before this position is durable.
    pub(crate) end: u64,
    /// The state needed to continue writing, or `None` if a write was torn, in which case the file
    /// is never written again.
    pub(crate) resumed: Option<Resumed>,
}

/// The state needed to continue writing a file.
pub(crate) struct Resumed {
    pub(crate) file: Arc<dyn DiskFile>,
    /// The length of the file.
    pub(crate) bytes: u64,
    /// The position after the file's start frame.
    pub(crate) start_frame_end: u64,
    /// The existing content of the page in which the next write begins.
    pub(crate) page: Vec<u8>,
}

/// Recovers the journal in `dir`. Recovery is safe to repeat, because none of its changes on disk
/// affects the recovered state.
pub(crate) fn recover(disk: &dyn Disk, dir: &Path) -> Result<Recovered, OpenError> {
    rebuild(&JournalDir { disk, dir, is_read_only: false })
}

/// Reports what [`Journal::open`](crate::Journal::open) would find in `dir`. It changes nothing and
/// takes no lock, so it may see partial writes of a running journal.
///
/// # Errors
/// The errors with which opening the journal would fail.
pub fn inspect(disk: &dyn Disk, dir: &Path) -> Result<RecoveryReport, OpenError> {
    rebuild(&JournalDir { disk, dir, is_read_only: true }).map(|recovered| recovered.report)
}

fn rebuild(journal_dir: &JournalDir<'_>) -> Result<Recovered, OpenError> {
    let ids = journal_dir.list()?;
    let mut report = RecoveryReport::default();
    let mut replay = Replay::default();
    let mut indexes = BTreeMap::new();
    let mut newest = None;

    let newest_file = journal_dir.find_newest(&ids, &mut report)?;
    let reached = newest_file.as_ref().map(|(id, bytes)| Witness::of(*id, bytes));
    if let Some(Witness { file, bytes }) = journal_dir.lost_newest(reached)? {
        return Err(OpenError::NewestLost { path: journal_dir.path(file), bytes });
    }

    if let Some((newest_id, bytes)) = newest_file {
        journal_dir.replay_sealed(newest_id, &bytes, &mut replay)?;
        let end = journal_dir.replay_newest(newest_id, &bytes, &mut replay, &mut report)?;
        journal_dir.rewrite_unflushed_tail(newest_id, &bytes, replay.durable_end, end)?;

        let is_torn = report.torn.is_some() || !report.ambiguous.is_empty();
        let resumed = if is_torn || journal_dir.is_read_only {
            replay.ledger.seal(newest_id, end);
            None
        } else {
            Some(journal_dir.resume(newest_id, &bytes, end)?)
        };
        newest = Some(Newest { id: newest_id, end, resumed });

        indexes = build_indexes(&replay.ledger, std::mem::take(&mut replay.found))?;
        // Drop the files without live entries. This is safe because the frames that freed those
        // files are durable. The newest file is always kept. Even if writing does not continue in
        // the newest file, it can be freed only after the next file has a start frame.
        replay.ledger.files.retain(|id, file| *id == newest_id || !file.live_ranges.is_empty());
    }

    report.files = replay.ledger.files.values().filter(|file| !file.live_ranges.is_empty()).count();
    report.entries = indexes.values().map(|index| to_u64(index.len())).sum();
    report.bytes = replay.bytes;
    report.groups = replay.ledger.groups.len();

    let (needed, spares): (BTreeSet<_>, BTreeSet<_>) =
        ids.iter().copied().partition(|id| replay.ledger.files.contains_key(id));
    let files = journal_dir.open_all(&needed, &replay.ledger)?;
    let next = ids.last().map_or(JournalFileId::FIRST, |id| id.next());
    let spares = spares.into_iter().collect();
    Ok(Recovered { ledger: replay.ledger, indexes, files, newest, spares, next, report })
}

/// Builds each Raft group's index. Fails if an entry that should be live was not found in any file.
fn build_indexes(
    ledger: &Ledger,
    mut found: BTreeMap<ShardId, Runs>,
) -> Result<BTreeMap<ShardId, Index>, OpenError> {
    let mut indexes = BTreeMap::new();
    for (shard, group) in &ledger.groups {
        let runs = found.remove(shard).unwrap_or_default();
        let index = runs.into_index(group.live).map_err(|index| {
            let unknown_file = JournalFileId::new(0);
            let file = ledger.file_of(*shard, index).unwrap_or(unknown_file);
            OpenError::Missing { file, shard: *shard, index }
        })?;
        indexes.insert(*shard, index);
    }
    Ok(indexes)
}

struct JournalDir<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    /// Read-only mode, in which nothing is written or removed.
    is_read_only: bool,
}

impl JournalDir<'_> {
    fn path(&self, id: JournalFileId) -> PathBuf {
        self.dir.join(id.file_name())
    }

    /// Lists all journal files in order. Removes the files whose creation was never finished,
    /// except in read-only mode.
    fn list(&self) -> Result<Vec<JournalFileId>, OpenError> {
        let entries =
            self.disk.read_dir(self.dir).map_err(|error| io_error("list", self.dir, error))?;
        let mut ids = Vec::new();
        for entry in entries.into_iter().filter(|entry| !entry.is_dir) {
            if let Some(id) = JournalFileId::from_file_name(&entry.name) {
                ids.push(id);
            } else if entry.name.ends_with(".new") && !self.is_read_only {
                let path = self.dir.join(&entry.name);
                self.disk
                    .remove_file(&path)
                    .map_err(|error| io_error("remove unfinished", &path, error))?;
            }
        }
        ids.sort_unstable();
        Ok(ids)
    }

    fn exists(&self, path: &Path) -> Result<bool, OpenError> {
        self.disk.exists(path).map_err(|error| io_error("look up", path, error))
    }

    fn load(&self, id: JournalFileId) -> Result<Vec<u8>, OpenError> {
        load(self.disk, &self.path(id)).map_err(|error| io_error("read", &self.path(id), error))
    }

    /// The newest file that has a start frame. Newer files were prepared but never durably written
    /// to.
    fn find_newest(
        &self,
        ids: &[JournalFileId],
        report: &mut RecoveryReport,
    ) -> Result<Option<(JournalFileId, Vec<u8>)>, OpenError> {
        for id in ids.iter().rev().copied() {
            let bytes = self.load(id)?;
            match Frame::read(&bytes, id, 0) {
                Ok(start) => {
                    self.check_start(id, start)?;
                    return Ok(Some((id, bytes)));
                }
                Err(damage) => {
                    let tail = DamagedTail::examine(&bytes, id, 0, damage);
                    self.check_torn(&tail, BTreeSet::new)?;
                    report_tail(report, &tail);
                }
            }
        }
        Ok(None)
    }

    /// Returns the stored witness if it names a later file, or a greater length, than recovery
    /// found (`reached`). That means journal data was lost.
    fn lost_newest(&self, reached: Option<Witness>) -> Result<Option<Witness>, OpenError> {
        let path = self.dir.join(witness::FILE_NAME);
        if !self.exists(&path)? {
            return Ok(None);
        }

        let stored = load(self.disk, &path).map_err(|error| io_error("read", &path, error))?;
        let witness = Witness::decode(&stored);
        if reached.is_some_and(|reached| reached >= witness) {
            return Ok(None);
        }
        Ok(Some(witness))
    }

    fn check_start(&self, id: JournalFileId, start: Frame<'_>) -> Result<(), OpenError> {
        let header = start.header;
        if header.version != FORMAT_VERSION {
            let path = self.path(id);
            return Err(OpenError::Format {
                path,
                found: header.version,
                expected: FORMAT_VERSION,
            });
        }
        if header.meta.kind != Kind::Start {
            let damage = Damage::Contradiction("a file does not begin with a start frame");
            return Err(self.damaged(header.position, damage, BTreeSet::new()));
        }
        Ok(())
    }

    /// Replays the files that the newest file requires. Each must be intact up to its end.
    fn replay_sealed(
        &self,
        newest: JournalFileId,
        newest_bytes: &[u8],
        replay: &mut Replay,
    ) -> Result<(), OpenError> {
        // The newest file's start frame lists the files that are needed.
        let mut needed = Replay::default();
        let start = Frame::read(newest_bytes, newest, 0)
            .expect("the start frame has already been read successfully");
        needed
            .apply(start)
            .map_err(|damage| self.damaged(start.header.position, damage, BTreeSet::new()))?;

        // The files share one buffer, because faulting in a new one takes longer than the replay.
        let mut bytes = Vec::new();
        for (id, file) in &needed.ledger.files {
            let Some(end) = file.end else { continue };
            let path = self.path(*id);
            if !self.exists(&path)? {
                // The file has been recycled. Either a later purge covers its entries, or
                // `build_indexes` reports them as missing.
                continue;
            }

            load_into(self.disk, &path, &mut bytes)
                .map_err(|error| io_error("read", &path, error))?;
            let shards = || file.live_ranges.keys().copied().collect::<BTreeSet<_>>();
            let Stop { byte: stop_byte, damage } = replay.run(&bytes, *id, 0..end);
            if let Some(damage) = damage {
                let position = JournalPosition { file: *id, byte: stop_byte };
                return Err(self.damaged(position, damage, shards()));
            }
            if stop_byte != end {
                let damage = Damage::Contradiction("the last frame crosses the file's end");
                let position = JournalPosition { file: *id, byte: end };
                return Err(self.damaged(position, damage, shards()));
            }
        }
        Ok(())
    }

    /// Replays the newest file and returns the position of its end.
    fn replay_newest(
        &self,
        id: JournalFileId,
        bytes: &[u8],
        replay: &mut Replay,
        report: &mut RecoveryReport,
    ) -> Result<u64, OpenError> {
        replay.durable_end = 0;
        let Stop { byte: end, damage } = replay.run(bytes, id, 0..to_u64(bytes.len()));
        let Some(damage) = damage else { return Ok(end) };

        let known_shards = || replay.ledger.groups.keys().copied().collect();
        if let Damage::Contradiction(_) = damage {
            return Err(self.damaged(
                JournalPosition { file: id, byte: end },
                damage,
                known_shards(),
            ));
        }
        let tail = DamagedTail::examine(bytes, id, end, damage);
        self.check_torn(&tail, known_shards)?;
        report_tail(report, &tail);
        Ok(end)
    }

    /// Checks that the bad frame can be treated as a torn write. Fails if its position was once
    /// durable, because durable data must not be truncated.
    fn check_torn(
        &self,
        tail: &DamagedTail,
        known_shards: impl FnOnce() -> BTreeSet<ShardId>,
    ) -> Result<(), OpenError> {
        if tail.durable_end <= tail.position.byte
            || quipu_failpoint::is_planted("plant.journal.damage-cut")
        {
            return Ok(());
        }

        let mut shards = tail.shards();
        if tail.bad_header.is_none() {
            // The damaged frame's header is unreadable, so the frame may have belonged to any Raft
            // group.
            shards.extend(known_shards());
        }
        Err(self.damaged(tail.position, tail.damage, shards))
    }

    /// Rewrites data that may never have reached the disk. After a failed flush, the kernel may
    /// keep unwritten pages in the cache and mark them clean, so another flush alone would not
    /// write them.
    fn rewrite_unflushed_tail(
        &self,
        id: JournalFileId,
        bytes: &[u8],
        durable_end: u64,
        end: u64,
    ) -> Result<(), OpenError> {
        if durable_end >= end || self.is_read_only {
            return Ok(());
        }

        let path = self.path(id);
        rewrite_and_flush(
            self.disk,
            &path,
            &bytes[to_usize(durable_end)..to_usize(end)],
            durable_end,
        )
        .map_err(|error| io_error("rewrite the end of", &path, error))
    }

    /// Prepares to write after the last frame.
    fn resume(&self, id: JournalFileId, bytes: &[u8], end: u64) -> Result<Resumed, OpenError> {
        let path = self.path(id);
        let file = self
            .disk
            .open(&path, OpenMode::ReadWrite)
            .map_err(|error| io_error("open", &path, error))?;
        let start =
            Frame::read(bytes, id, 0).expect("the start frame has already been read successfully");
        let page_start = end - end % to_u64(PAGE_BYTES);
        Ok(Resumed {
            file: file.into(),
            bytes: to_u64(bytes.len()),
            start_frame_end: start.header.end(),
            page: bytes[to_usize(page_start)..to_usize(end)].to_vec(),
        })
    }

    fn open_all(
        &self,
        ids: &BTreeSet<JournalFileId>,
        ledger: &Ledger,
    ) -> Result<OpenFiles, OpenError> {
        let files = OpenFiles::default();
        for id in ids {
            let path = self.path(*id);
            let file: Arc<dyn DiskFile> = self
                .disk
                .open(&path, OpenMode::Read)
                .map_err(|error| io_error("open", &path, error))?
                .into();
            files.insert(*id, file);
            if let Some(end) = ledger.files.get(id).and_then(|file| file.end) {
                files.seal(*id, end);
            }
        }
        Ok(files)
    }

    fn damaged(
        &self,
        position: JournalPosition,
        damage: Damage,
        shards: BTreeSet<ShardId>,
    ) -> OpenError {
        let path = self.path(position.file);
        OpenError::Damaged { path, position, damage, shards: shards.into_iter().collect() }
    }
}

/// Adds a truncated tail to the report, which has at most one ambiguous frame per Raft group.
fn report_tail(report: &mut RecoveryReport, tail: &DamagedTail) {
    if tail.is_torn() {
        report.torn = Some(tail.position);
    }
    for frame in tail.ambiguous() {
        match report.ambiguous.iter_mut().find(|reported| reported.shard == frame.shard) {
            Some(reported) => reported.entry = reported.entry.max(frame.entry),
            None => report.ambiguous.push(frame),
        }
    }
}

fn rewrite_and_flush(disk: &dyn Disk, path: &Path, bytes: &[u8], at: u64) -> io::Result<()> {
    let file = disk.open(path, OpenMode::ReadWrite)?;
    quipu_failpoint::hit("journal.recover.rewrite.before");
    file.write_all_at(bytes, at)?;
    quipu_failpoint::hit("journal.recover.flush.before");
    file.sync_data()?;
    quipu_failpoint::hit("journal.recover.flush.after");
    Ok(())
}

/// Reads a whole file.
pub(crate) fn load(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    load_into(disk, path, &mut bytes)?;
    Ok(bytes)
}

/// Replaces the contents of `bytes` with those of a file.
fn load_into(disk: &dyn Disk, path: &Path, bytes: &mut Vec<u8>) -> io::Result<()> {
    let file = disk.open(path, OpenMode::Read)?;
    bytes.resize(to_usize(file.len()?), 0);
    file.read_exact_at(bytes, 0)
}

fn io_error(action: &'static str, path: &Path, source: io::Error) -> OpenError {
    OpenError::Io { action, path: path.to_owned(), source }
}
