//! The repair of batch headers.

use bytes::Bytes;
use quipu_types::record::{BatchBuilder, BatchHeader, InvalidBatch, Record};
use quipu_types::{ProducerEpoch, ProducerId, Sequence, TimestampMs};

use crate::ParsedBatch;

fn parse_batch(bytes: Bytes) -> Result<ParsedBatch, InvalidBatch> {
    crate::parse_batch(bytes, || TimestampMs::new(900))
}

/// A batch of one record at time 500, with a changed header and a matching checksum.
fn batch(change: impl FnOnce(&mut BatchHeader)) -> Bytes {
    let timestamp = TimestampMs::new(500);
    let mut builder = BatchBuilder::new(timestamp);
    builder.push(&Record { timestamp, value: Some("value".into()), ..Record::default() }).unwrap();
    let batch = builder.finish_plain();
    let (mut header, mut bytes) = (*batch.header(), batch.bytes().to_vec());
    change(&mut header);
    header.encode_into(&mut bytes);
    BatchHeader::seal_checksum(&mut bytes);
    bytes.into()
}

fn producer(id: i64, epoch: i16, sequence: i32) -> impl FnOnce(&mut BatchHeader) {
    move |header| {
        header.producer_id = ProducerId::new(id);
        header.producer_epoch = ProducerEpoch::new(epoch);
        header.base_sequence = Sequence::new(sequence);
    }
}

fn repaired(bytes: Bytes) -> Bytes {
    let parsed = parse_batch(bytes).unwrap();
    assert!(parsed.is_repaired);
    parsed.batch.bytes().clone()
}

#[test]
fn a_valid_batch_is_not_copied() {
    let bytes = batch(producer(7, 0, 0));
    let parsed = parse_batch(bytes.clone()).unwrap();
    assert!(!parsed.is_repaired);
    assert_eq!(parsed.batch.bytes().as_ptr(), bytes.as_ptr());
}

#[test]
fn an_epoch_or_a_sequence_without_a_producer_id_is_cleared() {
    for (epoch, sequence) in [(0, 0), (-1, 0), (0, -1), (3, 900)] {
        assert_eq!(repaired(batch(producer(-1, epoch, sequence))), batch(|_| {}));
    }
}

#[test]
fn a_missing_max_timestamp_is_set_and_the_producer_is_kept() {
    let sent = batch(|header| {
        producer(7, 1, 20)(header);
        header.max_timestamp = TimestampMs::new(-1);
    });
    assert_eq!(repaired(sent), batch(producer(7, 1, 20)));
}

#[test]
fn a_batch_without_timestamps_gets_the_current_time() {
    let at = |time| {
        let time = TimestampMs::new(time);
        batch(|header| (header.base_timestamp, header.max_timestamp) = (time, time))
    };
    assert_eq!(repaired(at(-1)), at(900));
}

#[test]
fn other_defects_of_the_same_fields_are_rejected() {
    for (id, epoch, sequence) in [(7, 0, -1), (7, -1, 0), (-2, 0, 0)] {
        let error = parse_batch(batch(producer(id, epoch, sequence))).unwrap_err();
        assert_eq!(error, InvalidBatch::Producer { id, epoch, sequence });
    }
    let before_1970 = batch(|header| header.base_timestamp = TimestampMs::new(-1));
    assert!(matches!(parse_batch(before_1970), Err(InvalidBatch::Timestamps { .. })));
}

#[test]
fn a_repair_does_not_hide_a_wrong_checksum() {
    let mut bytes = batch(producer(-1, 0, 0)).to_vec();
    let in_value = bytes.len() - 2;
    bytes[in_value] ^= 1;
    assert!(matches!(parse_batch(bytes.into()), Err(InvalidBatch::Checksum { .. })));
}
