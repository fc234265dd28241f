//! The four codecs of a record batch.
//!
//! Clients compress and decompress. Servers inspect each incoming batch but store and return its
//! bytes unchanged. The exceptions are compaction and erasure, which remove records from a batch,
//! and topics with the setting `compression`.
//!
//! - Must not know: topics, files, sockets.
//! - Invariant: decompression never produces more bytes than its limit, regardless of the size that
//!   a stream declares. A decompression bomb therefore uses no more memory than the limit.

use std::cell::Cell;

use bytes::Bytes;
use quipu_types::Offset;
use quipu_types::limits::{BATCH_PLAIN_BYTES_MAX, DECOMPRESSED_BYTES_MAX};
use quipu_types::record::{BatchBuilder, Codec, Record, RecordError, RecordsIter, ValidatedBatch};

mod error;
mod gzip;
mod lz4;
mod output;
mod snappy;
#[cfg(test)]
mod tests;
mod zstd;

pub use error::{CompressError, DecompressError};

pub use self::zstd::{compress_file, decompress as decompress_file};

/// Compresses `plain` with `codec`.
///
/// # Errors
/// [`CompressError`] if the codec runs out of memory or rejects the input size.
pub fn compress(codec: Codec, plain: &[u8]) -> Result<Bytes, CompressError> {
    match codec {
        Codec::None => Ok(Bytes::copy_from_slice(plain)),
        Codec::Gzip => gzip::compress(plain),
        Codec::Snappy => snappy::compress(plain),
        Codec::Lz4 => lz4::compress(plain),
        Codec::Zstd => zstd::compress(plain),
    }
}

/// Decompresses a whole stream of `codec`, to at most `bytes_max` bytes.
///
/// - Units: `bytes_max` is capped at [`DECOMPRESSED_BYTES_MAX`].
/// - Uncompressed input is returned without copying.
///
/// # Errors
/// [`DecompressError`]: the stream is too large, truncated, corrupt, in another codec, or followed
/// by other bytes.
pub fn decompress(
    codec: Codec,
    stream: &Bytes,
    bytes_max: usize,
) -> Result<Bytes, DecompressError> {
    let bytes_max = bytes_max.min(DECOMPRESSED_BYTES_MAX);
    match codec {
        Codec::None if stream.len() > bytes_max => {
            Err(DecompressError::TooLarge { codec, limit: bytes_max })
        }
        Codec::None => Ok(stream.clone()),
        Codec::Gzip => gzip::decompress(stream, bytes_max),
        Codec::Snappy => snappy::decompress(stream, bytes_max),
        Codec::Lz4 => lz4::decompress(stream, bytes_max),
        Codec::Zstd => zstd::decompress(stream, bytes_max),
    }
}

/// Like [`decompress`], but only lends the result to `read`. This is faster for LZ4, because each
/// thread reuses one buffer.
///
/// # Errors
/// As [`decompress`].
pub fn with_decompressed<T>(
    codec: Codec,
    stream: &Bytes,
    bytes_max: usize,
    read: impl FnOnce(&[u8]) -> T,
) -> Result<T, DecompressError> {
    /// Maximum capacity of the buffer that a thread keeps for its next call. A larger buffer is
    /// freed after use, so that one large batch does not hold memory for ever.
    const KEPT_BYTES_MAX: usize = 256 << 10;
    thread_local!(static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) });

    if codec != Codec::Lz4 {
        return decompress(codec, stream, bytes_max).map(|plain| read(&plain));
    }

    let bytes_max = bytes_max.min(DECOMPRESSED_BYTES_MAX);
    let mut output = output::Output::reusing(BUFFER.take(), bytes_max);
    let decompressed = lz4::decompress_into(stream, &mut output, bytes_max);
    let (buffer, length) = output.into_buffer();
    let result = decompressed.map(|()| read(&buffer[..length]));

    if buffer.capacity() <= KEPT_BYTES_MAX {
        BUFFER.set(buffer);
    }
    result
}

/// Finishes a batch with `codec`. The batch stays uncompressed if compression would not make it
/// smaller.
///
/// # Errors
/// As [`compress`].
///
/// # Panics
/// When `builder` is empty.
pub fn finish(builder: BatchBuilder, codec: Codec) -> Result<ValidatedBatch, CompressError> {
    builder.finish(codec, |plain| compress(codec, plain))
}

/// The records of a batch with any codec, decompressed to at most `bytes_max` bytes.
///
/// # Errors
/// As [`decompress`]. Damage within the records is reported by the iterator.
pub fn records(batch: &ValidatedBatch, bytes_max: usize) -> Result<RecordsIter, DecompressError> {
    let section = decompress(batch.codec(), &batch.section(), bytes_max)?;
    Ok(batch.records_of(section))
}

/// Returns the batch with a gap for each record that `is_erased` accepts, or `None` if its records
/// cannot be decoded. A batch without such a record is returned as it is.
///
/// Nodes and restores both use this, so that an erased batch has the same bytes everywhere.
pub fn erase(
    batch: &ValidatedBatch,
    mut is_erased: impl FnMut(Offset, &Record) -> bool,
) -> Option<ValidatedBatch> {
    // The key of a marker is not a user's key, although it may have the same bytes.
    if batch.header().is_control() {
        return Some(batch.clone());
    }

    let codec = batch.codec();
    let section = decompress(codec, &batch.section(), BATCH_PLAIN_BYTES_MAX).ok()?;
    batch.check_records_of(&section).ok()?;

    let Some(plain) = batch.with_gaps(&section, |at, record| !is_erased(at, record)).ok()? else {
        return Some(batch.clone());
    };
    // If compression fails, the uncompressed batch has the same records.
    Some(plain.compressed(codec, |section| compress(codec, section)).unwrap_or(plain))
}

/// Whether `sent` has the keys, values and headers of `stored`, apart from the records that
/// compaction has removed. Timestamps and codecs may differ, because some clients encode a batch
/// again for each attempt. Returns false if a batch cannot be decoded.
#[must_use]
pub fn is_retry_of(sent: &ValidatedBatch, stored: &ValidatedBatch) -> bool {
    if stored.header().is_empty() || sent.section() == stored.section() {
        return true;
    }

    let Some(mut sent_records) = comparable_records(sent) else { return false };
    let Some(stored_records) = comparable_records(stored) else { return false };
    for stored_record in stored_records {
        let Ok(stored_record) = stored_record else { return false };
        // Both batches are in offset order, so each search continues after the previous match.
        let was_sent = sent_records.any(|record| record.as_ref() == Ok(&stored_record));
        if !was_sent {
            return false;
        }
    }
    true
}

/// The records of a batch without their timestamps, each with its offset relative to the batch.
/// Returns `None` if the batch cannot be decompressed.
fn comparable_records(
    batch: &ValidatedBatch,
) -> Option<impl Iterator<Item = Result<(u64, Record), RecordError>>> {
    let base = batch.header().base_offset.get();
    let records = records(batch, BATCH_PLAIN_BYTES_MAX).ok()?;
    Some(records.map(move |record| {
        let (offset, Record { key, value, headers, .. }) = record?;
        Ok((offset.get().wrapping_sub(base), Record { key, value, headers, ..Record::default() }))
    }))
}
