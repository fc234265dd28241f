//! Repairs the batch headers that some Kafka producers fill in incorrectly.
//!
//! Kafka accepts these batches, but [`ValidatedBatch::parse`] does not. That check cannot be
//! relaxed: every replica repeats it, and a replica of an older release would stop at such a batch.

use bytes::{Bytes, BytesMut};
use quipu_types::record::{BatchHeader, InvalidBatch, ValidatedBatch};
use quipu_types::{ProducerEpoch, Sequence, TimestampMs};

/// The value of a header field that the producer has not set.
const UNSET: i16 = -1;

/// A valid batch from a Kafka producer.
#[derive(Clone, Debug)]
pub struct ParsedBatch {
    /// A slice of the request or, if it was repaired, a copy with a new header and checksum.
    pub batch: ValidatedBatch,
    /// Whether the header was changed.
    pub is_repaired: bool,
}

/// Like [`ValidatedBatch::parse`], but repairs three defects of the header:
///
/// - An epoch or a sequence without a producer id is set to -1. KafkaJS sends 0 for both.
/// - A `max_timestamp` below `base_timestamp` is raised to it. Older versions of Sarama send -1.
/// - A batch without timestamps, in which both fields are -1, gets the time `now`.
///
/// The records are not read, so they may still have timestamps above `max_timestamp`. The broker
/// corrects that when it inspects them, so that a batch is decompressed only once.
///
/// # Errors
/// The batch has another defect. A batch with a wrong checksum is never repaired.
pub fn parse_batch(
    bytes: Bytes,
    now: impl FnOnce() -> TimestampMs,
) -> Result<ParsedBatch, InvalidBatch> {
    match ValidatedBatch::parse(bytes.clone()) {
        Err(InvalidBatch::Producer { .. } | InvalidBatch::Timestamps { .. }) => {
            let batch = ValidatedBatch::parse(repair(&bytes, now)?)?;
            Ok(ParsedBatch { batch, is_repaired: true })
        }
        parsed => parsed.map(|batch| ParsedBatch { batch, is_repaired: false }),
    }
}

fn repair(bytes: &[u8], now: impl FnOnce() -> TimestampMs) -> Result<Bytes, InvalidBatch> {
    let mut header =
        BatchHeader::decode(bytes).ok_or(InvalidBatch::Short { actual: bytes.len() })?;
    let mut copy = BytesMut::from(bytes);

    // Verify the producer's checksum first, or the new one would hide corruption.
    let expected = BatchHeader::seal_checksum(&mut copy);
    if expected != header.crc {
        return Err(InvalidBatch::Checksum { expected, found: header.crc });
    }

    if header.producer_id.get() == i64::from(UNSET) {
        header.producer_epoch = ProducerEpoch::new(UNSET);
        header.base_sequence = Sequence::new(UNSET.into());
    }
    if header.base_timestamp.get() == i64::from(UNSET)
        && header.max_timestamp.get() == i64::from(UNSET)
    {
        header.base_timestamp = now();
    }
    header.max_timestamp = header.max_timestamp.max(header.base_timestamp);

    header.seal(&mut copy);
    Ok(copy.freeze())
}
