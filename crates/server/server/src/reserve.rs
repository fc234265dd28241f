//! The disk reserve: files that the node deletes to free space when the disk is full.
//!
//! Another program may fill the disk completely. Checkpoints, startup and the commands that delete
//! topics still need a little space, and if they cannot run, the node cannot free any more. The
//! reserve consists of two files. The running node deletes the first file, but the other program
//! may use up that space too if it is still writing. The second file is therefore kept for the next
//! start. A journal with a disk of its own has a reserve there too.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::FallocateFlags;

use crate::disk_gauge::Space;

/// The reserve file that is released while the node runs.
const RUNNING: &str = "reserve";
/// The reserve file that is released at startup.
const START: &str = "reserve-start";
/// The maximum size of each file.
const BYTES_MAX: u64 = 16 << 20;
/// On a small disk, the size of each file is instead the disk size divided by this number.
const PART_OF_DISK: u64 = 40;
/// The reserve is released when free space falls below the size of one file divided by this number.
const RELEASE_DIVISOR: u64 = 2;
/// The reserve is allocated again when free space exceeds this multiple of one file's size.
const ALLOCATE_FACTOR: u64 = 8;

/// Releases the `RUNNING` file if the disk is full, or allocates both files again if there is
/// enough free space.
pub(crate) fn adjust(dir: &Path, space: Space) -> io::Result<()> {
    let bytes = file_bytes(space);
    if is_full(space) {
        release(dir, RUNNING, bytes);
    } else if space.free > bytes * ALLOCATE_FACTOR {
        for name in [START, RUNNING] {
            allocate(&dir.join(name), bytes)?;
        }
    }
    Ok(())
}

/// Releases both files if the node starts on a nearly full disk. The space that a start needs does
/// not depend on the size of the disk.
pub(crate) fn release_at_start(dir: &Path, space: Space) {
    if space.free < BYTES_MAX {
        for name in [RUNNING, START] {
            release(dir, name, file_bytes(space));
        }
    }
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    // An empty file is left by an allocation that failed or was interrupted by a crash.
    let is_allocated = fs::metadata(path).is_ok_and(|file| file.len() > 0);
    if is_allocated {
        return Ok(());
    }

    let file = File::create(path)?;
    // Not every file system can preallocate space. On one that cannot, the file stays empty and
    // there is no reserve.
    if rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes).is_err() {
        file.set_len(0)?;
    }
    Ok(())
}

fn release(dir: &Path, name: &str, bytes: u64) {
    // Normally this fails because the file is already released. Otherwise the disk just stays full.
    let removal = fs::remove_file(dir.join(name));
    if removal.is_ok() {
        tracing::warn!(bytes, "the disk is full: releasing this node's reserved space");
    }
}

fn is_full(space: Space) -> bool {
    space.free < file_bytes(space) / RELEASE_DIVISOR
}

fn file_bytes(space: Space) -> u64 {
    BYTES_MAX.min(space.total / PART_OF_DISK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_exists_while_space_is_free_and_one_file_is_kept_for_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let [running, start] = [RUNNING, START].map(|name| dir.path().join(name));
        let space = |free| Space { free, total: 40 << 20 };
        let look = |free| adjust(dir.path(), space(free)).unwrap();
        look(7 << 20);
        assert!(
            !running.exists() && !start.exists(),
            "there is too little free space to allocate both files"
        );
        File::create(&running).unwrap();
        look(20 << 20);
        for path in [&running, &start] {
            assert_eq!(fs::metadata(path).unwrap().len(), 1 << 20);
        }
        look(600 << 10);
        release_at_start(dir.path(), space(20 << 20));
        assert!(running.exists() && start.exists());
        look(100);
        assert!(!running.exists() && start.exists());
        release_at_start(dir.path(), space(4 << 20));
        assert!(!start.exists());
        look(20 << 20);
        assert!(running.exists() && start.exists());
    }
}
