//! JoinGroup: the first phase of a rebalance, in which the members and their leader are determined.

use bytes::Bytes;

use crate::KafkaError;
use crate::message::message;

message! {
    /// Joins a group, or joins its next generation.
    JoinGroupRequest {
        group_id: String,
        session_timeout_ms: i32,
        /// In version 0, the session timeout applies.
        rebalance_timeout_ms: i32 [first 1] = -1,
        /// Empty for a new member.
        member_id: String,
        /// Set by a static member.
        group_instance_id: Option<String> [first 5],
        /// `consumer` for consumers.
        protocol_type: String,
        /// In order of preference.
        protocols: Vec<JoinGroupRequestProtocol>,
        reason: Option<String> [first 8],
    }

    /// A protocol that the member supports. For consumers, it is an assignor.
    JoinGroupRequestProtocol {
        name: String,
        metadata: Bytes,
    }

    /// The new generation.
    JoinGroupResponse {
        throttle_time_ms: i32 [first 2],
        error_code: KafkaError,
        generation_id: i32 = -1,
        protocol_type: Option<String> [first 7],
        protocol_name: Option<String> [null 7],
        /// The member id of the leader.
        leader: String,
        /// Whether the leader must not compute an assignment (KIP-814).
        skip_assignment: bool [first 9],
        member_id: String,
        /// Empty, except in the response to the leader.
        members: Vec<JoinGroupResponseMember>,
    }

    /// A member, with its metadata for the selected protocol.
    JoinGroupResponseMember {
        member_id: String,
        group_instance_id: Option<String> [first 5],
        metadata: Bytes,
    }
}
