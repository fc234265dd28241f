//! Reports a gap in a producer's sequence only if resending cannot close it.
//!
//! An idempotent producer has several batches in flight. If the first is rejected, for example
//! because its partition is still being opened, the next one arrives with a gap in its sequence.
//! After a change of leader, librdkafka can also send a batch before it has requeued the previous
//! one, which failed on another connection.
//!
//! librdkafka treats `UNKNOWN_PRODUCER_ID` as fatal, or starts a new epoch. It does the latter after
//! `OUT_OF_ORDER_SEQUENCE_NUMBER` too, in all partitions, and then stores every batch again whose
//! response it has missed. A batch behind a gap therefore first gets a retriable error.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use quipu_kafka_wire::KafkaError;
use quipu_types::record::BatchHeader;
use quipu_types::{ProducerEpoch, ProducerId, Sequence, limits};

/// The batches that one epoch of a producer sends to one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Stream {
    /// A hash of the topic's name. The topic's id cannot be used, because a batch can be rejected
    /// before its topic is known to this node.
    topic_hash: u64,
    partition: i32,
    producer: ProducerId,
    epoch: ProducerEpoch,
}

/// The hash of a topic's name in a [`Stream`].
pub(super) fn hash(topic: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(topic)
}

impl Stream {
    /// The stream and the first sequence number of a batch, if its producer is idempotent.
    pub(super) fn of(
        topic_hash: u64,
        partition: i32,
        batch: &BatchHeader,
    ) -> Option<(Self, Sequence)> {
        if !batch.is_idempotent() {
            return None;
        }
        let stream = Self {
            topic_hash,
            partition,
            producer: batch.producer_id,
            epoch: batch.producer_epoch,
        };
        Some((stream, batch.base_sequence))
    }
}

/// The retriable error after which the producer must resend a batch of a stream.
#[derive(Debug)]
struct Rejection {
    code: KafkaError,
    /// The sequence of the first batch whose gap was reported as `code` instead. If that batch
    /// arrives again before an earlier one does, the producer is not going to fill the gap, and
    /// gets the real error.
    masked_sequence: Option<Sequence>,
}

/// The rejected batches of a connection.
#[derive(Debug, Default)]
pub(in crate::kafka) struct Rejections {
    by_stream: HashMap<Stream, Rejection>,
}

impl Rejections {
    /// Records the result `code` of the batch at `sequence`, and returns the code to report.
    /// `is_gap` is whether the batch was rejected because earlier sequences are missing.
    pub(super) fn report(
        &mut self,
        stream: Stream,
        sequence: Sequence,
        code: KafkaError,
        is_gap: bool,
    ) -> KafkaError {
        use KafkaError as K;
        let is_retriable = matches!(
            code,
            K::NotLeaderOrFollower
                | K::UnknownTopicOrPartition
                | K::RequestTimedOut
                | K::NotEnoughReplicas
                | K::KafkaStorageError
        );

        if let Some(earlier) = self.by_stream.get_mut(&stream) {
            // The gap may be the batch that was rejected earlier, so this batch gets the same code.
            if is_gap && earlier.masked_sequence != Some(sequence) {
                earlier.masked_sequence.get_or_insert(sequence);
                return earlier.code;
            }
            if is_retriable {
                earlier.masked_sequence = None;
            } else {
                self.by_stream.remove(&stream);
            }
            return code;
        }

        if self.by_stream.len() >= limits::REQUEST_PARTITIONS_MAX {
            return code;
        }

        // The missing batch may have failed on another connection. `UnknownProducerId` is not masked
        // in this case, because librdkafka survives it only at a batch's first attempt.
        if is_gap && code == K::OutOfOrderSequenceNumber {
            let rejection =
                Rejection { code: K::NotLeaderOrFollower, masked_sequence: Some(sequence) };
            self.by_stream.insert(stream, rejection);
            return K::NotLeaderOrFollower;
        }
        if is_retriable {
            self.by_stream.insert(stream, Rejection { code, masked_sequence: None });
        }
        code
    }
}

#[cfg(test)]
mod tests {
    use KafkaError::{
        InvalidRecord, None, NotLeaderOrFollower, OutOfOrderSequenceNumber, UnknownProducerId,
    };

    use super::*;

    /// The codes that are reported for batches with these sequences and results.
    fn reported<const N: usize>(batches: [(i32, KafkaError); N]) -> [KafkaError; N] {
        let mut rejections = Rejections::default();
        batches.map(|(at, code)| {
            let is_gap = matches!(code, UnknownProducerId | OutOfOrderSequenceNumber);
            rejections.report(Stream::default(), Sequence::new(at), code, is_gap)
        })
    }

    #[test]
    fn batches_behind_a_retriable_error_get_that_error_until_the_first_is_stored() {
        let codes = reported([
            (0, NotLeaderOrFollower),
            (1, NotLeaderOrFollower),
            (2, UnknownProducerId),
            (0, None),
            (2, UnknownProducerId),
        ]);
        assert_eq!(codes[2..], [NotLeaderOrFollower, None, UnknownProducerId]);
    }

    #[test]
    fn an_old_rejection_hides_a_real_gap_only_once() {
        let rejected = (5, NotLeaderOrFollower);
        let gap = (101, UnknownProducerId);
        assert_eq!(reported([rejected, gap, gap])[1..], [NotLeaderOrFollower, UnknownProducerId]);
        assert_eq!(reported([rejected, gap, rejected, gap]), [NotLeaderOrFollower; 4]);
    }

    #[test]
    fn a_batch_that_overtakes_the_retry_of_an_earlier_one_is_resent_in_the_same_epoch() {
        let gap = (6, OutOfOrderSequenceNumber);
        let next = (7, OutOfOrderSequenceNumber);
        let codes = reported([gap, next, (5, NotLeaderOrFollower), gap, next]);
        assert_eq!(codes, [NotLeaderOrFollower; 5]);
    }

    #[test]
    fn a_gap_is_reported_if_resending_does_not_close_it() {
        let gap = (6, OutOfOrderSequenceNumber);
        let codes = reported([(5, InvalidRecord), gap, gap]);
        assert_eq!(codes[1..], [NotLeaderOrFollower, OutOfOrderSequenceNumber]);
    }

    /// librdkafka counts a batch that awaits its retry as stored once a later batch is.
    #[test]
    fn a_sequence_that_has_other_records_never_gets_a_retriable_error() {
        let mut rejections = Rejections::default();
        let stream = Stream::default();
        for code in [OutOfOrderSequenceNumber, NotLeaderOrFollower, OutOfOrderSequenceNumber] {
            assert_eq!(rejections.report(stream, Sequence::new(5), code, false), code);
        }
    }
}
