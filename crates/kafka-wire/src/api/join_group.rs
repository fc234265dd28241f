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
        /// `consumer` for consumers.
        protocol_type: String,
        /// In order of preference.
        protocols: Vec<JoinGroupRequestProtocol>,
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
        protocol_name: String,
        /// The member id of the leader.
        leader: String,
        member_id: String,
        /// Empty, except in the response to the leader.
        members: Vec<JoinGroupResponseMember>,
    }

    /// A member, with its metadata for the selected protocol.
    JoinGroupResponseMember {
        member_id: String,
        metadata: Bytes,
    }
}
