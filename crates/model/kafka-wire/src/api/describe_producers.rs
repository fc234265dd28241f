//! DescribeProducers: the producers of partitions (KIP-664).

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the producers of the listed partitions from one of their replicas.
    DescribeProducersRequest {
        topics: Vec<DescribeProducersTopic>,
    }

    /// The partitions of one topic.
    DescribeProducersTopic {
        name: String,
        partition_indexes: Vec<i32>,
    }

    /// The result for each partition of the request.
    DescribeProducersResponse {
        throttle_time_ms: i32,
        topics: Vec<DescribeProducersTopicResponse>,
    }

    /// The results for one topic.
    DescribeProducersTopicResponse {
        name: String,
        partitions: Vec<DescribeProducersPartitionResponse>,
    }

    /// The result for one partition.
    DescribeProducersPartitionResponse {
        partition_index: i32,
        error_code: KafkaError,
        error_message: Option<String>,
        active_producers: Vec<ProducerState>,
    }

    /// One producer of a partition.
    ProducerState {
        producer_id: i64,
        producer_epoch: i32,
        last_sequence: i32 = -1,
        last_timestamp: i64 = -1,
        coordinator_epoch: i32,
        /// The offset of the first batch of its open transaction; -1 without one.
        current_txn_start_offset: i64 = -1,
    }
}
