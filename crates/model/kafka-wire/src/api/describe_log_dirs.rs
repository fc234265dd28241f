//! DescribeLogDirs: the sizes of the partitions on a node.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the sizes of all partitions or of the listed ones.
    DescribeLogDirsRequest {
        /// Null means all topics.
        topics: Option<Vec<DescribableLogDirTopic>> = Some(Vec::new()),
    }

    /// The requested partitions of one topic.
    DescribableLogDirTopic {
        topic: String,
        partitions: Vec<i32>,
    }

    /// One entry for each data directory.
    DescribeLogDirsResponse {
        throttle_time_ms: i32,
        error_code: KafkaError [first 3],
        results: Vec<DescribeLogDirsResult>,
    }

    /// One data directory.
    DescribeLogDirsResult {
        error_code: KafkaError,
        log_dir: String,
        topics: Vec<DescribeLogDirsTopic>,
        total_bytes: i64 [first 4] = -1,
        usable_bytes: i64 [first 4] = -1,
    }

    /// The partitions of one topic in the directory.
    DescribeLogDirsTopic {
        name: String,
        partitions: Vec<DescribeLogDirsPartition>,
    }

    /// One partition in the directory.
    DescribeLogDirsPartition {
        partition_index: i32,
        /// In bytes.
        partition_size: i64,
        offset_lag: i64,
        is_future_key: bool,
    }
}
