use quipu_runtime::Rng;
use quipu_types::TimestampMs;
use quipu_types::record::{BatchBuilder, Record};

use super::*;

const TOPIC: TopicId = TopicId::from_bytes([1; 16]);

/// A batch whose only value has `random` random bytes and `zeros` zeros.
fn batch(random: usize, zeros: usize) -> ValidatedBatch {
    let (mut rng, mut value) = (Rng::seeded(1), vec![0; zeros]);
    value.extend((0..random).map(|_| rng.next_u64().to_be_bytes()[0]));
    let mut builder = BatchBuilder::new(TimestampMs::new(0));
    builder.push(&Record { value: Some(Bytes::from(value)), ..Record::default() }).unwrap();
    builder.finish_plain()
}

fn config() -> TopicConfig {
    TopicConfig { compression: Some(Codec::Lz4), ..TopicConfig::default() }
}

#[test]
fn only_an_uncompressed_batch_of_some_size_is_chosen() {
    let (sampler, large) = (Sampler::default(), batch(5_000, 5_000));
    assert_eq!(sampler.choose(TOPIC, &config(), &large), Some(Codec::Lz4));
    assert_eq!(sampler.choose(TOPIC, &TopicConfig::default(), &large), None);
    assert_eq!(sampler.choose(TOPIC, &config(), &batch(0, 4_000)), None);
    let gzip = large.compressed(Codec::Gzip, |it| quipu_compression::compress(Codec::Gzip, it));
    assert_eq!(sampler.choose(TOPIC, &config(), &gzip.unwrap()), None);
}

#[test]
fn a_result_is_kept_if_it_saves_an_eighth() {
    for codec in [Codec::Lz4, Codec::Zstd] {
        let with =
            |zeros| attempt(&batch(8_000 - zeros, zeros), codec, quipu_compression::compress);
        assert!(matches!(with(0), Attempt::Incompressible), "{codec}");
        assert!(matches!(with(800), Attempt::Incompressible), "{codec}");
        assert!(matches!(with(1_300), Attempt::Smaller(_)), "{codec}");
    }
}

#[test]
fn an_incompressible_topic_is_sampled_until_a_batch_is_compressible() {
    let (sampler, clock) = (Sampler::default(), Clock::fixed(0));
    let tried = |topic: TopicId, batch: &ValidatedBatch| {
        let mut count = 0;
        for _ in 0..2 * SAMPLE_INTERVAL {
            if let Some(codec) = sampler.choose(topic, &config(), batch) {
                sampler.record(topic, &attempt(batch, codec, quipu_compression::compress), &clock);
                count += 1_u64;
            }
        }
        count
    };
    assert_eq!(tried(TOPIC, &batch(5_000, 0)), MISSES_MAX + 2);
    assert_eq!(tried(TopicId::from_bytes([2; 16]), &batch(0, 5_000)), 2 * SAMPLE_INTERVAL);
    assert_eq!(tried(TOPIC, &batch(0, 5_000)), SAMPLE_INTERVAL + 1);
}
