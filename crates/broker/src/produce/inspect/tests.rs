use bytes::Bytes;
use quipu_compression::compress;
use quipu_types::record::{BatchBuilder, BatchHeader, Codec, HEADER_BYTES, Record};
use quipu_types::{ErrorCode, TimestampMs};

use super::*;
use crate::error::OperationError;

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
    let uninspected = |batch: &ValidatedBatch| (batch.clone(), TimestampType::Create);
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

#[test]
fn inline_inspection_lets_other_tasks_run() {
    let batch = plain(1_000);
    let (count, polls) = inline(&vec![(batch.clone(), TimestampType::Create); 100]);
    assert_eq!(count, 100);
    assert!(100 * batch.bytes().len() / polls < 2 * INLINE_BYTES, "{polls} polls");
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
