//! CreatePartitions: adds partitions to topics.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Adds partitions to the listed topics, or only validates that.
    CreatePartitionsRequest {
        topics: Vec<CreatePartitionsTopic>,
        timeout_ms: i32,
        validate_only: bool,
    }

    /// A topic that gets more partitions.
    CreatePartitionsTopic {
        name: String,
        /// The new total, including the existing partitions.
        count: i32,
        /// One entry for each new partition, or null.
        assignments: Option<Vec<CreatePartitionsAssignment>>,
    }

    /// The nodes that should hold one new partition.
    CreatePartitionsAssignment {
        broker_ids: Vec<i32>,
    }

    /// The result for each topic of the request.
    CreatePartitionsResponse {
        throttle_time_ms: i32,
        results: Vec<CreatePartitionsTopicResult>,
    }

    /// The result for one topic.
    CreatePartitionsTopicResult {
        name: String,
        error_code: KafkaError,
        error_message: Option<String>,
    }
}
