//! Keeps a retriable error from turning into a fatal one for the batches that follow it.
//!
//! An idempotent producer has several batches in flight. If the first is rejected, for example
//! because its partition is still being opened, the next one arrives with a gap in its sequence.
//! librdkafka can treat the resulting `UNKNOWN_PRODUCER_ID` as fatal. Such a batch therefore gets
//! the error of the first one, and the producer resends both.

use std::collections::HashMap;

use quipu_kafka_wire::KafkaError;
use quipu_types::{PartitionId, ProducerEpoch, ProducerId, Sequence, limits};

/// The batches that one epoch of a producer sends to one partition.
pub(super) type Stream = (PartitionId, ProducerId, ProducerEpoch);

/// For each stream of a connection, the first batch that the producer must resend, and its error.
#[derive(Debug, Default)]
pub(in crate::kafka) struct Rejections(HashMap<Stream, (Sequence, KafkaError)>);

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
                | K::RequestTimedOut
                | K::NotEnoughReplicas
                | K::KafkaStorageError
        );
        match self.0.get(&stream) {
            Some(&(first, earlier)) if is_gap && first != sequence => return earlier,
            Some(_) if !is_retriable => drop(self.0.remove(&stream)),
            None if is_retriable && self.0.len() < limits::REQUEST_PARTITIONS_MAX => {
                self.0.insert(stream, (sequence, code));
            }
            Some(_) | None => {}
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
    fn a_gap_is_reported_if_resending_cannot_close_it() {
        let codes = reported([(5, InvalidRecord), (6, OutOfOrderSequenceNumber)]);
        assert_eq!(codes[1], OutOfOrderSequenceNumber);
        let codes = reported([(5, NotLeaderOrFollower), (5, UnknownProducerId)]);
        assert_eq!(codes[1], UnknownProducerId);
    }
}
