//! Decides whether to compress a partition's next batch when no codec is configured.

use quipu_types::record::Codec;

/// The codec that is used when none is configured. LZ4 is the fastest.
const CODEC: Codec = Codec::Lz4;
/// The smallest batch that is compressed. Smaller batches occupy one disk page whether or not they
/// are compressed.
const BYTES_MIN: usize = 4 << 10;
/// Number of batches left uncompressed after a batch shrank by less than an eighth. The data in a
/// partition is usually all of one kind.
const UNCOMPRESSED_AFTER_MISS: u32 = 31;

/// Tracks how well a partition's events compress.
#[derive(Debug, Default)]
pub(super) struct AdaptiveCompression {
    batches_to_skip: u32,
}

impl AdaptiveCompression {
    /// The codec for a batch of the given size.
    pub(super) fn choose_codec(&mut self, configured_codec: Option<Codec>, bytes: usize) -> Codec {
        if let Some(codec) = configured_codec {
            return codec;
        }
        if bytes < BYTES_MIN {
            return Codec::None;
        }
        if self.batches_to_skip > 0 {
            self.batches_to_skip -= 1;
            return Codec::None;
        }
        CODEC
    }

    /// Records the result of compressing a batch with the codec from [`Self::choose_codec`].
    pub(super) fn record_result(
        &mut self,
        codec: Codec,
        plain_bytes: usize,
        compressed_bytes: usize,
    ) {
        if codec != Codec::None && compressed_bytes > plain_bytes - plain_bytes / 8 {
            self.batches_to_skip = UNCOMPRESSED_AFTER_MISS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: usize = 64 << 10;

    /// The codecs chosen for `count` batches that each compress to `to` bytes.
    fn codecs(packing: &mut AdaptiveCompression, count: usize, to: usize) -> Vec<Codec> {
        let one = |_| {
            let codec = packing.choose_codec(None, BYTES);
            packing.record_result(codec, BYTES, if codec == Codec::None { BYTES } else { to });
            codec
        };
        (0..count).map(one).collect()
    }

    #[test]
    fn compressible_data_is_compressed_and_other_data_is_retried_periodically() {
        let mut packing = AdaptiveCompression::default();
        assert_eq!(codecs(&mut packing, 5, BYTES / 2), [CODEC; 5]);
        let tried = codecs(&mut packing, 96, BYTES);
        let at: Vec<usize> = (0..96).filter(|at| tried[*at] == CODEC).collect();
        assert_eq!(at, [0, 32, 64]);
        assert_eq!(
            codecs(&mut packing, 3, BYTES / 2),
            [CODEC; 3],
            "compression resumes when the data compresses again"
        );
    }

    #[test]
    fn small_batches_stay_uncompressed_unless_a_codec_is_configured() {
        let mut packing = AdaptiveCompression::default();
        assert_eq!(packing.choose_codec(None, BYTES_MIN - 1), Codec::None);
        assert_eq!(packing.choose_codec(Some(Codec::Zstd), 100), Codec::Zstd);
        packing.record_result(Codec::Lz4, BYTES, BYTES);
        assert_eq!(packing.choose_codec(Some(Codec::Zstd), BYTES), Codec::Zstd);
    }
}
