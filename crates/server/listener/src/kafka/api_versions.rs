//! ApiVersions: the APIs and features of this node.

use quipu_kafka_wire::ApiKey;
use quipu_kafka_wire::api::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};

/// The feature from which administration tools derive a cluster's release (KIP-778).
const METADATA_VERSION: &str = "metadata.version";
/// The level of [`METADATA_VERSION`] in Kafka 3.9, the release whose API versions the port
/// advertises.
const METADATA_VERSION_LEVEL: i16 = 21;

/// The response, which is the same for every request.
pub(super) fn response() -> ApiVersionsResponse {
    ApiVersionsResponse {
        api_keys: ApiKey::ALL.iter().copied().map(ApiVersion::from).collect(),
        supported_features: vec![SupportedFeatureKey {
            name: METADATA_VERSION.to_owned(),
            min_version: METADATA_VERSION_LEVEL,
            max_version: METADATA_VERSION_LEVEL,
        }],
        finalized_features_epoch: 0,
        finalized_features: vec![FinalizedFeatureKey {
            name: METADATA_VERSION.to_owned(),
            min_version_level: METADATA_VERSION_LEVEL,
            max_version_level: METADATA_VERSION_LEVEL,
        }],
        ..Default::default()
    }
}
