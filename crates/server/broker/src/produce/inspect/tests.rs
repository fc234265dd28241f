use bytes::Bytes;
use quipu_compression::compress;
use quipu_metadata::TopicConfig;
use quipu_types::limits::TIMESTAMP_AHEAD_MS_MAX;
use quipu_types::record::{BatchBuilder, BatchHeader, Codec, HEADER_BYTES, Record};
use quipu_types::{Acks, ErrorCode, OperationError, TimestampMs};

use super::*;
use crate::produce::check;
use crate::produce::compress::attempt;

const CODECS: [Codec; 4] = [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

fn plain(records: i32) -> ValidatedBatch {
    let mut builder = BatchBuilder::new(TimestampMs::new(1));
    for _ in 0..records {
        let value = Some(Bytes::from_static(b"the same words over and over"));
        builder.push(&Record { value, ..Record::default() }).expect("small");
    }
    builder.finish_plain()
}

/// A batch with the given bytes, whose header claims `records` records compressed with `codec`.
fn forged(records: i32, codec: Codec, stream: &[u8]) -> ValidatedBatch {
    let plain = plain(records);
    let length = HEADER_BYTES + stream.len() - BatchHeader::LENGTH_PREFIX_BYTES;
    let header = BatchHeader {
        attributes: BatchHeader::attributes(codec, TimestampType::Create),
        batch_length: i32::try_from(length).expect("small"),
        ..*plain.header()
    };
    let mut bytes = plain.bytes()[..HEADER_BYTES].to_vec();
    bytes.extend_from_slice(stream);
    header.encode_into(&mut bytes);
    BatchHeader::seal_checksum(&mut bytes);
    ValidatedBatch::parse(Bytes::from(bytes)).expect("the header and the checksum are valid")
}

fn refused(batch: &ValidatedBatch) -> ErrorCode {
    alone(batch, TimestampType::Create).expect_err("no client could decode the batch").code()
}

/// A zstd decompression bomb: 32 KiB that expand to 1 GiB. It consists of blocks of one repeated
/// byte and does not declare its size.
fn bomb() -> Vec<u8> {
    const BLOCK: u32 = 128 << 10;
    let mut stream = vec![0x28, 0xB5, 0x2F, 0xFD, 0x00, 0x38];
    for block in 1..=8_192_u32 {
        let header = (BLOCK << 3) | 0b010 | u32::from(block == 8_192);
        stream.extend_from_slice(&header.to_le_bytes()[..3]);
        stream.push(0);
    }
    stream
}

#[test]
fn what_no_reader_could_decode_is_refused_whatever_it_is_compressed_with() {
    let section = plain(3).section();
    for codec in CODECS {
        let packed = |plain: &[u8]| compress(codec, plain).expect("a few bytes can be compressed");
        assert!(alone(&forged(3, codec, &packed(&section)), TimestampType::Create).is_ok());
        let corrupt = ErrorCode::CorruptBatch;
        assert_eq!(
            refused(&forged(1, codec, b"junk")),
            corrupt,
            "{codec}: not a compressed stream"
        );
        assert_eq!(refused(&forged(1, codec, b"")), corrupt, "{codec}: empty stream");
        assert_eq!(refused(&forged(1, codec, &packed(b"junk"))), corrupt, "{codec}: no records");
        assert_eq!(refused(&forged(2, codec, &packed(&section))), corrupt, "{codec}: more records");
        let fewer = refused(&forged(900, codec, &packed(&section)));
        assert_eq!(fewer, corrupt, "{codec}: fewer records");
        let cut = packed(&section[..section.len() - 1]);
        assert_eq!(refused(&forged(3, codec, &cut)), corrupt, "{codec}: truncated record");
    }
}

#[test]
fn a_gibibyte_in_a_few_bytes_costs_its_limit_and_is_refused() {
    let bomb = forged(1, Codec::Zstd, &bomb());
    assert!(bomb.bytes().len() < 33 << 10);
    assert_eq!(refused(&bomb), ErrorCode::RecordTooLarge);
    let declared = compress(Codec::Zstd, &vec![0; BATCH_PLAIN_BYTES_MAX + 1]).expect("zeros");
    assert!(declared.len() < 1 << 10);
    assert_eq!(refused(&forged(1, Codec::Zstd, &declared)), ErrorCode::RecordTooLarge);
}

#[test]
fn small_batches_are_inspected_inline_and_large_ones_on_the_pool() {
    let looked_at = |uninspected: &[UninspectedBatch]| inline(uninspected).0;
    let small = plain(10);
    let large = plain(10_000);
    assert_eq!(looked_at(&[uninspected(&small), uninspected(&large), uninspected(&small)]), 1);
    let repetitive = plain(1_000).section();
    let repetitive =
        forged(1_000, Codec::Zstd, &compress(Codec::Zstd, &repetitive).expect("small"));
    let count = looked_at(&vec![uninspected(&repetitive); 100]);
    assert!((1..50).contains(&count), "{count} batches that expand a lot were inspected inline");
    let bomb = forged(1, Codec::Zstd, &bomb());
    assert_eq!(
        looked_at(&[uninspected(&bomb)]),
        0,
        "the bomb exceeds the inline budget, so it is left to the blocking pool"
    );
    assert_eq!(inspect_on_pool(&vec![uninspected(&bomb); 10_000]).len(), 2);
    assert_eq!(inspect_on_pool(&[uninspected(&large), uninspected(&small)]).len(), 2);
}

/// A batch with these timestamps, and a copy whose `max_timestamp` is that of the first record. Only
/// the first record has a key.
fn correct_and_understated(timestamps: &[i64], codec: Codec) -> (ValidatedBatch, ValidatedBatch) {
    let mut builder = BatchBuilder::new(TimestampMs::new(timestamps[0]));
    for (index, timestamp) in timestamps.iter().copied().map(TimestampMs::new).enumerate() {
        let (key, value) = ((index == 0).then(Bytes::new), Some(Bytes::from(vec![0; 500])));
        builder.push(&Record { timestamp, key, value, headers: Vec::new() }).expect("small");
    }
    let correct = quipu_compression::finish(builder, codec).expect("compressed");
    assert_eq!(correct.codec(), codec);
    let header = *correct.header();
    let mut bytes = correct.bytes().to_vec();
    BatchHeader { max_timestamp: header.base_timestamp, ..header }.encode_into(&mut bytes);
    BatchHeader::seal_checksum(&mut bytes);
    (correct, ValidatedBatch::parse(Bytes::from(bytes)).expect("the header alone is valid"))
}

fn with_correction(batch: &ValidatedBatch) -> Inspected {
    let (batch, timestamps) = (batch.clone(), TimestampType::Create);
    let uninspected = UninspectedBatch {
        batch,
        timestamps,
        corrects_max_timestamp: true,
        is_for_store: false,
        delays: None,
        compression: None,
    };
    inspect(&uninspected, BATCH_PLAIN_BYTES_MAX).0
}

fn checked_with_correction(batch: ValidatedBatch) -> Result<Bytes, ErrorCode> {
    let (inspected, now) = (with_correction(&batch), TimestampMs::new(1_000));
    let checked = check::batch(batch, inspected, &TopicConfig::default(), Acks::Quorum, now);
    checked.map(|batch| batch.bytes().clone()).map_err(|error| error.code())
}

#[test]
fn a_max_timestamp_that_is_too_low_is_corrected_only_on_request() {
    for codec in CODECS.into_iter().chain([Codec::None]) {
        let (correct, understated) = correct_and_understated(&[100, 300, 50, 200], codec);
        assert_eq!(refused(&understated), ErrorCode::InvalidTimestamp, "{codec}");
        assert_eq!(with_correction(&understated).unwrap().first_without_key, Some(1), "{codec}");
        assert_eq!(checked_with_correction(understated), Ok(correct.bytes().clone()), "{codec}");
        assert!(with_correction(&correct).unwrap().corrected.is_none(), "{codec}: no copy");
    }
}

#[test]
fn a_low_max_timestamp_does_not_hide_a_record_from_the_future() {
    let future = 1_001 + TIMESTAMP_AHEAD_MS_MAX;
    let (_, understated) = correct_and_understated(&[100, future], Codec::Lz4);
    assert_eq!(checked_with_correction(understated), Err(ErrorCode::InvalidTimestamp));
}

#[test]
fn the_correction_checks_the_records_after_the_first_high_timestamp() {
    let (_, understated) = correct_and_understated(&[100, 300, 200], Codec::None);
    let mut bytes = understated.bytes().to_vec();
    // The header count of the last record becomes -1.
    *bytes.last_mut().unwrap() = 1;
    BatchHeader::seal_checksum(&mut bytes);
    let damaged = ValidatedBatch::parse(Bytes::from(bytes)).unwrap();
    assert_eq!(checked_with_correction(damaged), Err(ErrorCode::CorruptBatch));
}

#[test]
fn inline_inspection_lets_other_tasks_run() {
    let batch = plain(1_000);
    let (count, polls) = inline(&vec![uninspected(&batch); 100]);
    assert_eq!(count, 100);
    assert!(100 * batch.bytes().len() / polls < 2 * YIELD_BYTES, "{polls} polls");
}

fn to_compress(batch: &ValidatedBatch, codec: Codec) -> UninspectedBatch {
    UninspectedBatch {
        compression: Some(codec),
        corrects_max_timestamp: true,
        ..uninspected(batch)
    }
}

#[test]
fn compression_keeps_the_records_the_corrected_header_and_the_size_limit() {
    let (correct, sent) = correct_and_understated(&[100, 300, 200], Codec::None);
    for codec in [Codec::Lz4, Codec::Zstd] {
        let checked = |max_batch_bytes| {
            let inspected = inspect(&to_compress(&sent, codec), INLINE_BYTES).0;
            let config = TopicConfig { max_batch_bytes, ..TopicConfig::default() };
            check::batch(sent.clone(), inspected, &config, Acks::Quorum, TimestampMs::new(1_000))
        };
        let (expected, _) = correct_and_understated(&[100, 300, 200], codec);
        assert_eq!(checked(correct.bytes().len()).unwrap().bytes(), expected.bytes(), "{codec}");
        assert_eq!(checked(1_024).unwrap_err().code(), ErrorCode::RecordTooLarge, "{codec}");
    }
}

#[test]
fn after_a_fault_in_the_compressor_the_original_is_stored() {
    let sent = plain(1_000);
    for codec in [Codec::Lz4, Codec::Zstd] {
        let mut changed = sent.section().to_vec();
        changed[20] ^= 1;
        let faults = [
            compress(codec, &changed),
            compress(codec, &sent.section()[1..]),
            compress(codec, &sent.section().repeat(2)),
            Ok(Bytes::from_static(b"junk")),
            Err(quipu_compression::CompressError { codec, bytes: 0, reason: String::new() }),
        ];
        for fault in faults {
            let failed = attempt(&sent, codec, |_, _| fault);
            assert!(matches!(failed, Attempt::Failed(_)), "{failed:?}");
            let found = Ok(Findings { compression: Some(failed), ..Findings::default() });
            let (config, now) = (TopicConfig::default(), TimestampMs::new(1_000));
            let stored = check::batch(sent.clone(), found, &config, Acks::Quorum, now).unwrap();
            assert_eq!(stored.bytes(), sent.bytes());
        }
    }
}

#[test]
fn small_batches_are_compressed_inline_with_more_yields() {
    let batch = plain(1_000);
    let (count, polls) = inline(&vec![to_compress(&batch, Codec::Lz4); 100]);
    assert_eq!(count, 100);
    assert!(100 * batch.bytes().len() / polls < YIELD_BYTES / 2, "{polls} polls");
    assert_eq!(inline(&[to_compress(&plain(10_000), Codec::Lz4)]).0, 0);
}

/// Returns the number of batches that are inspected inline, and the number of polls that it takes.
fn inline(uninspected: &[UninspectedBatch]) -> (usize, usize) {
    let (mut found, mut polls) = (Vec::new(), 1);
    let mut inspecting = Box::pin(inspect_inline(uninspected, &mut found));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    while inspecting.as_mut().poll(&mut context).is_pending() {
        polls += 1;
    }
    drop(inspecting);
    (found.len(), polls)
}

fn uninspected(batch: &ValidatedBatch) -> UninspectedBatch {
    let (batch, timestamps) = (batch.clone(), TimestampType::Create);
    UninspectedBatch {
        batch,
        timestamps,
        corrects_max_timestamp: false,
        is_for_store: false,
        delays: None,
        compression: None,
    }
}
