//! The directories of a shard's partitions and staged snapshots.

use std::io;
use std::path::{Path, PathBuf};

use quipu_disk::Disk;
use quipu_types::ShardId;

use crate::ownership::Ownership;

/// The parent directory of a partition's directory in the given generation. Generation 0 uses
/// `root` itself. Each later generation has its own parent, so that a new copy of a partition can
/// be created while the durable checkpoint still needs the old copy. For a partition that moved to
/// this shard, the parent is also specific to the shard. The reason is that another shard on this
/// node may still hold the partition as the source of the move, or may be the target of the
/// partition's next move.
pub(crate) fn generation_root(root: &Path, shard: ShardId, generation: u32) -> PathBuf {
    match generation {
        0 => root.to_path_buf(),
        generation if Ownership::is_moved(generation) => {
            root.join(format!("generation-{generation}-of-shard-{shard}"))
        }
        generation => root.join(format!("generation-{generation}")),
    }
}

/// The directory one snapshot is staged in.
pub(crate) fn stage_dir(root: &Path, shard: ShardId, number: u64) -> PathBuf {
    root.join(format!("{shard}-{number}"))
}

/// Removes partially received snapshots that a crash left behind.
pub(crate) fn clear_stages(disk: &dyn Disk, root: &Path, shard: ShardId) -> io::Result<()> {
    if !disk.exists(root)? {
        return Ok(());
    }

    let prefix = format!("{shard}-");
    for entry in disk.read_dir(root)? {
        if entry.is_dir && entry.name.starts_with(&prefix) {
            tracing::info!(stage = entry.name, "remove a half-received snapshot");
            disk.remove_dir_all(&root.join(entry.name))?;
        }
    }
    Ok(())
}
