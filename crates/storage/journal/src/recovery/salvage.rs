//! Salvages the intact parts of a journal that cannot be opened. Only `quipu recover` uses this
//! module, because a replica that continues with a salvaged journal has lost votes and entries that
//! other replicas rely on.
//!
//! Frames after a damaged frame are read too, because all Raft groups share the files and most Raft
//! groups are unaffected by the damage. Each Raft group keeps the entries from its last checkpoint
//! up to the first gap.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_disk::{Disk, DiskFile, OpenMode};
use quipu_types::{EntryId, LogIndex, ShardId};

use super::JournalDir;
use super::replay::{Replay, Stop};
use super::scan::DamagedTail;
use crate::encoder::Encoder;
use crate::frame::{Frame, FrameMeta, Kind, start};
use crate::index::Index;
use crate::ledger::Ledger;
use crate::shared::OpenFiles;
use crate::width::to_u64;
use crate::witness::Witness;
use crate::{
    Journal, JournalEntry, JournalFileId, JournalPosition, OpenError, Payload, RaftGroupJournal,
};

/// Number of payload bytes copied per step.
const STEP_BYTES: usize = 1 << 20;

/// The entries of a Raft group that a damaged journal has lost.
#[derive(Clone, Debug)]
pub struct LostEntries {
    /// The first entry that is missing.
    pub first: LogIndex,
    /// The last entry known to have existed, or `None` if it is unknown whether any were lost.
    pub last: Option<LogIndex>,
    /// The entries after the gap that are readable but cannot be applied without their
    /// predecessors. They are grouped into contiguous runs, in order.
    pub readable: Vec<RaftGroupJournal>,
}

/// The files of a damaged journal, and the initial state of its replacement.
pub struct SalvagedJournal {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) files: Vec<JournalFileId>,
    /// The file number of the replacement journal file.
    pub(crate) next: JournalFileId,
    /// Each Raft group as of its checkpoint, without entries.
    pub(crate) ledger: Ledger,
    pub(crate) lost: BTreeMap<ShardId, LostEntries>,
}

/// The result of scanning a damaged journal.
pub(crate) struct Salvage {
    pub(crate) ids: Vec<JournalFileId>,
    /// A file number that has never been used, not even by a file that is lost.
    pub(crate) next: JournalFileId,
    pub(crate) files: OpenFiles,
    pub(crate) ledger: Ledger,
    /// The entries that follow each Raft group's checkpoint.
    pub(crate) indexes: BTreeMap<ShardId, Index>,
    pub(crate) gaps: BTreeMap<ShardId, Gap>,
}

/// The part of a [`Salvage`] that describes the Raft groups.
struct SalvagedGroups {
    ledger: Ledger,
    indexes: BTreeMap<ShardId, Index>,
    gaps: BTreeMap<ShardId, Gap>,
}

/// A range of missing entries, and the runs after it.
pub(crate) struct Gap {
    pub(crate) first: LogIndex,
    pub(crate) last: Option<LogIndex>,
    pub(crate) later_runs: Vec<Index>,
}

/// Reads all intact frames in `dir` without changing anything.
pub(crate) fn salvage(
    disk: &dyn Disk,
    dir: &Path,
    checkpoints: &BTreeMap<ShardId, EntryId>,
) -> Result<Salvage, OpenError> {
    let journal_dir = JournalDir { disk, dir, is_read_only: true };
    // The whole directory may be lost.
    let ids = if journal_dir.exists(dir)? { journal_dir.list()? } else { Vec::new() };

    let mut scan = SalvageScan::default();
    scan.replay.has_gaps = true;
    let mut reached = None;
    for id in &ids {
        let bytes = journal_dir.load(*id)?;
        if let Ok(first) = Frame::read(&bytes, *id, 0) {
            journal_dir.check_start(*id, first)?;
            // A start frame restates the full state, which resolves any earlier uncertainty.
            scan.doubted.clear();
            reached = Some(Witness::of(*id, &bytes));
        }
        scan.scan_file(&bytes, *id);
    }

    let files = journal_dir.open_all(&ids.iter().copied().collect(), &Ledger::default())?;
    let lost_file = journal_dir.lost_newest(reached)?.map(|witness| witness.file);
    if ids.is_empty() || lost_file.is_some() {
        scan.doubted.extend(checkpoints.keys().map(|shard| (*shard, None)));
        scan.doubt_all();
    }

    let next = ids.last().copied().max(lost_file).map_or(JournalFileId::FIRST, JournalFileId::next);
    let SalvagedGroups { ledger, indexes, gaps } = scan.finish(checkpoints);
    Ok(Salvage { ids, next, files, ledger, indexes, gaps })
}

