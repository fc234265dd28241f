//! Compression and decompression errors.

use quipu_types::OperationError;
use quipu_types::record::Codec;

/// Why bytes cannot be compressed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("compress {bytes} bytes with {codec}: {reason}")]
pub struct CompressError {
    /// The codec.
    pub codec: Codec,
    /// Bytes to be compressed.
    pub bytes: usize,
    /// The codec's error message.
    pub reason: String,
}

/// Why a compressed stream cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[non_exhaustive]
#[op(no_effect)]
pub enum DecompressError {
    /// The actual or declared size exceeds the decompression limit.
    #[error("{codec} stream decompresses to more than {limit} bytes")]
    #[op(RecordTooLarge, codec, limit)]
    TooLarge {
        /// The codec.
        codec: Codec,
        /// The limit in bytes.
        limit: usize,
    },
    /// The stream ends prematurely.
    #[error("{codec} stream is truncated")]
    #[op(CorruptBatch)]
    Truncated {
        /// The codec.
        codec: Codec,
    },
    /// The bytes are not in this codec's format.
    #[error("bytes are not a {codec} stream")]
    #[op(CorruptBatch)]
    WrongFormat {
        /// The codec specified by the batch.
        codec: Codec,
    },
    /// The stream requires a dictionary, which a batch cannot carry.
    #[error("{codec} stream needs a dictionary, which is not supported")]
    #[op(CorruptBatch)]
    Dictionary {
        /// The codec.
        codec: Codec,
    },
    /// The stream's structure is damaged or inconsistent.
    #[error("{codec} stream is damaged: {reason}")]
    #[op(CorruptBatch)]
    Corrupt {
        /// The codec.
        codec: Codec,
        /// A description of the damage.
        reason: String,
    },
    /// There are bytes after the end of the stream.
    #[error("{trailing} bytes follow the {codec} stream")]
    #[op(CorruptBatch)]
    TrailingBytes {
        /// The codec.
        codec: Codec,
        /// The number of extra bytes.
        trailing: usize,
    },
}
