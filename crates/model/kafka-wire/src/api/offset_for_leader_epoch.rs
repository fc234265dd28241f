//! OffsetForLeaderEpoch: lets a consumer detect that a log was truncated (KIP-320).

use crate::KafkaError;
use crate::message::message;

message! {
    /// Looks up the end of an epoch in each of the listed partitions.
    OffsetForLeaderEpochRequest {
        /// -1 for a consumer.
        replica_id: i32 [first 3] = -2,
        topics: Vec<OffsetForLeaderTopic>,
    }

    /// The look-ups in one topic.
    OffsetForLeaderTopic {
        topic: String,
        partitions: Vec<OffsetForLeaderPartition>,
    }

    /// The look-up in one partition.
    OffsetForLeaderPartition {
        partition: i32,
        current_leader_epoch: i32 = -1,
        /// The epoch of the last batch that the consumer has read.
        leader_epoch: i32,
    }

    /// The result for each partition of the request.
    OffsetForLeaderEpochResponse {
        throttle_time_ms: i32,
        topics: Vec<OffsetForLeaderTopicResult>,
    }

    /// The results for one topic.
    OffsetForLeaderTopicResult {
        topic: String,
        partitions: Vec<EpochEndOffset>,
    }

    /// The result for one partition.
    EpochEndOffset {
        error_code: KafkaError,
        partition: i32,
        leader_epoch: i32 = -1,
        /// A consumer whose position is higher moves back to this offset.
        end_offset: i64 = -1,
    }
}
