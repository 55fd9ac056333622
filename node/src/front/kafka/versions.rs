//! ApiVersions: the supported requests and the features of the cluster.
//!
//! `finalized_features_epoch` follows from the metadata version of the newest feature. A Raft index could differ
//! between nodes or fall in a recovery.

use super::call::Call;
use super::requests::SUPPORTED_APIS;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::{StrBytes, VersionRange};
use std::sync::atomic::Ordering;
use strandline_metadata::MetadataVersion as ClusterVersion;
use strandline_metadata::share::SHARE_GROUPS_SINCE;
use strandline_metadata::version::TRANSACTIONS_SINCE;

/// A feature of the whole cluster (KIP-584), which has only one level.
#[derive(Debug)]
pub struct Feature {
    pub name: &'static str,
    pub level: i16,
    /// The first metadata version in which the cluster has the feature.
    since: ClusterVersion,
}

/// The version of Kafka to which this is most similar, for tools that depend on one.
#[derive(Debug)]
pub struct MetadataVersion {
    pub name: &'static str,
    pub level: i16,
}

pub const METADATA_VERSION: MetadataVersion = MetadataVersion { name: "4.0-IV3", level: 25 };

/// `group.version` 1 means that groups may use the consumer protocol. `transaction.version` 2 means that
/// producers may use the flow of KIP-890. `share.version` 2 means share groups with dead letters (KIP-1191).
static FEATURES: &[Feature] = &[
    Feature { name: "group.version", level: 1, since: ClusterVersion::V1 },
    Feature { name: "metadata.version", level: METADATA_VERSION.level, since: ClusterVersion::V1 },
    Feature { name: "share.version", level: 2, since: SHARE_GROUPS_SINCE },
    Feature { name: "transaction.version", level: 2, since: TRANSACTIONS_SINCE },
];

/// The features that a cluster with this metadata version has.
pub fn finalized_features(version: ClusterVersion) -> impl Iterator<Item = &'static Feature> {
    FEATURES.iter().filter(move |feature| feature.since <= version)
}

/// The software name of Kafka's own clients (KIP-511).
const JAVA_LIBRARY: &str = "apache-kafka-java";

pub fn respond(call: &Call, request: &ApiVersionsRequest) -> ApiVersionsResponse {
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
        return api_versions(call).with_error_code(invalid);
    }
    call.connection.is_java.store(&*request.client_software_name == JAVA_LIBRARY, Ordering::Relaxed);
    tracing::debug!(
        software = %request.client_software_name,
        version = %request.client_software_version,
        client = %call.client_id,
        "a Kafka client connected"
    );
    api_versions(call)
}

/// Returns the body of the ApiVersions response.
pub fn api_versions(call: &Call) -> ApiVersionsResponse {
    api_versions_at(call.context().image().metadata_version)
}

fn api_versions_at(version: ClusterVersion) -> ApiVersionsResponse {
    let keys = SUPPORTED_APIS.iter().map(|api| {
        let VersionRange { min, max } = api.advertised();
        ApiVersion::default().with_api_key(api.key as i16).with_min_version(min).with_max_version(max)
    });
    let name = |feature: &Feature| StrBytes::from_static_str(feature.name);
    let supported = FEATURES.iter().map(|feature| {
        let key = SupportedFeatureKey::default().with_name(name(feature));
        key.with_min_version(feature.level).with_max_version(feature.level)
    });
    let finalized = finalized_features(version).map(|feature| {
        let key = FinalizedFeatureKey::default().with_name(name(feature));
        key.with_min_version_level(feature.level).with_max_version_level(feature.level)
    });
    // Java's client keeps the features with the highest epoch. This one is 0 for those of the first release, grows with
    // each later feature, and is the same on all nodes.
    let epoch = finalized_features(version).map(|feature| feature.since.0 - ClusterVersion::V1.0).max();
    ApiVersionsResponse::default()
        .with_api_keys(keys.collect())
        .with_supported_features(supported.collect())
        .with_finalized_features(finalized.collect())
        .with_finalized_features_epoch(epoch.unwrap_or(0).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_are_finalized_with_a_higher_epoch_from_version_6_on() {
        let has_them = |response: &ApiVersionsResponse| {
            response.finalized_features.iter().any(|feature| &*feature.name == "transaction.version")
        };
        let before = api_versions_at(ClusterVersion::V5);
        let after = api_versions_at(ClusterVersion::V6);
        assert_eq!((has_them(&before), before.finalized_features_epoch), (false, 0));
        assert!(has_them(&after) && after.finalized_features_epoch > 0);
    }
}
