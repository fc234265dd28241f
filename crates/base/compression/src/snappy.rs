//! Snappy: raw blocks, alone or in the framing of the xerial library that Kafka's Java clients
//! use.
//!
//! The xerial framing starts with 8 magic bytes, the version (u32) and the lowest compatible
//! version (u32). Chunks follow, each consisting of a length (u32) and a raw block. All numbers are
//! big-endian.

use bytes::{Buf, Bytes};
use quipu_types::record::Codec;
use snap::raw::{Decoder, Encoder, decompress_len};

use super::output::Output;
use super::{CompressError, DecompressError};

const CODEC: Codec = Codec::Snappy;
const MAGIC: [u8; 8] = *b"\x82SNAPPY\0";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 16;
const COMPATIBLE_VERSION_AT: usize = 12;
/// The chunk size that the Java clients use.
const CHUNK_BYTES: usize = 32 << 10;
/// Maximum expansion ratio of any element of a raw block: a 64-byte copy is encoded in 3 bytes.
const EXPANSION_MAX: usize = 22;

pub(super) fn compress(plain: &[u8]) -> Result<Bytes, CompressError> {
    let mut out = Vec::with_capacity(HEADER_BYTES + plain.len() / 2);
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&VERSION.to_be_bytes());
    out.extend_from_slice(&VERSION.to_be_bytes());

    let mut encoder = Encoder::new();
    for chunk in plain.chunks(CHUNK_BYTES) {
        let block = encoder.compress_vec(chunk).map_err(|error| CompressError {
            codec: CODEC,
            bytes: plain.len(),
            reason: error.to_string(),
        })?;
        let length = u32::try_from(block.len()).expect("a block of 32 KiB stays far below 4 GiB");
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&block);
    }
    Ok(Bytes::from(out))
}

pub(super) fn decompress(stream: &[u8], limit: usize) -> Result<Bytes, DecompressError> {
    let mut output = Output::new(0, limit);
    if stream.starts_with(&MAGIC) {
        decompress_xerial(stream, &mut output, limit)?;
    } else if stream.is_empty() {
        return Err(DecompressError::Truncated { codec: CODEC });
    } else {
        decompress_block(stream, &mut output, limit)?;
    }
    Ok(output.finish())
}

fn decompress_xerial(
    stream: &[u8],
    output: &mut Output,
    limit: usize,
) -> Result<(), DecompressError> {
    let Some((header, mut rest)) = stream.split_at_checked(HEADER_BYTES) else {
        return Err(DecompressError::Truncated { codec: CODEC });
    };

    let compatible =
        u32::from_be_bytes(header[COMPATIBLE_VERSION_AT..].try_into().expect("four bytes"));
    if compatible > VERSION {
        let reason = format!("needs a reader of xerial version {compatible}");
        return Err(DecompressError::Corrupt { codec: CODEC, reason });
    }

    while !rest.is_empty() {
        let block = take_chunk(&mut rest).ok_or(DecompressError::Truncated { codec: CODEC })?;
        decompress_block(block, output, limit)?;
    }
    Ok(())
}

/// Consumes one chunk and returns its raw block, or `None` if the chunk is incomplete.
fn take_chunk<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(bytes.try_get_u32().ok()?).ok()?;
    bytes.split_off(..length)
}

fn decompress_block(
    block: &[u8],
    output: &mut Output,
    limit: usize,
) -> Result<(), DecompressError> {
    let corrupt =
        |error: snap::Error| DecompressError::Corrupt { codec: CODEC, reason: error.to_string() };
    let declared_bytes = decompress_len(block).map_err(corrupt)?;
    if declared_bytes > output.remaining_bytes() {
        return Err(DecompressError::TooLarge { codec: CODEC, limit });
    }
    if declared_bytes > block.len().saturating_mul(EXPANSION_MAX) {
        let reason = format!(
            "block of {} bytes declares a decompressed size of {declared_bytes}",
            block.len()
        );
        return Err(DecompressError::Corrupt { codec: CODEC, reason });
    }

    let (_, target) = output.grow(declared_bytes).expect("the remaining capacity was checked");
    Decoder::new().decompress(block, target).map(drop).map_err(corrupt)
}
