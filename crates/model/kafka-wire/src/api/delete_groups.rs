//! DeleteGroups: deletes empty groups and their committed offsets.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Deletes the listed groups.
    DeleteGroupsRequest {
        groups_names: Vec<String>,
    }

    /// The result for each group of the request.
    DeleteGroupsResponse {
        throttle_time_ms: i32,
        results: Vec<DeletableGroupResult>,
    }

    /// The result for one group.
    DeletableGroupResult {
        group_id: String,
        error_code: KafkaError,
    }
}
