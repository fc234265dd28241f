//! DescribeGroups: the state and the members of groups.

use bytes::Bytes;

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the listed groups.
    DescribeGroupsRequest {
        groups: Vec<String>,
        include_authorized_operations: bool [first 3],
    }

    /// One entry for each group of the request.
    DescribeGroupsResponse {
        throttle_time_ms: i32 [first 1],
        groups: Vec<DescribedGroup>,
    }

    /// One group.
    DescribedGroup {
        error_code: KafkaError,
        group_id: String,
        /// `Empty`, `PreparingRebalance`, `CompletingRebalance`, `Stable` or `Dead`.
        group_state: String,
        protocol_type: String,
        /// The name of the selected protocol.
        protocol_data: String,
        members: Vec<DescribedGroupMember>,
        /// A bit per permitted ACL operation; `i32::MIN` if not reported.
        authorized_operations: i32 [first 3] = i32::MIN,
    }

    /// One member.
    DescribedGroupMember {
        member_id: String,
        group_instance_id: Option<String> [first 4],
        client_id: String,
        client_host: String,
        member_metadata: Bytes,
        member_assignment: Bytes,
    }
}
