//! The requests of a transactional producer (KIP-98): AddPartitionsToTxn, AddOffsetsToTxn,
//! TxnOffsetCommit and EndTxn.
//!
//! The fields of AddPartitionsToTxn lack Kafka's affix `v3_and_below`, because only brokers send
//! the later versions.

use super::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponseTopic,
};
use crate::KafkaError;
use crate::message::message;

message! {
    /// Adds partitions to the open transaction, or opens one.
    AddPartitionsToTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        topics: Vec<AddPartitionsToTxnTopic>,
    }

    /// The partitions of one topic.
    AddPartitionsToTxnTopic {
        name: String,
        partitions: Vec<i32>,
    }

    /// The result for each partition of the request.
    AddPartitionsToTxnResponse {
        throttle_time_ms: i32,
        results_by_topic: Vec<AddPartitionsToTxnTopicResult>,
    }

    /// The results for one topic.
    AddPartitionsToTxnTopicResult {
        name: String,
        results_by_partition: Vec<AddPartitionsToTxnPartitionResult>,
    }

    /// The result for one partition.
    AddPartitionsToTxnPartitionResult {
        partition_index: i32,
        partition_error_code: KafkaError,
    }

    /// Adds a group to the open transaction, or opens one.
    AddOffsetsToTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        group_id: String,
    }

    /// Whether the group was added.
    AddOffsetsToTxnResponse {
        throttle_time_ms: i32,
        error_code: KafkaError,
    }

    /// Stages offsets at the group's coordinator. From version 3, it names the member (KIP-447).
    TxnOffsetCommitRequest {
        transactional_id: String,
        group_id: String,
        producer_id: i64,
        producer_epoch: i16,
        /// -1 if the client is not a member.
        generation_id: i32 [first 3] = -1,
        member_id: String [first 3],
        group_instance_id: Option<String> [first 3],
        topics: Vec<TxnOffsetCommitRequestTopic>,
    }

    /// The offsets of one topic.
    TxnOffsetCommitRequestTopic {
        name: String,
        partitions: Vec<TxnOffsetCommitRequestPartition>,
    }

    /// The offset of one partition.
    TxnOffsetCommitRequestPartition {
        partition_index: i32,
        /// The next offset that the group reads.
        committed_offset: i64,
        committed_leader_epoch: i32 [first 2] = -1,
        committed_metadata: Option<String>,
    }

    /// The result for each partition of the request, in the layout of OffsetCommit.
    TxnOffsetCommitResponse {
        throttle_time_ms: i32,
        topics: Vec<OffsetCommitResponseTopic>,
    }

    /// Commits or aborts the open transaction.
    EndTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        committed: bool,
    }

    /// Whether the result is stored.
    EndTxnResponse {
        throttle_time_ms: i32,
        error_code: KafkaError,
    }
}

/// Keeps the offsets and the member, and drops the fields of the producer.
impl From<TxnOffsetCommitRequest> for OffsetCommitRequest {
    fn from(request: TxnOffsetCommitRequest) -> Self {
        let topics = request.topics.into_iter().map(|topic| {
            let partitions =
                topic.partitions.into_iter().map(|partition| OffsetCommitRequestPartition {
                    partition_index: partition.partition_index,
                    committed_offset: partition.committed_offset,
                    committed_leader_epoch: partition.committed_leader_epoch,
                    commit_timestamp: -1,
                    committed_metadata: partition.committed_metadata,
                });
            OffsetCommitRequestTopic { name: topic.name, partitions: partitions.collect() }
        });
        Self {
            group_id: request.group_id,
            generation_id_or_member_epoch: request.generation_id,
            member_id: request.member_id,
            group_instance_id: request.group_instance_id,
            topics: topics.collect(),
            ..Self::default()
        }
    }
}
