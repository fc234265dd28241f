//! DescribeCluster: the nodes of the cluster, without topics (KIP-700).

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the nodes.
    DescribeClusterRequest {
        include_cluster_authorized_operations: bool,
        /// 1: brokers; 2: controllers (KIP-919).
        endpoint_type: i8 [first 1] = 1,
        include_fenced_brokers: bool [first 2],
    }

    /// The cluster and its nodes.
    DescribeClusterResponse {
        throttle_time_ms: i32,
        error_code: KafkaError,
        error_message: Option<String> [null 0],
        endpoint_type: i8 [first 1] = 1,
        cluster_id: String,
        controller_id: i32 = -1,
        brokers: Vec<DescribeClusterBroker>,
        /// A bit per permitted ACL operation; `i32::MIN` if not reported.
        cluster_authorized_operations: i32 = i32::MIN,
    }

    /// A node and the address at which clients reach it.
    DescribeClusterBroker {
        broker_id: i32,
        host: String,
        port: i32,
        rack: Option<String> [null 0],
        is_fenced: bool [first 2],
    }
}
