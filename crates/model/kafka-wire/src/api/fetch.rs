//! Fetch: reads record batches from partitions.

use uuid::Uuid;

use crate::message::message;
use crate::{KafkaError, Records};

message! {
    /// Reads from the listed partitions, and waits if too little is available.
    FetchRequest {
        /// -1 for a consumer.
        replica_id: i32 [last 14] = -1,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        /// 0: read uncommitted; 1: read committed.
        isolation_level: i8,
        /// 0 without a fetch session (KIP-227).
        session_id: i32 [first 7],
        /// -1: no session; 0: create one; otherwise the request is incremental.
        session_epoch: i32 [first 7] = -1,
        topics: Vec<FetchTopic>,
        forgotten_topics_data: Vec<ForgottenTopic> [first 7],
        rack_id: String [first 11],
        replica_state: ReplicaState [first 15, tag 1],
    }

    /// The sender of a request, in the versions that lack `replica_id`.
    ReplicaState {
        replica_id: i32 = -1,
        replica_epoch: i64 = -1,
    }

    /// The partitions to read of one topic.
    FetchTopic {
        topic: String [last 12],
        topic_id: Uuid [first 13],
        partitions: Vec<FetchPartition>,
    }

    /// Where to read in one partition.
    FetchPartition {
        partition: i32,
        current_leader_epoch: i32 [first 9] = -1,
        fetch_offset: i64,
        last_fetched_epoch: i32 [first 12] = -1,
        /// Only Kafka's followers set it.
        log_start_offset: i64 [first 5] = -1,
        partition_max_bytes: i32,
    }

    /// Partitions to remove from a fetch session.
    ForgottenTopic {
        topic: String [last 12],
        topic_id: Uuid [first 13],
        partitions: Vec<i32>,
    }

    /// The batches and offsets of each partition of the request.
    FetchResponse {
        throttle_time_ms: i32,
        error_code: KafkaError [first 7],
        /// 0 if no fetch session was created.
        session_id: i32 [first 7],
        responses: Vec<FetchableTopicResponse>,
    }

    /// The results for one topic.
    FetchableTopicResponse {
        topic: String [last 12],
        topic_id: Uuid [first 13],
        partitions: Vec<PartitionData>,
    }

    /// The result for one partition.
    PartitionData {
        partition_index: i32,
        error_code: KafkaError,
        high_watermark: i64,
        last_stable_offset: i64 = -1,
        log_start_offset: i64 [first 5] = -1,
        aborted_transactions: Option<Vec<AbortedTransaction>> = Some(Vec::new()),
        preferred_read_replica: i32 [first 11] = -1,
        records: Records,
    }

    /// A transaction whose records a consumer must skip.
    AbortedTransaction {
        producer_id: i64,
        first_offset: i64,
    }
}
