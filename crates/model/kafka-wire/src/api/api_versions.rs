//! ApiVersions: the APIs, versions and features that a node supports.

use crate::message::message;
use crate::{ApiKey, KafkaError};

message! {
    /// The first request of a connection. It names the client library (KIP-511).
    ApiVersionsRequest {
        client_software_name: String [first 3],
        client_software_version: String [first 3],
    }

    /// The supported APIs and features (KIP-584).
    ApiVersionsResponse {
        error_code: KafkaError,
        api_keys: Vec<ApiVersion>,
        throttle_time_ms: i32 [first 1],
        supported_features: Vec<SupportedFeatureKey> [first 3, tag 0],
        /// Clients ignore the finalized features if this is negative.
        finalized_features_epoch: i64 [first 3, tag 1] = -1,
        finalized_features: Vec<FinalizedFeatureKey> [first 3, tag 2],
    }

    /// The supported versions of one API, inclusive.
    ApiVersion {
        api_key: i16,
        min_version: i16,
        max_version: i16,
    }

    /// The levels of a feature that the node supports, inclusive.
    SupportedFeatureKey {
        name: String,
        min_version: i16,
        max_version: i16,
    }

    /// The levels of a feature that the cluster uses, inclusive.
    FinalizedFeatureKey {
        name: String,
        max_version_level: i16,
        min_version_level: i16,
    }
}

impl From<ApiKey> for ApiVersion {
    fn from(api: ApiKey) -> Self {
        let (min_version, max_version) = api.versions().into_inner();
        Self { api_key: api.key(), min_version, max_version }
    }
}
