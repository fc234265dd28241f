//! An entry's bytes with their checksum.

use std::ops::Deref;

use bytes::Bytes;

/// Bytes with their CRC32C. The checksum is computed once, when the bytes are created or verified
/// on arrival, and accompanies them into journals and to peers. Recomputing it would cost as much
/// as copying them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Payload {
    bytes: Bytes,
    crc: u32,
}

impl Payload {
    /// Verifies bytes that arrived with a checksum. Returns `None` if it does not match.
    #[must_use]
    pub fn checked(bytes: Bytes, crc: u32) -> Option<Self> {
        (crc32c::crc32c(&bytes) == crc).then_some(Self { bytes, crc })
    }

    /// Bytes that were checked against their frame.
    pub(crate) const fn of_frame(bytes: Bytes, crc: u32) -> Self {
        Self { bytes, crc }
    }

    /// The CRC32C.
    #[must_use]
    pub const fn crc(&self) -> u32 {
        self.crc
    }

    /// The bytes without the checksum.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

impl<T: Into<Bytes>> From<T> for Payload {
    fn from(bytes: T) -> Self {
        let bytes = bytes.into();
        let crc = crc32c::crc32c(&bytes);
        Self { bytes, crc }
    }
}

impl Deref for Payload {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}
