//! FindCoordinator: finds the node that coordinates a group or a transactional id.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the coordinator of one key or, from version 4, of several (KIP-699).
    FindCoordinatorRequest {
        key: String [last 3],
        /// 0: a group; 1: a transactional id; 2: a share partition.
        key_type: i8 [first 1],
        coordinator_keys: Vec<String> [first 4],
    }

    /// The coordinator of one key or, from version 4, of several.
    FindCoordinatorResponse {
        throttle_time_ms: i32 [first 1],
        error_code: KafkaError [last 3],
        error_message: Option<String> [first 1, last 3],
        node_id: i32 [last 3],
        host: String [last 3],
        port: i32 [last 3],
        coordinators: Vec<Coordinator> [first 4],
    }

    /// The coordinator of one key.
    Coordinator {
        key: String,
        node_id: i32,
        host: String,
        port: i32,
        error_code: KafkaError,
        error_message: Option<String>,
    }
}
