//! Helpers for journals on an in-memory disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_disk::{Disk, FaultyDisk};
use quipu_journal::{
    Config, Journal, JournalEntry, JournalFileId, OpenError, RaftGroupState, RecoveryReport,
};
use quipu_types::{EntryId, LogIndex, ShardId};

use crate::input::{file_bytes, put_file};

/// Small files, so that they roll.
const FILE_BYTES: usize = 4 << 10;

/// A journal's contents, by Raft group.
pub(super) type Held = BTreeMap<ShardId, (RaftGroupState, Vec<JournalEntry>)>;

pub(super) fn open(disk: &FaultyDisk) -> Result<(Journal, RecoveryReport), OpenError> {
    let config = Config {
        file_bytes: u64::try_from(FILE_BYTES).expect("small"),
        recycled_files_max: 1,
        // Forces payloads to be read from the files instead of memory.
        tail_bytes_max: 0,
        ..Config::default()
    };
    Journal::open_stepped(Arc::new(disk.clone()), dir(), config, Arc::new(|_| {}))
}

/// The state that `quipu recover` salvages when [`open`] fails: each Raft group's entries after its
/// checkpoint.
pub(super) fn rescued(disk: &FaultyDisk, checkpoints: &BTreeMap<ShardId, EntryId>) -> Option<Held> {
    let opened = Journal::open_damaged(Arc::new(disk.clone()), dir(), checkpoints);
    let Ok((damaged, remains)) = opened else { return None };
    let found = held(&damaged);
    remains.replace(&damaged, &dir().join("aside")).expect("the disk has no faults");
    let (journal, _) = open(disk).expect("the replacement journal opens");
    assert_eq!(held(&journal), found, "the replacement journal holds the salvaged state");
    Some(found)
}

/// Reads the whole contents of a journal. A read failure is a bug.
pub(super) fn held(journal: &Journal) -> Held {
    let read = |shard| {
        let group = journal.group(shard);
        // `doubted` does not survive another start, so it is excluded.
        let state = RaftGroupState { doubted: None, ..group.state() };
        let end = state.last.map_or(LogIndex::new(0), |last| last.index.next());
        let start = state.first.unwrap_or(end);
        let entries =
            group.read(start, end, usize::MAX).expect("entries that recovery read are readable");
        let wanted = end.get() - start.get();
        assert_eq!(
            u64::try_from(entries.len()),
            Ok(wanted),
            "the entries are consecutive from the first to the last"
        );
        (shard, (state, entries))
    };
    journal.groups().into_iter().map(read).collect()
}

/// The journal's files in order, without their trailing zeros.
pub(super) fn files(disk: &FaultyDisk) -> Vec<(JournalFileId, Vec<u8>)> {
    let mut files = Vec::new();
    for id in (1..9).map(JournalFileId::new) {
        let mut bytes = file_bytes(disk, &path(id));
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        bytes.truncate(used);
        if !bytes.is_empty() {
            files.push((id, bytes));
        }
    }
    files
}

/// Writes the journal file with this id, padded with zeros to the journal's file size.
pub(super) fn put(disk: &FaultyDisk, id: JournalFileId, bytes: &[u8]) {
    let mut whole = bytes.to_vec();
    whole.resize(whole.len().max(FILE_BYTES), 0);
    put_file(disk, &path(id), &whole);
}

/// Removes a file and returns whether it existed.
pub(super) fn remove(disk: &FaultyDisk, id: JournalFileId) -> bool {
    disk.remove_file(&path(id)).is_ok()
}

pub(super) fn dir() -> PathBuf {
    PathBuf::from("/journal")
}

fn path(id: JournalFileId) -> PathBuf {
    Path::new("/journal").join(format!("{:020}.journal", id.get()))
}
