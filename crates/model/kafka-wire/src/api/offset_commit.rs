//! OffsetCommit: stores the committed offsets of a group.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Commits offsets, as a member of the group or from outside it.
    OffsetCommitRequest {
        group_id: String,
        /// -1 if the client is not a member.
        generation_id_or_member_epoch: i32 = -1,
        member_id: String,
        group_instance_id: Option<String> [first 7],
        retention_time_ms: i64 [first 2, last 4] = -1,
        topics: Vec<OffsetCommitRequestTopic>,
    }

    /// The offsets of one topic.
    OffsetCommitRequestTopic {
        name: String,
        partitions: Vec<OffsetCommitRequestPartition>,
    }

    /// The offset of one partition.
    OffsetCommitRequestPartition {
        partition_index: i32,
        /// The next offset that the group reads.
        committed_offset: i64,
        committed_leader_epoch: i32 [first 6] = -1,
        commit_timestamp: i64 [last 1] = -1,
        committed_metadata: Option<String>,
    }

    /// The result for each partition of the request.
    OffsetCommitResponse {
        throttle_time_ms: i32 [first 3],
        topics: Vec<OffsetCommitResponseTopic>,
    }

    /// The results for one topic.
    OffsetCommitResponseTopic {
        name: String,
        partitions: Vec<OffsetCommitResponsePartition>,
    }

    /// The result for one partition.
    OffsetCommitResponsePartition {
        partition_index: i32,
        error_code: KafkaError,
    }
}
