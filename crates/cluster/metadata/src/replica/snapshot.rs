//! Metadata snapshots for a lagging node: one document, split into chunks.

use std::any::Any;
use std::sync::OnceLock;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_consensus::{SnapshotCursor, SnapshotReceiver, SnapshotSource, StateMachineError};

use super::stored;
use crate::state_machine::State;

/// The size of a chunk, well below the size limit of a message between nodes.
const CHUNK_BYTES: usize = 1 << 20;
/// Maximum size of a snapshot. It bounds the memory that a peer can make this node allocate, and is
/// far more than the metadata of the largest cluster needs.
const DOCUMENT_BYTES_MAX: u64 = 1 << 30;
/// The size of the manifest, which holds the length and the CRC32C of the document.
const MANIFEST_BYTES: usize = 12;

/// The sending side. It encodes the state on first read, concurrently with further applies.
pub(super) struct Source {
    state: State,
    document: OnceLock<Bytes>,
}

impl Source {
    pub(super) const fn new(state: State) -> Self {
        Self { state, document: OnceLock::new() }
    }

    fn document(&self) -> &Bytes {
        self.document.get_or_init(|| stored::encode_state(&self.state))
    }
}

impl SnapshotSource for Source {
    fn manifest(&self) -> Bytes {
        let document = self.document();
        let mut manifest = BytesMut::with_capacity(MANIFEST_BYTES);
        manifest.put_u64(u64::try_from(document.len()).expect("a length fits in 64 bits"));
        manifest.put_u32(crc32c::crc32c(document));
        manifest.freeze()
    }

    fn chunk(
        &self,
        _have: &Bytes,
        cursor: &mut SnapshotCursor,
    ) -> Result<Option<Bytes>, StateMachineError> {
        let document = self.document();
        let start = usize::try_from(cursor.position).unwrap_or(usize::MAX).min(document.len());
        let end = document.len().min(start + CHUNK_BYTES);
        cursor.position = u64::try_from(end).expect("a length fits in 64 bits");
        Ok((start < end).then(|| document.slice(start..end)))
    }
}

/// The receiving side.
pub(super) struct Receiver {
    expected_bytes: u64,
    expected_crc: u32,
    document: BytesMut,
}

impl Receiver {
    pub(super) fn new(manifest: &Bytes) -> Result<Self, StateMachineError> {
        if manifest.len() != MANIFEST_BYTES {
            return Err(StateMachineError::new("the manifest has the wrong length"));
        }

        let mut manifest = manifest.clone();
        let bytes = manifest.get_u64();
        let crc = manifest.get_u32();
        if bytes > DOCUMENT_BYTES_MAX {
            return Err(StateMachineError::new(format!(
                "a snapshot of {bytes} bytes is too large"
            )));
        }
        Ok(Self { expected_bytes: bytes, expected_crc: crc, document: BytesMut::new() })
    }

    /// Decodes the received state. Call it after [`SnapshotReceiver::finish`] has verified the
    /// document.
    pub(super) fn into_state(self) -> Result<State, StateMachineError> {
        stored::decode_state(&self.document)
            .map_err(|invalid| StateMachineError::new(invalid.to_string()))
    }

    fn received_bytes(&self) -> u64 {
        u64::try_from(self.document.len()).expect("a length fits in 64 bits")
    }
}

impl SnapshotReceiver for Receiver {
    fn have(&self) -> Bytes {
        Bytes::new()
    }

    fn write(&mut self, chunk: Bytes) -> Result<(), StateMachineError> {
        self.document.extend_from_slice(&chunk);
        if self.received_bytes() > self.expected_bytes {
            return Err(StateMachineError::new(
                "the snapshot is longer than its manifest specifies",
            ));
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), StateMachineError> {
        let crc = crc32c::crc32c(&self.document);
        if self.received_bytes() == self.expected_bytes && crc == self.expected_crc {
            return Ok(());
        }
        Err(StateMachineError::new(format!(
            "the snapshot has {} bytes with checksum {crc:08x}, its manifest specifies {} with \
             {:08x}",
            self.received_bytes(),
            self.expected_bytes,
            self.expected_crc
        )))
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any + Send> {
        self
    }
}
