//! DeleteRecords: advances the log start of partitions (KIP-107).

use crate::KafkaError;
use crate::message::message;

message! {
    /// Deletes a prefix of each listed partition.
    DeleteRecordsRequest {
        topics: Vec<DeleteRecordsTopic>,
        timeout_ms: i32,
    }

    /// The partitions of one topic.
    DeleteRecordsTopic {
        name: String,
        partitions: Vec<DeleteRecordsPartition>,
    }

    /// One partition.
    DeleteRecordsPartition {
        partition_index: i32,
        /// The first offset to keep; -1 for the high watermark.
        offset: i64,
    }

    /// The result for each partition of the request.
    DeleteRecordsResponse {
        throttle_time_ms: i32,
        topics: Vec<DeleteRecordsTopicResult>,
    }

    /// The results for one topic.
    DeleteRecordsTopicResult {
        name: String,
        partitions: Vec<DeleteRecordsPartitionResult>,
    }

    /// The result for one partition.
    DeleteRecordsPartitionResult {
        partition_index: i32,
        /// The new log start; -1 after an error.
        low_watermark: i64,
        error_code: KafkaError,
    }
}
