//! The witness: a small file that records which journal file is the newest in use.
//!
//! Each start frame lists the older files, but no frame refers to the newest one. Without the
//! witness, a journal that lost its newest file would look like an intact, shorter journal.
//!
//! The witness records only what is already durable, so after a crash it can be behind the journal
//! but never ahead of it. The witness is overwritten in place, which needs neither disk space nor a
//! flush of the file system's metadata. Byte layout: `docs/formats/journal.md`.

use std::io;
use std::path::Path;

use bytes::Buf;
use quipu_disk::{Disk, OpenMode};

use crate::JournalFileId;
use crate::width::to_u64;

pub(crate) const FILE_NAME: &str = "NEWEST";

/// The number of a journal file that has a durable start frame, and a durable length of that file.
/// Witnesses compare chronologically: a greater witness describes a later state of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Witness {
    pub(crate) file: JournalFileId,
    pub(crate) bytes: u64,
}

impl Witness {
    /// Returns the witness that describes a journal file with these contents.
    pub(crate) fn of(file: JournalFileId, contents: &[u8]) -> Self {
        Self { file, bytes: to_u64(contents.len()) }
    }

    /// Decodes the contents of the witness file. Invalid contents may be the result of an
    /// interrupted write, and prove only that some journal file was started.
    pub(crate) fn decode(stored: &[u8]) -> Self {
        Self::decode_valid(stored).unwrap_or(Self { file: JournalFileId::FIRST, bytes: 0 })
    }

    fn decode_valid(stored: &[u8]) -> Option<Self> {
        let mut fields = stored;
        let file = JournalFileId::new(fields.try_get_u64_le().ok()?);
        let bytes = fields.try_get_u64_le().ok()?;
        let witness = Self { file, bytes };

        // Encoding the witness again verifies the checksum.
        if stored.starts_with(&witness.encode()) { Some(witness) } else { None }
    }

    fn encode(self) -> Vec<u8> {
        let mut stored = [self.file.get().to_le_bytes(), self.bytes.to_le_bytes()].concat();
        stored.extend(crc32c::crc32c(&stored).to_le_bytes());
        stored
    }

    /// Durably replaces the witness of the journal in `dir`.
    pub(crate) fn write(self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        quipu_failpoint::hit("journal.witness.before");
        let path = dir.join(FILE_NAME);
        let is_new = !disk.exists(&path)?;
        let mode = if is_new { OpenMode::CreateNew } else { OpenMode::ReadWrite };
        let file = disk.open(&path, mode)?;

        file.write_all_at(&self.encode(), 0)?;
        file.sync_data()?;
        if is_new { disk.sync_dir(dir) } else { Ok(()) }
    }
}
