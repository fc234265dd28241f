//! CreateTopics: creates topics.

use uuid::Uuid;

use crate::KafkaError;
use crate::message::message;

message! {
    /// Creates the listed topics, or only validates them.
    CreateTopicsRequest {
        topics: Vec<CreatableTopic>,
        timeout_ms: i32 = 60_000,
        validate_only: bool,
    }

    /// A topic to create.
    CreatableTopic {
        name: String,
        /// -1 for the default, or if `assignments` is given.
        num_partitions: i32,
        /// -1 for the default, or if `assignments` is given.
        replication_factor: i16,
        assignments: Vec<CreatableReplicaAssignment>,
        configs: Vec<CreatableTopicConfig>,
    }

    /// The nodes that should hold one partition.
    CreatableReplicaAssignment {
        partition_index: i32,
        broker_ids: Vec<i32>,
    }

    /// A setting of the new topic.
    CreatableTopicConfig {
        name: String,
        value: Option<String>,
    }

    /// The result for each topic of the request.
    CreateTopicsResponse {
        throttle_time_ms: i32,
        topics: Vec<CreatableTopicResult>,
    }

    /// The result for one topic.
    CreatableTopicResult {
        name: String,
        topic_id: Uuid [first 7],
        error_code: KafkaError,
        error_message: Option<String>,
        num_partitions: i32 [first 5] = -1,
        replication_factor: i16 [first 5] = -1,
        /// The protocol allows null, but the Java client fails on it.
        configs: Vec<CreatableTopicConfigs> [first 5],
    }

    /// An effective setting of the new topic (KIP-525).
    CreatableTopicConfigs {
        name: String,
        value: Option<String>,
        read_only: bool,
        /// As in DescribeConfigs.
        config_source: i8 = -1,
        is_sensitive: bool,
    }
}