/// The state of reading the files in order, continuing past damage.
#[derive(Default)]
struct SalvageScan {
    replay: Replay,
    /// For each Raft group, the index of the last entry whose header is intact but whose body is
    /// damaged.
    last_damaged_entries: BTreeMap<ShardId, LogIndex>,
    /// The Raft groups that may have lost entries, because the scan reached a damaged frame that
    /// could have belonged to any of them. The value is the Raft group's last index at that point
    /// of the scan.
    doubted: BTreeMap<ShardId, Option<LogIndex>>,
}

impl SalvageScan {
    fn scan_file(&mut self, bytes: &[u8], id: JournalFileId) {
        let end = to_u64(bytes.len());
        let mut at = 0;
        while let Stop { byte: stop_byte, damage: Some(damage) } =
            self.replay.run(bytes, id, at..end)
        {
            let tail = DamagedTail::examine(bytes, id, stop_byte, damage);
            self.record_damage(&tail);
            let Some(next) = tail.later.first() else { return };
            at = next.position.byte;
        }
    }

    /// Records what may have been lost with a damaged frame.
    fn record_damage(&mut self, tail: &DamagedTail) {
        let next_intact_byte = tail.later.first().map(|header| header.position.byte);
        let Some(header) = tail.bad_header else {
            // Without a later frame, this is the end of the written data, or a torn write.
            if next_intact_byte.is_some() {
                self.doubt_all();
            }
            return;
        };
        if next_intact_byte.is_some_and(|byte| byte != header.end()) {
            // The frame that follows is damaged too.
            self.doubt_all();
            return;
        }

        // Only this frame is damaged, and its intact header identifies what was lost.
        let FrameMeta { kind, shard, id, .. } = header.meta;
        if kind == Kind::Entry {
            let last_index = self.last_damaged_entries.entry(shard).or_insert(id.index);
            *last_index = id.index.max(*last_index);
        }
    }

    /// Records that any Raft group may have lost entries after those read so far.
    fn doubt_all(&mut self) {
        for shard in self.replay.ledger.groups.keys() {
            let last = self.last(*shard);
            self.doubted.insert(*shard, last);
        }
    }

    /// The index of a Raft group's last entry according to the frames read so far, even if that
    /// entry is purged or missing.
    fn last(&self, shard: ShardId) -> Option<LogIndex> {
        let group = self.replay.ledger.groups.get(&shard)?;
        group.live.map(|live| live.last).max(group.purged.map(|purged| purged.index))
    }

    /// Finishes the scan. Each Raft group keeps the entries from its checkpoint up to the first
    /// gap.
    fn finish(mut self, checkpoints: &BTreeMap<ShardId, EntryId>) -> SalvagedGroups {
        let mut indexes = BTreeMap::new();
        let mut gaps = BTreeMap::new();
        let mut groups = std::mem::take(&mut self.replay.ledger.groups);
        for shard in checkpoints.keys() {
            groups.entry(*shard).or_default();
        }

        for (shard, group) in &mut groups {
            let checkpoint = checkpoints.get(shard).copied();
            let start = checkpoint.map_or(0, |entry| entry.index.next().get());
            let mut runs = self.replay.found.remove(shard).unwrap_or_default();
            let index = runs.take_from(start);
            let first_missing = if index.is_empty() { start } else { index.end() };

            let last_live = group.live.map(|live| live.last);
            let last_known = last_live.max(group.purged.map(|purged| purged.index));
            let last_missing = last_known
                .max(self.last_damaged_entries.get(shard).copied())
                .filter(|index| index.get() >= first_missing);
            // An unidentified damaged frame may have been this Raft group's last entry. If the
            // group has a later entry, there is no doubt, because a lost entry would show as a gap.
            let is_doubted =
                self.doubted.get(shard).is_some_and(|last_at_damage| last_known <= *last_at_damage);
            if last_missing.is_some() || is_doubted {
                let later_runs = runs.into_rest().collect();
                gaps.insert(
                    *shard,
                    Gap { first: LogIndex::new(first_missing), last: last_missing, later_runs },
                );
            }

            group.purged = checkpoint;
            group.live = None;
            indexes.insert(*shard, index);
        }
        SalvagedGroups { ledger: Ledger { groups, files: BTreeMap::new() }, indexes, gaps }
    }
}

