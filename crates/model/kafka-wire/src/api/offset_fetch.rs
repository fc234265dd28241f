//! OffsetFetch: reads the committed offsets of groups.
//!
//! Version 8 moved the topics into a list of groups (KIP-709). Their layout did not change, so both
//! forms use the same structures here.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the offsets of one group or, from version 8, of several.
    OffsetFetchRequest {
        group_id: String [last 7],
        /// Null means all topics with committed offsets.
        topics: Option<Vec<OffsetFetchRequestTopic>> [last 7, null 2] = Some(Vec::new()),
        groups: Vec<OffsetFetchRequestGroup> [first 8],
        require_stable: bool [first 7],
    }

    /// The requested offsets of one group.
    OffsetFetchRequestGroup {
        group_id: String,
        member_id: Option<String> [first 9],
        member_epoch: i32 [first 9] = -1,
        /// Null means all topics with committed offsets.
        topics: Option<Vec<OffsetFetchRequestTopic>> = Some(Vec::new()),
    }

    /// The requested partitions of one topic.
    OffsetFetchRequestTopic {
        name: String,
        partition_indexes: Vec<i32>,
    }

    /// The offsets of one group or, from version 8, of several.
    OffsetFetchResponse {
        throttle_time_ms: i32 [first 3],
        topics: Vec<OffsetFetchResponseTopic> [last 7],
        /// In version 1, an error of the group is repeated in each partition.
        error_code: KafkaError [first 2, last 7],
        groups: Vec<OffsetFetchResponseGroup> [first 8],
    }

    /// The offsets of one group.
    OffsetFetchResponseGroup {
        group_id: String,
        topics: Vec<OffsetFetchResponseTopic>,
        error_code: KafkaError,
    }

    /// The offsets of one topic.
    OffsetFetchResponseTopic {
        name: String,
        partitions: Vec<OffsetFetchResponsePartition>,
    }

    /// The offset of one partition.
    OffsetFetchResponsePartition {
        partition_index: i32,
        /// -1 if the group has not committed an offset.
        committed_offset: i64,
        committed_leader_epoch: i32 [first 5] = -1,
        metadata: Option<String> = Some(String::new()),
        error_code: KafkaError,
    }
}
