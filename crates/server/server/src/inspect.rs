//! Read-only inspection of a data directory, for `quipu doctor`.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use quipu_consensus::StateMachine;
use quipu_disk::Disk;
use quipu_kv::{KeyPrefix, Store};
use quipu_metadata::MetadataStateMachine;
use quipu_metadata::identity::OWNER_FILE;
use quipu_types::Progress;

use crate::config::{Config, Layers};
use crate::disk_gauge;

pub use quipu_metadata::IdentityError;
pub use quipu_metadata::identity::IdentityReport;

/// Reads the identity of a data directory.
///
/// # Errors
/// The error with which startup would reject the directory.
pub fn identity(disk: &dyn Disk, dir: &Path) -> Result<IdentityReport, IdentityError> {
    quipu_metadata::identity::inspect(disk, dir)
}

/// Verifies every row of the tables. Returns the directories of the partitions that hold records
/// according to the tables, each with the offsets that it must hold.
///
/// # Errors
/// If the tables are missing, damaged or unreadable.
pub fn tables(disk: &dyn Disk, dir: &Path) -> anyhow::Result<Vec<(PathBuf, Progress)>> {
    let meta = dir.join("meta");
    let partitions = dir.join("partitions");
    ensure!(!holds_nothing(disk, &meta), "the tables are missing");
    let kv = Store::open_read_only(&meta)?;
    kv.verify()?;

    // A node that starts without tables creates empty ones, so empty tables can also mean that the
    // tables were lost.
    let (metadata, _) = MetadataStateMachine::open(kv.clone())?;
    let is_new =
        metadata.applied_state().applied.is_none() && kv.scan(KeyPrefix::ShardReplicas)?.is_empty();
    ensure!(
        !is_new || holds_nothing(disk, &partitions),
        "the tables are empty, but partitions exist"
    );

    Ok(quipu_shard::checkpointed_logs(&kv, &partitions)?)
}

/// The free bytes on the disk of a data directory, and the free bytes that a node with the default
/// settings requires to accept writes.
///
/// # Errors
/// If the disk cannot be measured.
pub fn free_and_required(dir: &Path) -> anyhow::Result<(u64, u64)> {
    let flags = ["node.id=1".to_owned(), format!("node.data-dir={}", dir.display())];
    let config = Config::from_layers(&Layers::defaults().flags(flags.iter().map(String::as_str))?)?;
    let space = disk_gauge::measure(dir)?;
    Ok((space.free, disk_gauge::required_bytes(config.storage.min_free, space.total)))
}

/// Whether a directory is absent or empty, as it is when its volume is not mounted or is new.
pub(crate) fn holds_nothing(disk: &dyn Disk, dir: &Path) -> bool {
    match disk.read_dir(dir) {
        Ok(entries) => {
            entries.iter().all(|entry| ["lost+found", OWNER_FILE].contains(&&*entry.name))
        }
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}
