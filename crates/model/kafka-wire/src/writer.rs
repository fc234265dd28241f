//! Writes the primitive types of the protocol into a frame, without copying large byte strings.

use bytes::Bytes;
use quipu_types::slices::may_share;

use crate::Frame;
use crate::frame::LENGTH_BYTES;
use crate::reader::Prefix;

/// Minimum length of a byte string that a frame shares instead of copying it. For a shorter one,
/// the copy is cheaper than another buffer in a vectored write.
const SHARED_BYTES_MIN: usize = 2 << 10;
/// A frame with more capacity than this releases the unused part. To shrink a smaller buffer, the
/// allocator would copy it.
const CAPACITY_BYTES_KEPT: usize = 16 << 10;

/// One frame being encoded.
#[derive(Debug)]
pub(crate) struct Writer {
    /// The frame without its shared byte strings. The first four bytes are kept for its length.
    buffer: Vec<u8>,
    /// The shared byte strings, each with the position in `buffer` at which it belongs.
    shared: Vec<(usize, Bytes)>,
    /// The version of the message.
    pub(crate) version: i16,
    /// Whether lengths are varints and structures end with tagged fields (KIP-482).
    pub(crate) is_flexible: bool,
}

impl Writer {
    /// A writer at the start of a header, which is never flexible.
    pub(crate) fn new(version: i16) -> Self {
        let mut buffer = Vec::with_capacity(256);
        buffer.extend_from_slice(&[0; LENGTH_BYTES]);
        Self { buffer, shared: Vec::new(), version, is_flexible: false }
    }

    pub(crate) fn copy(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub(crate) fn share(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            self.copy(bytes);
        } else {
            self.shared.push((self.buffer.len(), bytes.clone()));
        }
    }

    /// Writes byte strings that may be slices of one buffer. A shared one keeps all of that buffer
    /// allocated, so the copied ones are then in memory twice.
    pub(crate) fn share_slices(&mut self, slices: &[Bytes]) {
        let lengths = slices.iter().map(Bytes::len);
        let total_bytes: usize = lengths.clone().sum();
        let large_bytes: usize = lengths.filter(|bytes| *bytes >= SHARED_BYTES_MIN).sum();
        let is_shared = may_share(large_bytes, total_bytes);

        for slice in slices {
            if is_shared {
                self.share(slice);
            } else {
                self.copy(slice);
            }
        }
    }

    fn write_varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.buffer.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.buffer.push(value.to_le_bytes()[0]);
    }

    /// Writes a length, or null for `None`.
    pub(crate) fn write_length(&mut self, prefix: Prefix, length: Option<usize>) {
        match prefix {
            _ if self.is_flexible => self.write_varint(length.map_or(0, |length| length + 1)),
            Prefix::Int16 => {
                let length = length.map_or(Ok(-1), i16::try_from);
                self.copy(&length.expect("long strings are truncated").to_be_bytes());
            }
            Prefix::Int32 => self.copy(&length.map_or(-1, int32).to_be_bytes()),
        }
    }

    /// Encodes the value of a tagged field separately, because its size precedes it.
    pub(crate) fn encode_tagged_value(&self, write: impl FnOnce(&mut Self)) -> Bytes {
        let mut value = Self { is_flexible: true, ..Self::new(self.version) };
        write(&mut value);
        value.finish().into_bytes().slice(LENGTH_BYTES..)
    }

    /// Ends a structure in flexible versions. `fields` are in ascending order of their tags.
    pub(crate) fn write_tagged_fields(&mut self, fields: &[(u32, Bytes)]) {
        if self.is_flexible {
            self.write_varint(fields.len());
            for (tag, value) in fields {
                self.write_varint(*tag as usize);
                self.write_varint(value.len());
                self.copy(value);
            }
        }
    }

    pub(crate) fn finish(mut self) -> Frame {
        let shared_bytes: usize = self.shared.iter().map(|(_, bytes)| bytes.len()).sum();
        let length = int32(self.buffer.len() - LENGTH_BYTES + shared_bytes);
        self.buffer[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());

        // The buffer grows by doubling, so up to half of it is unused.
        self.buffer.shrink_to(CAPACITY_BYTES_KEPT);
        let buffer = Bytes::from(self.buffer);
        let mut frame = Frame::default();
        let mut start = 0;
        for (end, bytes) in self.shared {
            frame.push(buffer.slice(start..end));
            frame.push(bytes);
            start = end;
        }
        frame.push(buffer.slice(start..));
        frame
    }
}

fn int32(length: usize) -> i32 {
    i32::try_from(length).expect("the limits of requests keep a frame below 2 GiB")
}
