//! Compression at the leader, for topics with the setting `compression`.
//!
//! A batch is replaced before it is proposed, so all replicas store the same bytes. Only the codec,
//! the length and the checksum of its header change. A retry is therefore recognised however it is
//! compressed.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_compression::{CompressError, with_decompressed};
use quipu_metadata::TopicConfig;
use quipu_runtime::{Clock, LogLimiter};
use quipu_types::TopicId;
use quipu_types::record::{Codec, ValidatedBatch};

/// Minimum size in bytes of a batch that the leader compresses. A smaller batch gains too little.
const BATCH_BYTES_MIN: usize = 4 << 10;
/// The number of incompressible batches in a row after which the leader tries to compress only a
/// sample of a topic's batches.
const MISSES_MAX: u64 = 8;
/// After [`MISSES_MAX`] incompressible batches, one in this many batches of the topic is tried,
/// until one is compressible.
const SAMPLE_INTERVAL: u64 = 64;
/// Maximum number of topics that the [`Sampler`] tracks. It is not notified when a topic is
/// deleted, so its entries would otherwise accumulate.
const TOPICS_MAX: usize = 10_000;

/// The result of an attempt to compress a batch.
#[derive(Debug)]
pub(super) enum Attempt {
    /// The batch to store instead.
    Smaller(ValidatedBatch),
    /// Compression saves less than an eighth.
    Incompressible,
    /// The compressor failed, or its result is wrong.
    Failed(String),
}

/// Chooses the batches to compress, so that incompressible data costs almost no time.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    /// The number of batches of each topic since its last compressible one.
    misses: Mutex<HashMap<TopicId, u64>>,
    log: LogLimiter,
}

impl Sampler {
    /// The codec to try on a batch, if any. Counts the batch if its topic is only sampled.
    pub(super) fn choose(
        &self,
        topic: TopicId,
        config: &TopicConfig,
        batch: &ValidatedBatch,
    ) -> Option<Codec> {
        let codec = config.compression?;
        let sizes = BATCH_BYTES_MIN..=config.max_batch_bytes;
        if batch.codec() != Codec::None || !sizes.contains(&batch.bytes().len()) {
            return None;
        }

        let mut misses = self.misses.lock();
        let Some(count) = misses.get_mut(&topic).filter(|count| **count >= MISSES_MAX) else {
            return Some(codec);
        };
        *count += 1;
        if (*count).is_multiple_of(SAMPLE_INTERVAL) { Some(codec) } else { None }
    }

    /// Records an attempt, and logs it if it failed.
    pub(super) fn record(&self, topic: TopicId, attempt: &Attempt, clock: &Clock) {
        if let Attempt::Failed(reason) = attempt
            && let Some(suppressed) = self.log.admit(clock)
        {
            tracing::error!(
                topic_id = %topic, %reason, suppressed,
                "cannot compress a batch; storing it as it was sent. Check this machine's memory, \
                 and report a bug if it is sound"
            );
        }

        let mut misses = self.misses.lock();
        if matches!(attempt, Attempt::Smaller(_)) {
            misses.remove(&topic);
            return;
        }

        if misses.len() > TOPICS_MAX {
            misses.clear();
        }
        let count = misses.entry(topic).or_default();
        if *count < MISSES_MAX {
            *count += 1;
        }
    }
}

/// Compresses an uncompressed batch with `compress`.
///
/// The producer's checksum, which was verified on arrival, does not reach the consumer. The result
/// is therefore decompressed and compared with the original after its own checksum is computed.
pub(super) fn attempt(
    batch: &ValidatedBatch,
    codec: Codec,
    compress: impl FnOnce(Codec, &[u8]) -> Result<Bytes, CompressError>,
) -> Attempt {
    let compressed = match batch.compressed(codec, |plain| compress(codec, plain)) {
        Ok(compressed) => compressed,
        Err(error) => return Attempt::Failed(error.to_string()),
    };

    let sent_bytes = batch.bytes().len();
    let plain = batch.section();
    if compressed.bytes().len() > sent_bytes - sent_bytes / 8 {
        return Attempt::Incompressible;
    }

    let is_identical = with_decompressed(codec, &compressed.section(), plain.len(), |section| {
        *section == plain[..]
    });
    match is_identical {
        Ok(true) => Attempt::Smaller(compressed),
        Ok(false) => Attempt::Failed(format!("{codec} stream decompresses to other records")),
        Err(error) => Attempt::Failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests;
