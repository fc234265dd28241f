//! DescribeConfigs: the settings of topics and nodes.

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the settings of the listed resources.
    DescribeConfigsRequest {
        resources: Vec<DescribeConfigsResource>,
        include_synonyms: bool [first 1],
        include_documentation: bool [first 3],
    }

    /// A topic or a node.
    DescribeConfigsResource {
        /// 2: a topic; 4: a node.
        resource_type: i8,
        resource_name: String,
        /// Null means all settings.
        configuration_keys: Option<Vec<String>>,
    }

    /// The result for each resource of the request.
    DescribeConfigsResponse {
        throttle_time_ms: i32,
        results: Vec<DescribeConfigsResult>,
    }

    /// The settings of one resource.
    DescribeConfigsResult {
        error_code: KafkaError,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        configs: Vec<DescribeConfigsResourceResult>,
    }

    /// One setting.
    DescribeConfigsResourceResult {
        name: String,
        value: Option<String>,
        read_only: bool,
        is_default: bool [last 0],
        /// 1: the topic; 3: the cluster; 4: the node's file; 5: the default.
        config_source: i8 [first 1] = -1,
        is_sensitive: bool,
        synonyms: Vec<DescribeConfigsSynonym> [first 1],
        /// 1: boolean; 2: string; 3: int; 4: short; 5: long; 6: double; 7: list.
        config_type: i8 [first 3],
        documentation: Option<String> [first 3],
    }

    /// A value of the setting from one source. Synonyms are listed in order of precedence.
    DescribeConfigsSynonym {
        name: String,
        value: Option<String>,
        source: i8,
    }
}
