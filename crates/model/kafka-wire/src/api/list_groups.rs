//! ListGroups: the groups that a node coordinates.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the groups that match both filters. An empty filter matches all groups.
    ListGroupsRequest {
        states_filter: Vec<String> [first 4],
        types_filter: Vec<String> [first 5],
    }

    /// The matching groups.
    ListGroupsResponse {
        throttle_time_ms: i32 [first 1],
        error_code: KafkaError,
        groups: Vec<ListedGroup>,
    }

    /// One group.
    ListedGroup {
        group_id: String,
        protocol_type: String,
        group_state: String [first 4],
        /// `classic` or `consumer`.
        group_type: String [first 5],
    }
}