impl std::fmt::Debug for SalvagedJournal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SalvagedJournal").field("dir", &self.dir).field("lost", &self.lost).finish()
    }
}

impl SalvagedJournal {
    /// The lost entries of a Raft group, or `None` if it lost nothing.
    #[must_use]
    pub fn lost(&self, shard: ShardId) -> Option<&LostEntries> {
        self.lost.get(&shard)
    }

    /// Writes the contents of `journal` as the new journal of this directory, and moves the damaged
    /// files to `damaged_dir`, which must be on the same disk. Nothing changes until the new file
    /// has been renamed into place. This call blocks.
    ///
    /// # Errors
    /// If a disk operation fails. The replacement must then be started again.
    pub fn replace(&self, journal: &Journal, damaged_dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(&self.dir)?;
        let id = self.next;
        let path = self.dir.join(id.file_name());
        let unfinished = path.with_extension("new");
        if self.disk.exists(&unfinished)? {
            self.disk.remove_file(&unfinished)?;
        }

        let file = self.disk.open(&unfinished, OpenMode::CreateNew)?;
        let mut output = Output { file, id, encoder: Encoder::default(), written_bytes: 0 };
        let start = FrameMeta::new(Kind::Start, ShardId::default());
        output.put(start, &start::encode(&self.ledger).into());
        for shard in self.ledger.groups.keys() {
            output.copy(&journal.group(*shard))?;
        }
        output.write()?;
        output.file.sync_all()?;

        quipu_failpoint::hit("journal.replace.before");
        self.disk.rename(&unfinished, &path)?;
        self.disk.sync_dir(&self.dir)?;
        quipu_failpoint::hit("journal.replace.after");

        // Recovery no longer needs the old files. If the journal is opened before they have been
        // moved, the journal recycles them.
        self.disk.create_dir_all(damaged_dir)?;
        for old in &self.files {
            let name = old.file_name();
            self.disk.rename(&self.dir.join(&name), &damaged_dir.join(&name))?;
        }
        self.disk.sync_dir(damaged_dir)?;
        self.disk.sync_dir(&self.dir)
    }
}

/// A journal file that is written in a single pass.
struct Output {
    file: Box<dyn DiskFile>,
    id: JournalFileId,
    encoder: Encoder,
    written_bytes: u64,
}

impl Output {
    fn put(&mut self, meta: FrameMeta, payload: &Payload) {
        let byte = self.written_bytes + self.encoder.bytes();
        // Each frame records how far the file is durable. That is always 0 here, because the file
        // is flushed only after its last frame.
        let durable_end = 0;
        self.encoder.push(meta, payload, JournalPosition { file: self.id, byte }, durable_end);
    }

    fn write(&mut self) -> io::Result<()> {
        let bytes = self.encoder.bytes();
        if bytes > 0 {
            self.encoder.write(&*self.file, self.written_bytes)?;
        }
        self.written_bytes += bytes;
        Ok(())
    }

    fn copy(&mut self, group: &RaftGroupJournal) -> io::Result<()> {
        let state = group.state();
        let (Some(mut next), Some(last)) = (state.first, state.last) else { return Ok(()) };
        while next <= last.index {
            let entries =
                group.read(next, last.index.next(), STEP_BYTES).map_err(io::Error::other)?;
            for JournalEntry { id, payload } in entries {
                self.put(FrameMeta::entry(group.shard(), id), &payload);
                next = id.index.next();
            }
            self.write()?;
        }
        Ok(())
    }
}
