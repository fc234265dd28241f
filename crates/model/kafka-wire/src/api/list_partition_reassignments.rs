//! ListPartitionReassignments: the partitions whose replicas are moving (KIP-455).

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the moves of all partitions or of the listed ones.
    ListPartitionReassignmentsRequest {
        timeout_ms: i32 = 60_000,
        /// Null means all topics.
        topics: Option<Vec<ListPartitionReassignmentsTopics>>,
    }

    /// The requested partitions of one topic.
    ListPartitionReassignmentsTopics {
        name: String,
        partition_indexes: Vec<i32>,
    }

    /// The moves in progress.
    ListPartitionReassignmentsResponse {
        throttle_time_ms: i32,
        error_code: KafkaError,
        error_message: Option<String>,
        topics: Vec<OngoingTopicReassignment>,
    }

    /// The moves in one topic.
    OngoingTopicReassignment {
        name: String,
        partitions: Vec<OngoingPartitionReassignment>,
    }

    /// The move of one partition.
    OngoingPartitionReassignment {
        partition_index: i32,
        /// All replicas, including those that are being added or removed.
        replicas: Vec<i32>,
        adding_replicas: Vec<i32>,
        removing_replicas: Vec<i32>,
    }
}
