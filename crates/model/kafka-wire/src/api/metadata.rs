//! Metadata: the nodes of the cluster, and the partitions and leaders of topics.

use uuid::Uuid;

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the nodes, and all topics or the listed ones.
    MetadataRequest {
        /// Null means all topics. In version 0, an empty list means all topics.
        topics: Option<Vec<MetadataRequestTopic>> [null 1] = Some(Vec::new()),
        allow_auto_topic_creation: bool [first 4] = true,
        include_cluster_authorized_operations: bool [first 8, last 10],
        include_topic_authorized_operations: bool [first 8],
    }

    /// A topic, by name or by id.
    MetadataRequestTopic {
        topic_id: Uuid [first 10],
        name: Option<String> [null 10],
    }

    /// The nodes and the requested topics.
    MetadataResponse {
        throttle_time_ms: i32 [first 3],
        brokers: Vec<MetadataResponseBroker>,
        cluster_id: Option<String> [first 2],
        controller_id: i32 [first 1] = -1,
        topics: Vec<MetadataResponseTopic>,
        /// A bit per permitted ACL operation; `i32::MIN` if not reported.
        cluster_authorized_operations: i32 [first 8, last 10] = i32::MIN,
    }

    /// A node and the address at which clients reach it.
    MetadataResponseBroker {
        node_id: i32,
        host: String,
        port: i32,
        rack: Option<String> [first 1],
    }

    /// One topic.
    MetadataResponseTopic {
        error_code: KafkaError,
        /// Null for an unknown topic id.
        name: Option<String> [null 12],
        topic_id: Uuid [first 10],
        is_internal: bool [first 1],
        partitions: Vec<MetadataResponsePartition>,
        /// A bit per permitted ACL operation; `i32::MIN` if not reported.
        topic_authorized_operations: i32 [first 8] = i32::MIN,
    }

    /// One partition.
    MetadataResponsePartition {
        error_code: KafkaError,
        partition_index: i32,
        /// -1 if there is no leader.
        leader_id: i32,
        leader_epoch: i32 [first 7] = -1,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        offline_replicas: Vec<i32> [first 5],
    }
}
