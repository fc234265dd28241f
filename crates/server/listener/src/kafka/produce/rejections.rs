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
    /// A hash of the name, because a batch can be rejected before its topic is known to this node.
    topic: u64,
    partition: i32,
    producer: (ProducerId, ProducerEpoch),
}

/// The hash of a topic's name in a [`Stream`].
pub(super) fn hash(topic: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(topic)
}

impl Stream {
    /// The stream and the first sequence number of a batch, if its producer is idempotent.
    pub(super) fn of(topic: u64, partition: i32, batch: &BatchHeader) -> Option<(Self, Sequence)> {
        let stream = Self { topic, partition, producer: (batch.producer_id, batch.producer_epoch) };
        batch.is_idempotent().then_some((stream, batch.base_sequence))
    }
}

/// A stream in which the producer must resend a batch.
#[derive(Debug)]
struct Rejected {
    code: KafkaError,
    /// The first batch that got `code` instead of its own error. If it arrives again before an
    /// earlier batch does, the gap is a real one.
    follower: Option<Sequence>,
}

/// The rejected batches of a connection.
#[derive(Debug, Default)]
pub(in crate::kafka) struct Rejections(HashMap<Stream, Rejected>);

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
        let has_space = self.0.len() < limits::REQUEST_PARTITIONS_MAX;

        match self.0.get_mut(&stream) {
            Some(first) if is_gap && first.follower != Some(sequence) => {
                first.follower.get_or_insert(sequence);
                return first.code;
            }
            Some(first) if is_retriable => first.follower = None,
            Some(_) => drop(self.0.remove(&stream)),
            None if is_retriable && has_space => {
                self.0.insert(stream, Rejected { code, follower: None });
            }
            // Not `UnknownProducerId`: librdkafka survives it only at the first attempt.
            None if is_gap && code == K::OutOfOrderSequenceNumber && has_space => {
                let code = K::NotLeaderOrFollower;
                self.0.insert(stream, Rejected { code, follower: Some(sequence) });
                return code;
            }
            None => {}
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
