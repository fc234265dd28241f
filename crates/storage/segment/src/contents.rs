//! Decodes the records of a batch, where that is possible.

use bytes::Bytes;
use quipu_compression::{compress, decompress};
use quipu_types::limits::BATCH_PLAIN_BYTES_MAX;
use quipu_types::record::{Codec, ValidatedBatch};

/// The decompressed records of a batch, or `None` if the batch is *opaque*, which means that its
/// records cannot be decoded. This can happen to a compressed batch that was written before
/// compaction was enabled for its topic: it may be invalid or too large to decompress.
pub(crate) fn plain(batch: &ValidatedBatch) -> Option<Bytes> {
    match batch.codec() {
        Codec::None => Some(batch.section()),
        codec @ (Codec::Gzip | Codec::Snappy | Codec::Lz4 | Codec::Zstd) => {
            let section = decompress(codec, &batch.section(), BATCH_PLAIN_BYTES_MAX).ok()?;
            batch.check_records_of(&section).ok()?;
            Some(section)
        }
    }
}

/// Recompresses a plain batch with `codec`, if that makes it smaller.
pub(crate) fn compressed(plain: ValidatedBatch, codec: Codec) -> ValidatedBatch {
    match plain.compressed(codec, |section| compress(codec, section)) {
        Ok(batch) => batch,
        Err(error) => {
            tracing::warn!(%error, "a compacted batch stays uncompressed");
            plain
        }
    }
}
