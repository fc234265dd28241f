//! The format of objects. `quipu-partition` compares their reads with those of segments.

use super::*;
use crate::test_batch::{Model, batch};

fn build(stored: &[Bytes], block_bytes: usize) -> BuiltObject {
    let mut builder = ObjectBuilder::new(block_bytes);
    for batch in stored {
        builder.push(batch.clone()).unwrap();
    }
    builder.finish().unwrap()
}

/// Three batches with one record each.
fn stored() -> [Bytes; 3] {
    let mut model = Model::default();
    [5, 9, 7].map(|time| model.push(batch(&[time], 1), 1).stored.clone())
}

#[test]
fn the_object_is_that_of_the_documentation() {
    let page = include_str!("../../../../../docs/formats/archive-object.md");
    let (_, example) = page.split_once("```text").unwrap();
    let (example, _) = example.split_once("```").unwrap();
    let documented: Vec<u8> =
        example.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect();

    assert_eq!(build(&stored(), 100).bytes, documented);
}

#[test]
fn an_object_returns_its_batches_whatever_the_block_size() {
    for block_bytes in [0, 100, BLOCK_BYTES] {
        let object = build(&stored(), block_bytes);
        let batches = verify_object(&object.summary, &object.bytes).unwrap();

        assert!(batches.iter().map(ValidatedBatch::bytes).eq(&stored()));
        assert_eq!(object.summary.max_timestamp, TimestampMs::new(9));
    }
}

#[test]
fn every_flipped_bit_and_every_truncation_is_detected() {
    let BuiltObject { bytes, summary, .. } = build(&stored(), 100);
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;

        assert!(verify_object(&summary, &flipped.into()).is_err(), "byte {at}");
        assert!(verify_object(&summary, &bytes.slice(..at)).is_err(), "{at} bytes");
    }
}

#[test]
fn a_batch_that_leaves_a_gap_is_rejected() {
    let [first, _, third] = stored();
    let mut builder = ObjectBuilder::new(BLOCK_BYTES);
    builder.push(first).unwrap();

    let gap = InvalidObject::Offsets { expected: Offset::new(1), found: Offset::new(2) };
    assert_eq!(builder.push(third), Err(gap));
}

#[test]
fn only_a_read_of_most_of_a_block_shares_its_memory() {
    let BuiltObject { bytes, summary, .. } = build(&stored(), BLOCK_BYTES);
    let (mut batches, index) = bytes.split_at(summary.batch_bytes as usize);
    let index = ObjectIndex::decode(&summary, index).unwrap();
    let block = Block::take(&index.blocks()[0], &mut batches).unwrap();

    for (until, is_copy) in [(2, true), (3, false)] {
        let mut read = BlockRead::new(Offset::ZERO, Offset::new(until), usize::MAX);
        read.extend(&block);
        assert_eq!(read.finish()[0].is_unique(), is_copy);
    }
}
