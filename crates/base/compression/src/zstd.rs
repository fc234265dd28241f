//! Zstandard (RFC 8878).
//!
//! A stream is decompressed in one call, directly into the result buffer, which also serves as the
//! window. A frame's declared window size (up to 2 GiB) therefore never causes an allocation.

use std::cell::Cell;

use bytes::Bytes;
use quipu_types::record::Codec;
use zstd::bulk::Compressor;
use zstd::zstd_safe::{self, DCtx, get_error_name, get_frame_content_size};

use super::output::shrink_into_bytes;
use super::{CompressError, DecompressError};

const CODEC: Codec = Codec::Zstd;
const MAGIC: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
const LEVEL: i32 = 3;
/// Size of the first allocation for a frame that does not declare its size.
const CAPACITY_MIN: usize = 64 << 10;
/// Maximum input size after which a thread keeps its encoder for the next call. An encoder's memory
/// grows with its input, so it is freed after a larger one.
const REUSE_BYTES_MAX: usize = 128 << 10;

thread_local! {
    static ENCODER: Cell<Option<Compressor<'static>>> = const { Cell::new(None) };
    static DECODER: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
}

pub(super) fn compress(plain: &[u8]) -> Result<Bytes, CompressError> {
    let failed = |error: std::io::Error| CompressError {
        codec: CODEC,
        bytes: plain.len(),
        reason: error.to_string(),
    };

    let mut encoder = match ENCODER.take() {
        Some(encoder) => encoder,
        None => Compressor::new(LEVEL).map_err(failed)?,
    };
    let stream = encoder.compress(plain).map_err(failed)?;
    if plain.len() <= REUSE_BYTES_MAX {
        ENCODER.set(Some(encoder));
    }
    Ok(Bytes::from(stream))
}

/// Compresses a whole file as the `zstd` command does, with a checksum.
///
/// # Errors
/// If the codec runs out of memory.
pub fn compress_file(plain: &[u8]) -> std::io::Result<Bytes> {
    let mut compressor = Compressor::new(LEVEL)?;
    compressor.set_parameter(zstd_safe::CParameter::ChecksumFlag(true))?;
    compressor.compress(plain).map(shrink_into_bytes)
}

/// Decompresses a Zstandard file, which may be larger than any batch, to at most `limit` bytes.
///
/// # Errors
/// As [`crate::decompress`].
pub fn decompress(stream: &[u8], limit: usize) -> Result<Bytes, DecompressError> {
    let mut capacity = first_capacity(stream, limit)?;
    let mut context = DECODER.take().or_else(DCtx::try_create).ok_or_else(|| {
        DecompressError::Corrupt { codec: CODEC, reason: "no memory for a decoder".to_owned() }
    })?;

    loop {
        let mut output = Vec::with_capacity(capacity);
        match context.decompress(&mut output, stream) {
            Ok(_) => {
                DECODER.set(Some(context));
                return Ok(shrink_into_bytes(output));
            }
            Err(code) if Failure::of(code) == Failure::OutputTooSmall && capacity < limit => {
                capacity = capacity.saturating_mul(4).max(CAPACITY_MIN).min(limit);
            }
            Err(code) => return Err(decompress_error(code, limit)),
        }
    }
}

/// The initial capacity of the output: the size that the first frame declares, or an estimate. If
/// it is too small, the caller retries with a larger buffer.
fn first_capacity(stream: &[u8], limit: usize) -> Result<usize, DecompressError> {
    let length = stream.len().min(MAGIC.len());
    if stream[..length] != MAGIC[..length] {
        return Err(DecompressError::WrongFormat { codec: CODEC });
    }
    if zstd_safe::get_dict_id_from_frame(stream).is_some() {
        return Err(DecompressError::Dictionary { codec: CODEC });
    }

    match get_frame_content_size(stream) {
        Err(_) => Err(DecompressError::Truncated { codec: CODEC }),
        Ok(Some(declared)) => usize::try_from(declared)
            .ok()
            .filter(|declared| *declared <= limit)
            .ok_or(DecompressError::TooLarge { codec: CODEC, limit }),
        Ok(None) => Ok(stream.len().saturating_mul(8).max(CAPACITY_MIN).min(limit)),
    }
}

/// The library's error codes that this module distinguishes (stable, from `zstd_errors.h`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Dictionary,
    OutputTooSmall,
    InputTruncated,
    Other,
}

impl Failure {
    /// The library returns codes as negative numbers in a `usize`.
    const fn of(code: usize) -> Self {
        const DICTIONARY_CORRUPTED: usize = 30;
        const DICTIONARY_WRONG: usize = 32;
        const DST_SIZE_TOO_SMALL: usize = 70;
        const SRC_SIZE_WRONG: usize = 72;

        match code.wrapping_neg() {
            DICTIONARY_CORRUPTED | DICTIONARY_WRONG => Self::Dictionary,
            DST_SIZE_TOO_SMALL => Self::OutputTooSmall,
            SRC_SIZE_WRONG => Self::InputTruncated,
            _ => Self::Other,
        }
    }
}

fn decompress_error(code: usize, limit: usize) -> DecompressError {
    match Failure::of(code) {
        Failure::Dictionary => DecompressError::Dictionary { codec: CODEC },
        Failure::OutputTooSmall => DecompressError::TooLarge { codec: CODEC, limit },
        Failure::InputTruncated => DecompressError::Truncated { codec: CODEC },
        Failure::Other => {
            DecompressError::Corrupt { codec: CODEC, reason: get_error_name(code).to_owned() }
        }
    }
}
