//! LZ4 frames, written in the form that Kafka's Java client reads: independent blocks of 64 KiB, no
//! checksums, no content size.
//!
//! This module parses frames itself because `lz4_flex`'s reader treats a frame without an end mark,
//! or with an empty block, as complete. Frame checksums are skipped, because the batch checksum
//! covers every byte.

use std::cell::Cell;

use bytes::Bytes;
use lz4_flex::block::{
    CompressTable, DecompressError as BlockError, compress_into_with_table, get_maximum_output_size,
};
use quipu_types::record::Codec;

use super::output::{Output, TYPICAL_RATIO};
use super::{CompressError, DecompressError};

const CODEC: Codec = Codec::Lz4;
const MAGIC: [u8; 4] = 0x184D_2204_u32.to_le_bytes();
/// The flags and the block size of the frames that are written, and the checksum of both.
const DESCRIPTOR: [u8; 3] = [0x60, 0x40, 0x82];
const BLOCK_BYTES: usize = 64 << 10;
/// How far back a linked block may refer.
const WINDOW_BYTES: usize = 64 << 10;
/// Top bit of a block's size, set if the block is uncompressed.
const STORED: u32 = 1 << 31;
/// The block size that ends a frame.
const END_MARK: u32 = 0;
const CHECKSUM_BYTES: usize = 4;
/// The reserved bits of the descriptor's second byte, which has the code of the block size.
const BLOCK_RESERVED_BITS: u8 = 0x8F;

/// The bits of the descriptor's first byte, below the version.
mod flag {
    pub(super) const DICTIONARY: u8 = 0x01;
    pub(super) const RESERVED: u8 = 0x02;
    pub(super) const CONTENT_CHECKSUM: u8 = 0x04;
    pub(super) const CONTENT_SIZE: u8 = 0x08;
    pub(super) const BLOCK_CHECKSUMS: u8 = 0x10;
    pub(super) const INDEPENDENT_BLOCKS: u8 = 0x20;
}

/// Compresses `plain` into one frame. Each thread reuses its hash table and its block buffer. The
/// frame writer of `lz4_flex` would allocate and zero both for every frame, and copy its input.
pub(super) fn compress(plain: &[u8]) -> Result<Bytes, CompressError> {
    thread_local!(static STATE: Cell<Option<(CompressTable, Vec<u8>)>> = const { Cell::new(None) });
    let failed = |reason: String| CompressError { codec: CODEC, bytes: plain.len(), reason };
    let (mut table, mut buffer) = STATE
        .take()
        .unwrap_or_else(|| (CompressTable::large(), vec![0; get_maximum_output_size(BLOCK_BYTES)]));

    let mut frame = Vec::with_capacity(plain.len() / 2);
    frame.extend_from_slice(&MAGIC);
    frame.extend_from_slice(&DESCRIPTOR);
    for block in plain.chunks(BLOCK_BYTES) {
        let length = compress_into_with_table(block, &mut buffer, &mut table)
            .map_err(|error| failed(error.to_string()))?;
        let (bytes, flag) =
            if length < block.len() { (&buffer[..length], 0) } else { (block, STORED) };
        let size = u32::try_from(bytes.len()).expect("a block has at most 64 KiB") | flag;
        frame.reserve(bytes.len() + 8); // With its size and the end mark.
        frame.extend_from_slice(&size.to_le_bytes());
        frame.extend_from_slice(bytes);
    }

    frame.extend_from_slice(&END_MARK.to_le_bytes());
    STATE.set(Some((table, buffer)));
    Ok(Bytes::from(frame))
}

pub(super) fn decompress(stream: &[u8], limit: usize) -> Result<Bytes, DecompressError> {
    let mut output = Output::new(stream.len().saturating_mul(TYPICAL_RATIO), limit);
    decompress_into(stream, &mut output, limit)?;
    Ok(output.finish())
}

/// Like [`decompress`], but writes to the caller's [`Output`], which must be empty and must have
/// been created with `limit`.
pub(super) fn decompress_into(
    stream: &[u8],
    output: &mut Output,
    limit: usize,
) -> Result<(), DecompressError> {
    let mut input = Input { unread: stream };
    let frame = Frame::read(&mut input)?;
    if frame.content_bytes.is_some_and(|bytes| bytes > limit as u64) {
        return Err(DecompressError::TooLarge { codec: CODEC, limit });
    }

    loop {
        let size = u32::from_le_bytes(input.array()?);
        if size == END_MARK {
            break;
        }
        frame.read_block(size, &mut input, output, limit)?;
    }
    if frame.has_content_checksum {
        input.take(CHECKSUM_BYTES)?;
    }

    if frame.content_bytes.is_some_and(|bytes| bytes != output.len() as u64) {
        return Err(corrupt("declared content size does not match the size of the blocks"));
    }
    match input.unread.len() {
        0 => Ok(()),
        trailing => Err(DecompressError::TrailingBytes { codec: CODEC, trailing }),
    }
}

