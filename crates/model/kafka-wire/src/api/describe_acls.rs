//! DescribeAcls: Kafka's access rules.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the ACLs that match a filter.
    DescribeAclsRequest {
        resource_type_filter: i8,
        resource_name_filter: Option<String>,
        pattern_type_filter: i8 [first 1] = 3,
        principal_filter: Option<String>,
        host_filter: Option<String>,
        operation: i8,
        permission_type: i8,
    }

    /// The matching ACLs, by resource.
    DescribeAclsResponse {
        throttle_time_ms: i32,
        error_code: KafkaError,
        error_message: Option<String>,
        resources: Vec<DescribeAclsResource>,
    }

    /// The ACLs of one resource.
    DescribeAclsResource {
        resource_type: i8,
        resource_name: String,
        pattern_type: i8 [first 1] = 3,
        acls: Vec<AclDescription>,
    }

    /// One ACL.
    AclDescription {
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }
}
