//! The compaction marker: a small file next to a segment. Byte table: `docs/formats/segment.md`.

use std::io;

use bytes::{Buf, BufMut, BytesMut};
use quipu_disk::OpenMode;
use quipu_types::TimestampMs;

use crate::error::FileFailure;
use crate::file_name::{Kind, sibling};
use crate::index_file;
use crate::sealed::Sealed;

const MAGIC: [u8; 4] = *b"QCLN";
/// The format version. It is stored on disk, so never reuse a number.
const VERSION: u8 = 1;
const BYTES: usize = 52;

/// Marks a segment as compacted: it holds at most one record per key, and no earlier segment holds
/// an older record of those keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CompactionMarker {
    /// When the segment was first compacted.
    pub(super) compacted_at: TimestampMs,
    /// The tombstones and opaque batches that the segment still holds.
    pub(super) remaining: RemainingContents,
}

/// The contents of a segment that later rounds have to take into account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RemainingContents {
    /// Number of tombstones.
    pub(super) tombstones: u64,
    /// Number of opaque batches, whose records cannot be decoded.
    pub(super) opaque: u64,
}

impl CompactionMarker {
    /// Reads a segment's marker. Returns `None` if it is missing or invalid. The segment is then
    /// compacted again, and its tombstones are kept longer.
    pub(super) fn read(sealed: &Sealed) -> Result<Option<Self>, FileFailure> {
        let path = sibling(sealed.file.path(), Kind::CompactionMarker);
        let fail = |error| FileFailure::new("read", &path, error);
        let file = match sealed.file.disk().open(&path, OpenMode::Read) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(fail(error)),
        };

        let mut bytes = [0; BYTES];
        let read_bytes = file.read_at(&mut bytes, 0).map_err(fail)?;
        Ok(Self::decode(&bytes[..read_bytes], sealed))
    }

    fn decode(bytes: &[u8], segment: &Sealed) -> Option<Self> {
        let (fields, mut crc) = bytes.split_at_checked(BYTES - 4)?;
        if crc.len() != 4 || crc.get_u32() != crc32c::crc32c(fields) {
            return None;
        }

        let mut fields = fields.strip_prefix(&MAGIC)?;
        if fields.get_u8() != VERSION {
            return None;
        }
        fields.advance(3); // Reserved.

        let base = fields.get_u64();
        let next = fields.get_u64();
        if base != segment.base.get() || next != segment.next.get() {
            return None;
        }

        let compacted_at = TimestampMs::new(fields.get_i64());
        let remaining =
            RemainingContents { tombstones: fields.get_u64(), opaque: fields.get_u64() };
        Some(Self { compacted_at, remaining })
    }

    fn encode(self, segment: &Sealed) -> BytesMut {
        let mut bytes = BytesMut::with_capacity(BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.put_u8(VERSION);
        bytes.put_bytes(0, 3);
        bytes.put_u64(segment.base.get());
        bytes.put_u64(segment.next.get());
        bytes.put_i64(self.compacted_at.get());
        bytes.put_u64(self.remaining.tombstones);
        bytes.put_u64(self.remaining.opaque);
        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes
    }

    /// Writes the marker without flushing it. A lost marker is equivalent to one that was never
    /// written.
    pub(super) fn write(self, sealed: &Sealed) -> Result<(), FileFailure> {
        let path = sibling(sealed.file.path(), Kind::CompactionMarker);
        let disk = sealed.file.disk();
        index_file::remove_if_exists(disk, &path)
            .and_then(|()| disk.open(&path, OpenMode::CreateNew))
            .and_then(|file| file.write_all_at(&self.encode(sealed), 0))
            .map_err(|error| FileFailure::new("write", &path, error))
    }
}
