//! Opening journals and counting their callbacks.

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quipu_disk::{Disk, FaultyDisk};
use quipu_journal::{
    Config, FlushCallback, FlushFailed, Journal, JournalEntry, OnFatal, OpenError, RecoveryReport,
};

use crate::model::id;

pub(crate) const WAIT: Duration = Duration::from_secs(20);

pub(crate) fn dir() -> PathBuf {
    PathBuf::from("/node/journal")
}

/// Small files, so that they roll over frequently.
pub(crate) fn small() -> Config {
    Config { file_bytes: 8 << 10, recycled_files_max: 1, ..Config::default() }
}

/// Reasons given to `on_fatal`.
pub(crate) type Reasons = Arc<Mutex<Vec<String>>>;

pub(crate) fn reasons() -> (Reasons, OnFatal) {
    let reasons = Reasons::default();
    let writer = Arc::clone(&reasons);
    (reasons, Arc::new(move |reason| writer.lock().expect("reasons").push(reason)))
}

pub(crate) fn ignore() -> OnFatal {
    Arc::new(|_| {})
}

pub(crate) fn open_stepped(
    disk: &FaultyDisk,
    config: Config,
) -> Result<(Journal, RecoveryReport), OpenError> {
    Journal::open_stepped(Arc::new(disk.clone()), dir(), config, ignore())
}

pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path, config: Config) -> Journal {
    Journal::open(disk, dir.to_owned(), config, ignore()).expect("open").0
}

pub(crate) fn entry(term: u64, index: u64, payload: impl Into<Bytes>) -> JournalEntry {
    JournalEntry { id: id(term, index), payload: payload.into().into() }
}

/// A callback whose result is ignored.
pub(crate) fn ignore_result() -> FlushCallback {
    Box::new(|_| {})
}

/// A callback to wait for.
pub(crate) fn awaited() -> (FlushCallback, mpsc::Receiver<Result<(), FlushFailed>>) {
    let (sender, receiver) = mpsc::channel();
    let callback = Box::new(move |result| {
        // The test may have stopped waiting.
        let _ = sender.send(result);
    });
    (callback, receiver)
}
