//! OffsetDelete: deletes committed offsets of a group.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Deletes the committed offsets of the listed partitions.
    OffsetDeleteRequest {
        group_id: String,
        topics: Vec<OffsetDeleteRequestTopic>,
    }

    /// The partitions of one topic.
    OffsetDeleteRequestTopic {
        name: String,
        partitions: Vec<OffsetDeleteRequestPartition>,
    }

    /// One partition.
    OffsetDeleteRequestPartition {
        partition_index: i32,
    }

    /// An error for the group, or the result for each partition of the request.
    OffsetDeleteResponse {
        error_code: KafkaError,
        throttle_time_ms: i32,
        topics: Vec<OffsetDeleteResponseTopic>,
    }

    /// The results for one topic.
    OffsetDeleteResponseTopic {
        name: String,
        partitions: Vec<OffsetDeleteResponsePartition>,
    }

    /// The result for one partition.
    OffsetDeleteResponsePartition {
        partition_index: i32,
        error_code: KafkaError,
    }
}
