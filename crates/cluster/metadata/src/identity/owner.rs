//! The files `OWNER`, which tie subdirectories to their data directory. A subdirectory on its own
//! disk can be swapped or restored alone, and would then lack this node's votes or records.
//! Byte layout: `docs/formats/identity.md`.

use std::io;
use std::path::Path;

use quipu_disk::{Disk, OpenMode};
use quipu_types::{ClusterId, DirectoryId};

use super::file::VersionFile;
use super::{Identity, IdentityError, JOURNAL, OWNER_FILE};

/// The length of the file: a directory id, an incarnation and a checksum.
const BYTES: usize = 16 + 8 + 4;
/// The subdirectories with the file, and whether they must be current. Old tables are harmless,
/// because startup compares them with the journal.
const OWNED: [(&str, bool); 3] = [(JOURNAL, true), ("partitions", true), ("meta", false)];

impl Identity {
    /// Durably records in the subdirectories that this start uses them. Call it once they are open,
    /// and before the start is registered. Blocks.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn claim_subdirectories(&self) -> Result<(), IdentityError> {
        let mut bytes = self.directory().to_bytes().to_vec();
        bytes.extend(self.incarnation().get().to_le_bytes());
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());

        OWNED.into_iter().try_for_each(|(name, _)| {
            let path = self.dir().join(name);
            write(&*self.inner.disk, &path, &bytes)
                .map_err(|error| IdentityError::Io { path, error })
        })
    }
}

/// Rejects a member's subdirectory if it belongs to another directory, or has missed a registered
/// start.
pub(super) fn check(disk: &dyn Disk, dir: &Path, file: &VersionFile) -> Result<(), IdentityError> {
    if file.cluster == ClusterId::default() || file.rebuild.is_some() {
        return Ok(());
    }

    let registered = file.starts.since().get();
    for (name, must_be_current) in OWNED {
        let path = dir.join(name).join(OWNER_FILE);
        let found = read(disk, &path).map_err(|error| IdentityError::Io { path, error })?;
        let Some((directory, start)) = found else { continue };

        let is_old = start < registered;
        let reason = if directory != file.directory {
            format!("belongs to the directory with the id {directory}, not {}", file.directory)
        } else if is_old && must_be_current {
            format!("is an old copy, from start {start} of at least {registered}")
        } else {
            continue;
        };
        return Err(IdentityError::WrongSubdirectory { dir: dir.to_owned(), name, reason });
    }
    Ok(())
}

/// Overwrites the file in place, so that a start needs no free space on that disk.
fn write(disk: &dyn Disk, dir: &Path, bytes: &[u8]) -> io::Result<()> {
    disk.create_dir_all(dir)?;
    let path = dir.join(OWNER_FILE);
    let mode = if disk.exists(&path) { OpenMode::ReadWrite } else { OpenMode::CreateNew };
    let file = disk.open(&path, mode)?;
    file.write_all_at(bytes, 0)?;
    file.sync_all()?;
    disk.sync_dir(dir)
}

/// Returns `None` if the file is missing or invalid, as it may be after a crash during the write.
fn read(disk: &dyn Disk, path: &Path) -> io::Result<Option<(DirectoryId, u64)>> {
    if !disk.exists(path) {
        return Ok(None);
    }

    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = [0_u8; BYTES];
    if file.len()? >= BYTES as u64 {
        file.read_exact_at(&mut bytes, 0)?;
    }

    let (body, checksum) = bytes.split_at(BYTES - 4);
    if checksum != crc32c::crc32c(body).to_le_bytes() {
        tracing::warn!(path = %path.display(), "the file is invalid: the owner is not checked");
        return Ok(None);
    }
    let start = body.last_chunk::<8>().copied().map(u64::from_le_bytes);
    Ok(DirectoryId::from_slice(&body[..16]).zip(start))
}
