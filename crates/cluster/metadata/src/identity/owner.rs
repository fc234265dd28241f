//! The files `OWNER`, which tie subdirectories to their data directory. A subdirectory on its own
//! disk can be swapped or restored alone, and would then lack this node's votes or records.
//! Byte layout: `docs/formats/identity.md`.

use std::io;
use std::path::Path;

use quipu_disk::{Disk, OpenMode};
use quipu_types::{ClusterId, DirectoryId};

use super::file::VersionFile;
use super::{Identity, IdentityError, JOURNAL, OWNER_FILE};

const DIRECTORY_ID_BYTES: usize = 16;
const INCARNATION_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 4;
const FILE_BYTES: usize = DIRECTORY_ID_BYTES + INCARNATION_BYTES + CHECKSUM_BYTES;

/// A subdirectory that has the file.
struct Subdirectory {
    name: &'static str,
    must_be_current: bool,
}

const SUBDIRECTORIES: [Subdirectory; 3] = [
    Subdirectory { name: JOURNAL, must_be_current: true },
    Subdirectory { name: "partitions", must_be_current: true },
    // `meta` holds the tables. An old copy of them is accepted here, because startup compares the
    // tables with the journal.
    Subdirectory { name: "meta", must_be_current: false },
];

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

        for Subdirectory { name, .. } in SUBDIRECTORIES {
            let path = self.dir().join(name);
            write(&*self.inner.disk, &path, &bytes)
                .map_err(|error| IdentityError::Io { path, error })?;
        }
        Ok(())
    }
}

/// Rejects a member's subdirectory if it belongs to another directory, or has missed a registered
/// start.
pub(super) fn check(disk: &dyn Disk, dir: &Path, file: &VersionFile) -> Result<(), IdentityError> {
    if file.cluster == ClusterId::default() || file.rebuild.is_some() {
        return Ok(());
    }

    let registered = file.starts.since().get();
    for Subdirectory { name, must_be_current } in SUBDIRECTORIES {
        let path = dir.join(name).join(OWNER_FILE);
        let owner = read(disk, &path).map_err(|error| IdentityError::Io { path, error })?;
        let Some((directory, incarnation)) = owner else { continue };

        let is_old = incarnation < registered;
        let reason = if directory != file.directory {
            format!("belongs to the directory with the id {directory}, not {}", file.directory)
        } else if is_old && must_be_current {
            format!("is an old copy, from start {incarnation} of at least {registered}")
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
    let mode = if disk.exists(&path)? { OpenMode::ReadWrite } else { OpenMode::CreateNew };
    let file = disk.open(&path, mode)?;
    file.write_all_at(bytes, 0)?;
    file.sync_all()?;
    disk.sync_dir(dir)
}

/// Returns the id and the incarnation of the directory that last used the subdirectory.
/// Returns `None` if the file is missing or invalid, as it may be after a crash during the write.
fn read(disk: &dyn Disk, path: &Path) -> io::Result<Option<(DirectoryId, u64)>> {
    if !disk.exists(path)? {
        return Ok(None);
    }

    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = [0_u8; FILE_BYTES];
    // A short file leaves the bytes zero, which fails the checksum.
    if file.len()? >= FILE_BYTES as u64 {
        file.read_exact_at(&mut bytes, 0)?;
    }

    let (body, checksum) = bytes.split_at(FILE_BYTES - CHECKSUM_BYTES);
    if checksum != crc32c::crc32c(body).to_le_bytes() {
        tracing::warn!(path = %path.display(), "the file is invalid: the owner is not checked");
        return Ok(None);
    }
    let incarnation = body.last_chunk::<INCARNATION_BYTES>().copied().map(u64::from_le_bytes);
    Ok(DirectoryId::from_slice(&body[..DIRECTORY_ID_BYTES]).zip(incarnation))
}
