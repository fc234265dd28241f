//! One chunk of a snapshot, on the wire and in the staging area: sections of stored batches.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::row::{HEADER_BYTES, header, length, seal, unseal};

/// Bytes of a section before its batches.
const SECTION_BYTES: usize = 8;

/// A chunk is damaged or does not follow the one before it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("snapshot chunk: {reason}")]
pub(crate) struct InvalidChunk {
    pub(crate) reason: String,
}

impl InvalidChunk {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into() }
    }
}

/// Stored batches of one partition, one after the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Section {
    /// The partition's index in the manifest.
    pub(crate) row_index: u32,
    pub(crate) batches: Bytes,
}

/// Gathers sections until the chunk is large enough.
pub(crate) struct ChunkBuilder {
    bytes: BytesMut,
}

impl ChunkBuilder {
    pub(crate) fn new() -> Self {
        Self { bytes: header(0) }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - HEADER_BYTES
    }

    pub(crate) fn push(&mut self, row_index: u32, batches: &[Bytes]) {
        self.bytes.put_u32(row_index);
        self.bytes.put_u32(length(batches.iter().map(Bytes::len).sum()));
        for batch in batches {
            self.bytes.extend_from_slice(batch);
        }
    }

    pub(crate) fn finish(self) -> Bytes {
        seal(self.bytes)
    }
}

/// Verifies the checksum of a chunk and returns its sections.
pub(crate) fn sections(chunk: &Bytes) -> Result<Vec<Section>, InvalidChunk> {
    let (_, mut bytes) = unseal(chunk, 0).map_err(|_| InvalidChunk::new("checksum"))?;
    let mut sections = Vec::new();
    while !bytes.is_empty() {
        if bytes.len() < SECTION_BYTES {
            return Err(InvalidChunk::new("section header is truncated"));
        }

        let row_index = bytes.get_u32();
        let length = usize::try_from(bytes.get_u32()).unwrap_or(usize::MAX);
        if bytes.len() < length {
            return Err(InvalidChunk::new("section is truncated"));
        }
        sections.push(Section { row_index, batches: bytes.split_to(length) });
    }
    Ok(sections)
}
