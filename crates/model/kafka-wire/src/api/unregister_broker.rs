//! UnregisterBroker: removes a node from the cluster.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Names the node.
    UnregisterBrokerRequest {
        broker_id: i32,
    }

    /// The result.
    UnregisterBrokerResponse {
        throttle_time_ms: i32,
        error_code: KafkaError,
        error_message: Option<String> [null 0],
    }
}
