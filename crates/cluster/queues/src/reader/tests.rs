use quipu_types::record::{BatchBuilder, Codec, Record, RecordHeader};
use quipu_types::{PartitionIndex, TimestampMs, TopicId};

use super::*;

fn record(number: u8, bytes: usize) -> Record {
    Record {
        timestamp: TimestampMs::new(number.into()),
        key: Some(vec![number].into()),
        value: Some(vec![number; bytes].into()),
        headers: vec![RecordHeader::new("h", None)],
    }
}

/// A batch of three records.
fn stored(base: u64, codec: Codec, record_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(TimestampMs::new(0));
    (0..3).for_each(|number| builder.push(&record(number, record_bytes)).unwrap());
    let mut bytes = quipu_compression::finish(builder, codec).unwrap().bytes().to_vec();
    bytes[..8].copy_from_slice(&base.to_be_bytes());
    bytes.into()
}

fn records(batch: &IndexedRecords) -> Vec<Option<Record>> {
    (9..14).map(|offset| batch.get(Offset::new(offset))).collect()
}

#[test]
fn a_malformed_batch_keeps_its_offsets_and_the_records_before_the_fault() {
    for (codec, cut, readable) in [(Codec::Zstd, 0, 3), (Codec::None, 1, 2), (Codec::Zstd, 5, 0)] {
        let bytes = stored(10, codec, 100);
        let batch = &decode_run(&[bytes.slice(..bytes.len() - cut)], 0)[0];
        assert_eq!(batch.offsets(), Offset::new(10)..Offset::new(13));
        let expected = (0..5).map(|at| (1..=readable).contains(&at).then(|| record(at - 1, 100)));
        assert_eq!(records(batch), Vec::from_iter(expected));
    }
}

#[test]
fn reading_ahead_is_bounded_by_the_decompressed_size() {
    let run = [0, 3, 6].map(|base| stored(base, Codec::Zstd, 10_000));
    assert_eq!(decode_run(&run, 40_000).len(), 2);
}

#[test]
fn the_cache_finds_a_batch_by_any_of_its_offsets_and_evicts_the_oldest_of_its_kind() {
    let id = |index| PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(index));
    let mut cache = Cache::default();
    let batch =
        |number: u64| decode(&stored(3 * number, Codec::None, 1 << 20), usize::MAX).unwrap();
    // 21 batches of 3 MiB fit, and one that is inserted twice counts once.
    for number in (0..22).chain([21]) {
        cache.insert(id(0), batch(number), Reuse::Likely, Duration::ZERO);
    }
    for number in 0..6 {
        cache.insert(id(2), batch(number), Reuse::Unlikely, Duration::ZERO);
    }
    let found = |index| {
        (0..70).filter(|at| cache.get(id(index), Offset::new(*at)).is_some()).collect::<Vec<_>>()
    };
    assert_eq!([found(0), found(1)], [Vec::from_iter(3..66), Vec::new()]);
    assert_eq!(found(2), Vec::from_iter(3..18));
}

#[test]
fn a_light_load_does_not_fill_the_cache() {
    let id = PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(0));
    let mut cache = Cache::default();
    for minute in 0..10 {
        let batch = decode(&stored(3 * minute, Codec::None, 100), usize::MAX).unwrap();
        cache.insert(id, batch, Reuse::Likely, Duration::from_mins(minute));
    }

    let is_cached = |minute: &u64| cache.get(id, Offset::new(3 * minute)).is_some();
    assert_eq!(Vec::from_iter((0..10).filter(is_cached)), [8, 9]);
}
