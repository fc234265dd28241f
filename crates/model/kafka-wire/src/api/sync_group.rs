//! SyncGroup: the second phase of a rebalance, in which the leader's assignments are distributed.

use bytes::Bytes;

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the member's assignment. The leader's request contains all assignments.
    SyncGroupRequest {
        group_id: String,
        generation_id: i32,
        member_id: String,
        group_instance_id: Option<String> [first 3],
        protocol_type: Option<String> [first 5],
        protocol_name: Option<String> [first 5],
        assignments: Vec<SyncGroupRequestAssignment>,
    }

    /// The assignment of one member.
    SyncGroupRequestAssignment {
        member_id: String,
        assignment: Bytes,
    }

    /// The member's assignment.
    SyncGroupResponse {
        throttle_time_ms: i32 [first 1],
        error_code: KafkaError,
        protocol_type: Option<String> [first 5],
        protocol_name: Option<String> [first 5],
        assignment: Bytes,
    }
}
