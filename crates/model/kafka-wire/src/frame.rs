//! Frames: a length of four bytes, followed by a header and a body of that total length.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

use crate::ApiKey;

/// The size of the length that starts a frame.
pub(crate) const LENGTH_BYTES: usize = 4;
/// The shortest request: API key, version, correlation id, and a null client id.
const FRAME_BYTES_MIN: usize = 10;

/// Why a frame was rejected from its first bytes. The server closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("the client sent HTTP or gRPC, but this port serves the Kafka protocol")]
    Http,
    #[error("the client started a TLS handshake, but this port serves plaintext")]
    Tls,
    #[error("the frame has length {length}, but a request has at least {FRAME_BYTES_MIN} bytes")]
    TooShort { length: i32 },
    #[error("the frame has {length} bytes, but the limit is {limit}")]
    TooLong { length: usize, limit: usize },
    #[error("API key {key} is not supported")]
    UnknownApi { key: i16 },
}

/// The number of bytes that follow `prefix`, the first four bytes of a request.
///
/// # Errors
/// The bytes belong to another protocol, or no API accepts a request of this length.
pub fn frame_length(prefix: [u8; 4]) -> Result<usize, FrameError> {
    // Recognize clients that speak HTTP or TLS. No valid request is mistaken for one, because these
    // bytes, read as a length, are far above every limit.
    match &prefix {
        b"GET " | b"HEAD" | b"POST" | b"PUT " | b"DELE" | b"OPTI" | b"PATC" | b"CONN" | b"PRI " => {
            return Err(FrameError::Http);
        }
        // The type of a handshake record, and the major version of TLS.
        [0x16, 0x03, ..] => return Err(FrameError::Tls),
        _ => {}
    }

    let signed_length = i32::from_be_bytes(prefix);
    let length = match usize::try_from(signed_length) {
        Ok(length) if length >= FRAME_BYTES_MIN => length,
        _ => return Err(FrameError::TooShort { length: signed_length }),
    };
    // The API is not known yet, so check against the highest limit, which is that of Produce.
    check_limit(length, ApiKey::Produce)?;
    Ok(length)
}

/// The API of a request of `length` bytes, from `key`, the two bytes after the length.
///
/// Call it before reserving memory for the request.
///
/// # Errors
/// The API is unknown, or the request exceeds [`ApiKey::frame_bytes_max`].
pub fn check_frame(length: usize, key: [u8; 2]) -> Result<ApiKey, FrameError> {
    let key = i16::from_be_bytes(key);
    let api = ApiKey::from_key(key).ok_or(FrameError::UnknownApi { key })?;
    check_limit(length, api)?;
    Ok(api)
}

fn check_limit(length: usize, api: ApiKey) -> Result<(), FrameError> {
    let limit = api.frame_bytes_max();
    if length > limit { Err(FrameError::TooLong { length, limit }) } else { Ok(()) }
}

/// An encoded frame, including its length, as a list of buffers.
///
/// It implements [`Buf::chunks_vectored`], so `write_all_buf` sends it with vectored writes. Each
/// buffer is released as soon as it has been written.
#[derive(Clone, Debug, Default)]
pub struct Frame {
    /// The bytes that remain to be written, in order. No buffer is empty.
    buffers: VecDeque<Bytes>,
    remaining: usize,
}

impl Frame {
    /// The frame of a SASL message after version 0 of SaslHandshake.
    pub fn without_header(message: Bytes) -> Self {
        let length = i32::try_from(message.len()).expect("a SASL message is short");
        let mut frame = Self::default();
        frame.push(Bytes::copy_from_slice(&length.to_be_bytes()));
        frame.push(message);
        frame
    }

    pub(crate) fn push(&mut self, buffer: Bytes) {
        if !buffer.is_empty() {
            self.remaining += buffer.len();
            self.buffers.push_back(buffer);
        }
    }

    /// Copies the frame, including its length, into one buffer.
    pub fn into_bytes(mut self) -> Bytes {
        self.copy_to_bytes(self.remaining)
    }
}

impl Buf for Frame {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        self.buffers.front().map_or(&[], |buffer| buffer)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        for (slice, buffer) in slices.iter_mut().zip(&self.buffers) {
            *slice = IoSlice::new(buffer);
        }
        slices.len().min(self.buffers.len())
    }

    fn advance(&mut self, mut count: usize) {
        self.remaining =
            self.remaining.checked_sub(count).expect("a caller stays within the frame");
        while let Some(written) = self.buffers.pop_front_if(|buffer| buffer.len() <= count) {
            count -= written.len();
        }
        if let Some(buffer) = self.buffers.front_mut() {
            buffer.advance(count);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::writer::Writer;

    #[test]
    fn a_large_frame_has_no_unused_capacity() {
        let mut writer = Writer::new(0);
        for _ in 0..40 {
            writer.copy(&[7; 1_000]);
        }

        let buffer = writer.finish().buffers.pop_front().unwrap().try_into_mut().unwrap();
        assert_eq!(buffer.capacity(), buffer.len());
    }
}
