//! Keeps a retriable error from turning into a fatal one for the batches that follow it.
//!
//! An idempotent producer has several batches in flight. If the first is rejected, for example
//! because its partition is still being opened, the next one arrives with a gap in its sequence.
//! librdkafka can treat the resulting `UNKNOWN_PRODUCER_ID` as fatal. Such a batch therefore gets
//! the error of the first one, and the producer resends both.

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

/// The first batch of a stream that the producer must resend.
#[derive(Debug)]
struct Rejected {
    sequence: Sequence,
    code: KafkaError,
    /// The first later batch that got `code` instead of its own error. If it arrives again before
    /// the rejected batch does, that batch went to another node, and the gap is a real one.
    follower: Option<Sequence>,
}

/// The rejected batches of a connection.
#[derive(Debug, Default)]
pub(in crate::kafka) struct Rejections(HashMap<Stream, Rejected>);

impl Rejections {
    /// Records the result `code` of the batch at `sequence`, and returns the code to report.
    pub(super) fn report(
        &mut self,
        stream: Stream,
        sequence: Sequence,
        code: KafkaError,
    ) -> KafkaError {
        use KafkaError as K;
        let is_gap = matches!(code, K::UnknownProducerId | K::OutOfOrderSequenceNumber);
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
            Some(first)
                if is_gap && first.sequence != sequence && first.follower != Some(sequence) =>
            {
                first.follower.get_or_insert(sequence);
                return first.code;
            }
            Some(first) if is_retriable => first.follower = None,
            Some(_) => drop(self.0.remove(&stream)),
            None if is_retriable && has_space => {
                self.0.insert(stream, Rejected { sequence, code, follower: None });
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
        batches.map(|(at, code)| rejections.report(Stream::default(), Sequence::new(at), code))
    }

    #[test]
    fn batches_behind_a_retriable_error_get_that_error_until_the_first_is_stored() {
        let codes = reported([
            (0, NotLeaderOrFollower),
            (1, NotLeaderOrFollower),
            (2, UnknownProducerId),
            (0, None),
            (2, OutOfOrderSequenceNumber),
        ]);
        assert_eq!(codes[2..], [NotLeaderOrFollower, None, OutOfOrderSequenceNumber]);
    }

    #[test]
    fn an_old_rejection_hides_a_real_gap_only_once() {
        let (rejected, gap) = ((5, NotLeaderOrFollower), (101, UnknownProducerId));
        assert_eq!(reported([rejected, gap, gap])[1..], [NotLeaderOrFollower, UnknownProducerId]);
        assert_eq!(reported([rejected, gap, rejected, gap]), [NotLeaderOrFollower; 4]);
    }

    #[test]
    fn a_gap_is_reported_if_resending_cannot_close_it() {
        let codes = reported([(5, InvalidRecord), (6, OutOfOrderSequenceNumber)]);
        assert_eq!(codes[1], OutOfOrderSequenceNumber);
        let codes = reported([(5, NotLeaderOrFollower), (5, UnknownProducerId)]);
        assert_eq!(codes[1], UnknownProducerId);
    }
}
