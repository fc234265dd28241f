//! ElectLeaders: moves the leadership of partitions to their preferred leaders.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests elections in all partitions or in the listed ones.
    ElectLeadersRequest {
        /// 0: the preferred leader; 1: any replica, even if records are lost.
        election_type: i8 [first 1],
        /// Null means all topics.
        topic_partitions: Option<Vec<ElectLeadersTopic>> = Some(Vec::new()),
        timeout_ms: i32 = 60_000,
    }

    /// The requested partitions of one topic.
    ElectLeadersTopic {
        topic: String,
        partitions: Vec<i32>,
    }

    /// The result for each partition.
    ElectLeadersResponse {
        throttle_time_ms: i32,
        error_code: KafkaError [first 1],
        replica_election_results: Vec<ReplicaElectionResult>,
    }

    /// The results for one topic.
    ReplicaElectionResult {
        topic: String,
        partition_result: Vec<PartitionElectionResult>,
    }

    /// The result for one partition.
    PartitionElectionResult {
        partition_id: i32,
        error_code: KafkaError,
        error_message: Option<String>,
    }
}
