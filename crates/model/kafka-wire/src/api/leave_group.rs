//! LeaveGroup: removes members from a group.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Removes one member or, from version 3, several.
    LeaveGroupRequest {
        group_id: String,
        member_id: String [last 2],
        members: Vec<MemberIdentity> [first 3],
    }

    /// A member to remove.
    MemberIdentity {
        member_id: String,
        group_instance_id: Option<String>,
        reason: Option<String> [first 5],
    }

    /// The result for the group and, from version 3, for each member.
    LeaveGroupResponse {
        throttle_time_ms: i32 [first 1],
        error_code: KafkaError,
        members: Vec<MemberResponse> [first 3],
    }

    /// The result for one member.
    MemberResponse {
        member_id: String,
        group_instance_id: Option<String>,
        error_code: KafkaError,
    }
}
