//! IncrementalAlterConfigs: changes single settings of topics (KIP-339).

use super::alter_configs::AlterConfigsResourceResponse;
use crate::message::message;

message! {
    /// Changes settings of the listed resources, or only validates that.
    IncrementalAlterConfigsRequest {
        resources: Vec<IncrementalAlterConfigsResource>,
        validate_only: bool,
    }

    /// A topic or a node. A setting that is not listed keeps its value.
    IncrementalAlterConfigsResource {
        /// As in DescribeConfigs.
        resource_type: i8,
        resource_name: String,
        configs: Vec<IncrementalAlterableConfig>,
    }

    /// The change of one setting.
    IncrementalAlterableConfig {
        name: String,
        /// 0: set; 1: reset; 2: append to a list; 3: subtract from a list.
        config_operation: i8,
        value: Option<String>,
    }

    /// The result for each resource of the request.
    IncrementalAlterConfigsResponse {
        throttle_time_ms: i32,
        responses: Vec<AlterConfigsResourceResponse>,
    }
}
