//! ApiVersions: the APIs and features of this node.

use quipu_kafka_wire::ApiKey;
use quipu_kafka_wire::api::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};

/// The features and their levels (KIP-584).
const FEATURES: [(&str, i16); 2] = [
    // The consumer group protocol (KIP-848).
    ("group.version", 1),
    // Administration tools derive a cluster's release from it (KIP-778). This is the level of Kafka
    // 3.9, the release whose API versions the port advertises.
    ("metadata.version", 21),
];

/// The response, which is the same for every request.
pub(super) fn response() -> ApiVersionsResponse {
    let supported = FEATURES.map(|(name, level)| SupportedFeatureKey {
        name: name.to_owned(),
        min_version: level,
        max_version: level,
    });
    let finalized = FEATURES.map(|(name, level)| FinalizedFeatureKey {
        name: name.to_owned(),
        min_version_level: level,
        max_version_level: level,
    });

    ApiVersionsResponse {
        api_keys: ApiKey::ALL.iter().copied().map(ApiVersion::from).collect(),
        supported_features: supported.into(),
        finalized_features_epoch: 0,
        finalized_features: finalized.into(),
        ..Default::default()
    }
}
