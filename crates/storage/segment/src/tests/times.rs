//! Lookup by timestamp.

use quipu_runtime::{Rng, seeds};
use quipu_types::record::Codec;

use super::*;
use crate::test_batch::{builder, random_batch};

#[test]
fn the_first_record_that_is_not_older_is_found_whatever_the_order_of_times() {
    for seed in seeds(0..500) {
        let mut rng = Rng::seeded(seed);
        let disk = faulty(seed);
        let interval = u32::try_from(rng.below(600)).unwrap();
        let config = config(300 + rng.below(2000), interval);
        let mut log = open(&disk, &config, 0, LogEnd::default());
        let mut model = Model::default();
        for n in 0..30 {
            let time = if rng.below(6) == 0 { rng.below(3000) } else { n * 100 };
            let batch = random_batch(&mut rng, i64::try_from(time).unwrap());
            append(&mut log, model.push(batch, 1)).unwrap();
            if rng.below(10) == 0 {
                let end = log.flush().unwrap();
                if rng.below(2) == 0 {
                    log = open(&disk, &config, 0, end);
                }
            }
        }
        for round in 0..60 {
            let at = i64::try_from(rng.below(3200)).unwrap() - 5;
            let until = Offset::new(rng.below(model.next().get() + 1));
            // The end that readers see is always a batch boundary.
            let first = model.range(until, model.next()).first();
            let until = first.map_or_else(|| model.next(), |batch| batch.base);
            let from = Offset::new(rng.below(until.get() + 1));
            let found = log.reader().offset_for_timestamp(TimestampMs::new(at), from, until);
            assert_eq!(found.unwrap(), model.offset_for_timestamp(at, from, until), "{at} {from}");
            if round % 10 == 0 {
                let first = |at| model.offset_for_timestamp(at, from, until);
                let newest =
                    std::iter::successors(first(0), |(_, time)| first(time.get() + 1)).last();
                assert_eq!(log.reader().offset_of_max_timestamp(from, until).unwrap(), newest);
            }
        }
    }
}

#[test]
fn nothing_is_found_when_everything_is_older() {
    let disk = faulty(41);
    let (mut log, model, _) = four_per_segment(&disk, 9);
    let look = |log: &SegmentLog, at| {
        let at = TimestampMs::new(at);
        log.reader().offset_for_timestamp(at, Offset::ZERO, model.next()).unwrap()
    };
    assert_eq!(look(&log, 801), None);
    log.flush().unwrap();
    assert_eq!(look(&log, 801), None);
    assert_eq!(look(&log, 800), Some((Offset::new(8), TimestampMs::new(800))));
    assert_eq!(look(&log, i64::MIN), Some((Offset::ZERO, TimestampMs::new(0))));
}

#[test]
fn a_record_is_found_in_the_middle_of_a_compressed_batch() {
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let disk = faulty(42);
        let mut log = open(&disk, &config(10_000, 0), 0, LogEnd::default());
        let mut model = Model::default();
        for first in [100, 400] {
            let batch = builder(&[first, first + 100, first + 200], 500);
            let batch = quipu_compression::finish(batch, codec).unwrap();
            assert_eq!(batch.codec(), codec, "compression makes the batch smaller");
            append(&mut log, model.push(batch, 1)).unwrap();
        }
        for (at, offset, time) in [(0, 0, 100), (150, 1, 200), (301, 3, 400), (600, 5, 600)] {
            let reader = log.reader();
            let found =
                reader.offset_for_timestamp(TimestampMs::new(at), Offset::ZERO, model.next());
            let expected = (Offset::new(offset), TimestampMs::new(time));
            assert_eq!(found.unwrap(), Some(expected), "{codec:?}, {at}");
        }
    }
}
