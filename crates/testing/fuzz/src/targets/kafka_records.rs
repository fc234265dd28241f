//! A batch as a Kafka producer sends it, and the repair of its header.

use quipu_kafka_wire::{ParsedBatch, parse_batch};
use quipu_types::record::{BatchHeader, Codec, ValidatedBatch};
use quipu_types::{ProducerEpoch, Sequence, TimestampMs};

use crate::input::{also_resealed, shared};
use crate::{Seed, Verdict, reseal, samples};

pub(crate) fn run(input: &[u8]) -> Verdict {
    also_resealed(input, reseal::batch, check)
}

fn check(bytes: &[u8]) -> Verdict {
    let strict = ValidatedBatch::parse(shared(bytes));
    let now = TimestampMs::new(samples::NOON);
    let ParsedBatch { batch, is_repaired } = match parse_batch(shared(bytes), || now) {
        Ok(parsed) => parsed,
        Err(error) => {
            assert!(strict.is_err(), "a valid batch was rejected: {error}");
            return Verdict::Refused;
        }
    };
    assert_eq!(is_repaired, strict.is_err());
    assert_eq!(is_repaired, batch.bytes() != bytes);
    ValidatedBatch::parse(batch.bytes().clone()).expect("every replica accepts the result");

    let sent = BatchHeader::decode(bytes).expect("the batch has a header");
    let crc = BatchHeader::seal_checksum(&mut bytes.to_vec());
    assert_eq!(crc, sent.crc, "a repair must not hide a wrong checksum");
    assert!(bytes.ends_with(&batch.section()) && bytes.len() == batch.bytes().len());

    // Only the fields that may be repaired can differ, and an idempotent producer keeps its own.
    let stored = *batch.header();
    let mut expected = BatchHeader { crc: stored.crc, max_timestamp: stored.max_timestamp, ..sent };
    if !sent.is_idempotent() {
        expected.producer_epoch = ProducerEpoch::new(-1);
        expected.base_sequence = Sequence::new(-1);
    }
    if (sent.base_timestamp.get(), sent.max_timestamp.get()) == (-1, -1) {
        expected.base_timestamp = now;
    }
    assert_eq!(stored, expected);
    assert!(stored.max_timestamp >= sent.max_timestamp);
    Verdict::Accepted
}

pub(crate) fn seeds() -> Vec<Seed> {
    let kafkajs = |header: &mut BatchHeader| {
        header.producer_epoch = ProducerEpoch::new(0);
        header.base_sequence = Sequence::new(0);
    };
    let sarama = |header: &mut BatchHeader| header.max_timestamp = TimestampMs::new(-1);
    let gzip = samples::compressed(20, &[7; 60], Codec::Gzip);
    vec![
        ("ok-valid", samples::from_producer(9, 0, 2).bytes().to_vec()),
        ("ok-kafkajs", changed(&samples::batch(3, b"value"), kafkajs)),
        ("ok-kafkajs-gzip", changed(&gzip, kafkajs)),
        ("ok-sarama", changed(&samples::from_producer(9, 0, 3), sarama)),
        ("ok-sarama-gzip", changed(&gzip, sarama)),
    ]
}

fn changed(batch: &ValidatedBatch, change: fn(&mut BatchHeader)) -> Vec<u8> {
    let (mut header, mut bytes) = (*batch.header(), batch.bytes().to_vec());
    change(&mut header);
    header.encode_into(&mut bytes);
    reseal::batch(&mut bytes);
    bytes
}
