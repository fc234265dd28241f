//! Heartbeat: keeps the session of a member alive, and reports a rebalance to it.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Renews the session of a member.
    HeartbeatRequest {
        group_id: String,
        generation_id: i32,
        member_id: String,
        group_instance_id: Option<String> [first 3],
    }

    /// Reports whether the member must rejoin.
    HeartbeatResponse {
        throttle_time_ms: i32 [first 1],
        error_code: KafkaError,
    }
}
