//! ApiVersions: the supported requests and the features of the cluster.

use super::call::Call;
use super::requests::SERVED;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::{StrBytes, VersionRange};

/// A feature of the whole cluster (KIP-584), which has only one level.
#[derive(Debug)]
pub struct Feature {
    pub name: &'static str,
    pub level: i16,
}

/// The version of Kafka to which this is most similar, for tools that depend on one.
#[derive(Debug)]
pub struct MetadataVersion {
    pub name: &'static str,
    pub level: i16,
}

pub const METADATA_VERSION: MetadataVersion = MetadataVersion { name: "4.0-IV3", level: 25 };

/// `group.version` 1 means that groups may use the consumer protocol. There is no `transaction.version`,
/// because there are no transactions.
pub static FEATURES: &[Feature] = &[
    Feature { name: "group.version", level: 1 },
    Feature { name: "metadata.version", level: METADATA_VERSION.level },
];

pub fn answer(call: &Call, request: &ApiVersionsRequest) -> ApiVersionsResponse {
    // KIP-511 allows letters, digits, '-' and '.', with a letter or digit at both ends.
    let valid = |name: &str| {
        let bytes = name.as_bytes();
        bytes.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.'))
            && bytes.first().is_some_and(u8::is_ascii_alphanumeric)
            && bytes.last().is_some_and(u8::is_ascii_alphanumeric)
    };
    if call.version >= 3 && !(valid(&request.client_software_name) && valid(&request.client_software_version))
    {
        let invalid = ResponseError::InvalidRequest.code();
        return api_versions().with_error_code(invalid);
    }
    tracing::debug!(
        software = %request.client_software_name,
        version = %request.client_software_version,
        client = %call.client_id,
        "a Kafka client connected"
    );
    api_versions()
}

/// Returns the body of the ApiVersions response.
pub fn api_versions() -> ApiVersionsResponse {
    let keys = SERVED.iter().map(|served| {
        let VersionRange { min, max } = served.advertised();
        ApiVersion::default().with_api_key(served.key as i16).with_min_version(min).with_max_version(max)
    });
    let name = |feature: &Feature| StrBytes::from_static_str(feature.name);
    let supported = FEATURES.iter().map(|feature| {
        let key = SupportedFeatureKey::default().with_name(name(feature));
        key.with_min_version(feature.level).with_max_version(feature.level)
    });
    let finalized = FEATURES.iter().map(|feature| {
        let key = FinalizedFeatureKey::default().with_name(name(feature));
        key.with_min_version_level(feature.level).with_max_version_level(feature.level)
    });
    ApiVersionsResponse::default()
        .with_api_keys(keys.collect())
        .with_supported_features(supported.collect())
        .with_finalized_features(finalized.collect())
        // The features never change.
        .with_finalized_features_epoch(0)
}
