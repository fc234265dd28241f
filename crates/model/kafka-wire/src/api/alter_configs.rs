//! AlterConfigs: replaces the settings of topics.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Replaces the settings of the listed resources, or only validates that.
    AlterConfigsRequest {
        resources: Vec<AlterConfigsResource>,
        validate_only: bool,
    }

    /// A topic or a node. A setting that is not listed is reset.
    AlterConfigsResource {
        /// As in DescribeConfigs.
        resource_type: i8,
        resource_name: String,
        configs: Vec<AlterableConfig>,
    }

    /// A setting with its new value.
    AlterableConfig {
        name: String,
        value: Option<String>,
    }

    /// The result for each resource of the request.
    AlterConfigsResponse {
        throttle_time_ms: i32,
        responses: Vec<AlterConfigsResourceResponse>,
    }

    /// The result for one resource, also in IncrementalAlterConfigs.
    AlterConfigsResourceResponse {
        error_code: KafkaError,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
    }
}
