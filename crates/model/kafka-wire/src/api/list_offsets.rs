//! ListOffsets: finds the start or the end of a partition, or an offset by time.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Looks up one offset in each of the listed partitions.
    ListOffsetsRequest {
        /// -1 for a consumer.
        replica_id: i32,
        /// 0: read uncommitted; 1: read committed.
        isolation_level: i8 [first 2],
        topics: Vec<ListOffsetsTopic>,
        /// Applies only to reads from tiered storage.
        timeout_ms: i32 [first 10],
    }

    /// The look-ups in one topic.
    ListOffsetsTopic {
        name: String,
        partitions: Vec<ListOffsetsPartition>,
    }

    /// The look-up in one partition.
    ListOffsetsPartition {
        partition_index: i32,
        current_leader_epoch: i32 [first 4] = -1,
        /// Milliseconds since the Unix epoch; -1 for the end, -2 for the start, -3 for the largest
        /// timestamp, -4 for the first local offset, -5 for the last offset in tiered storage,
        /// -6 for the first offset that awaits its upload there.
        timestamp: i64,
    }

    /// The result for each partition of the request.
    ListOffsetsResponse {
        throttle_time_ms: i32 [first 2],
        topics: Vec<ListOffsetsTopicResponse>,
    }

    /// The results for one topic.
    ListOffsetsTopicResponse {
        name: String,
        partitions: Vec<ListOffsetsPartitionResponse>,
    }

    /// The result for one partition.
    ListOffsetsPartitionResponse {
        partition_index: i32,
        error_code: KafkaError,
        timestamp: i64 = -1,
        /// -1 if no record is as recent as the requested time.
        offset: i64 = -1,
        leader_epoch: i32 [first 4] = -1,
    }
}