/// The frame's descriptor.
#[derive(Debug)]
struct Frame {
    is_linked: bool,
    has_block_checksums: bool,
    has_content_checksum: bool,
    content_bytes: Option<u64>,
    block_bytes_max: usize,
}

impl Frame {
    fn read(input: &mut Input<'_>) -> Result<Self, DecompressError> {
        let length = input.unread.len().min(MAGIC.len());
        if input.take(length)? != &MAGIC[..length] {
            return Err(DecompressError::WrongFormat { codec: CODEC });
        }

        let [flags, block] = input.array()?;
        if flags >> 6 != 1 {
            return Err(corrupt("frame version is not 1"));
        }
        if flags & flag::RESERVED != 0 || block & BLOCK_RESERVED_BITS != 0 {
            return Err(corrupt("reserved bits are set"));
        }
        if flags & flag::DICTIONARY != 0 {
            return Err(DecompressError::Dictionary { codec: CODEC });
        }

        let has_content_size = flags & flag::CONTENT_SIZE != 0;
        let content_bytes =
            if has_content_size { Some(u64::from_le_bytes(input.array()?)) } else { None };
        let frame = Self {
            is_linked: flags & flag::INDEPENDENT_BLOCKS == 0,
            has_block_checksums: flags & flag::BLOCK_CHECKSUMS != 0,
            has_content_checksum: flags & flag::CONTENT_CHECKSUM != 0,
            content_bytes,
            block_bytes_max: block_bytes(block >> 4)?,
        };
        input.take(1)?; // Header checksum.
        Ok(frame)
    }

    /// Reads the block that follows the field `size`, which includes the [`STORED`] bit.
    fn read_block(
        &self,
        size: u32,
        input: &mut Input<'_>,
        output: &mut Output,
        limit: usize,
    ) -> Result<(), DecompressError> {
        let length = usize::try_from(size & !STORED).expect("31 bits fit in usize");
        if length > self.block_bytes_max {
            return Err(corrupt("block is larger than the frame allows"));
        }

        let block = input.take(length)?;
        if size & STORED == 0 {
            self.decompress_block(block, output, limit)?;
        } else {
            output.extend(block).map_err(|_| DecompressError::TooLarge { codec: CODEC, limit })?;
        }
        if self.has_block_checksums {
            input.take(CHECKSUM_BYTES)?;
        }
        Ok(())
    }

    fn decompress_block(
        &self,
        block: &[u8],
        output: &mut Output,
        limit: usize,
    ) -> Result<(), DecompressError> {
        let start = output.len();
        let capacity = self.block_bytes_max.min(output.remaining_bytes());
        let (earlier_output, target) =
            output.grow(capacity).expect("the length is at most the remaining capacity");

        let result = if self.is_linked {
            let window = &earlier_output[start.saturating_sub(WINDOW_BYTES)..];
            lz4_flex::block::decompress_into_with_dict(block, target, window)
        } else {
            lz4_flex::block::decompress_into(block, target)
        };

        match result {
            Ok(length) => {
                output.truncate(start + length);
                Ok(())
            }
            Err(BlockError::OutputTooSmall { .. }) if capacity < self.block_bytes_max => {
                Err(DecompressError::TooLarge { codec: CODEC, limit })
            }
            Err(error) => Err(corrupt(&error.to_string())),
        }
    }
}

/// The maximum block size for the descriptor's size code.
fn block_bytes(code: u8) -> Result<usize, DecompressError> {
    match code {
        4 => Ok(64 << 10),
        5 => Ok(256 << 10),
        6 => Ok(1 << 20),
        7 => Ok(4 << 20),
        _ => Err(corrupt("block size code is unknown")),
    }
}

/// The unread part of the stream.
#[derive(Debug)]
struct Input<'a> {
    unread: &'a [u8],
}

impl<'a> Input<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], DecompressError> {
        let (taken, rest) = self
            .unread
            .split_at_checked(length)
            .ok_or(DecompressError::Truncated { codec: CODEC })?;
        self.unread = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecompressError> {
        self.take(N).map(|bytes| bytes.try_into().expect("N bytes were taken"))
    }
}

fn corrupt(reason: &str) -> DecompressError {
    DecompressError::Corrupt { codec: CODEC, reason: reason.to_owned() }
}
