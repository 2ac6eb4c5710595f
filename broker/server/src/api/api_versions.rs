//! ApiVersions, versions 0 to 5 (KIP-35, KIP-511, KIP-584, KIP-1242).
//!
//! Four of Kafka's features are supported. `metadata.version` is explained in [`levels`].
//! `transaction.version` supports only level 2, at which clients bump their epoch with each
//! transaction, and partition leaders add the partitions to it (KIP-890). `group.version` 1, the
//! consumer protocol (KIP-848), is always enabled. So is `share.version` 2: share groups (KIP-932)
//! with dead-letter queues (KIP-1191).
//!
//! A request with an unsupported version gets a version 0 response with error 35 and the full API
//! list, so that a newer client can choose an older version. The response header is always version
//! 0, since the client cannot yet know which header versions the broker supports.

use streamgauge_cluster::controller::levels::{self, Levels, METADATA_VERSION};
use streamgauge_coordinators::transaction::state::EPOCH_BUMP_VERSION;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::versions::APIS;

use super::kafka::ApiVersionsRequest;
use super::kafka::api_versions_response::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use super::{Answer, Context, RequestError, encode};

const NO_NODE: i32 = -1;
const UNSUPPORTED_VERSION_ANSWER: i16 = 0;
pub const TRANSACTION_VERSION: &str = "transaction.version";
pub const GROUP_VERSION: &str = "group.version";
pub(super) const SHARE_VERSION: &str = "share.version";
pub(super) const SHARE_LEVELS: Levels = Levels { min: 1, max: 2 };

/// Like [`handle`], but first checks the cluster id and node id in the request. A client that
/// expects another broker at this address has stale metadata, and must bootstrap again.
pub async fn handle_addressed(
    context: Context,
    request: ApiVersionsRequest,
) -> ApiVersionsResponse {
    let node = &context.broker.node;
    let is_this_cluster = |id: &str| node.controller.read(|image| image.cluster_id() == id);
    let node_id = Some(request.node_id).filter(|id| *id != NO_NODE);
    let error = match (&request.cluster_id, node_id) {
        (None, None) => None,
        (Some(cluster), Some(id)) if id == node.config.node_id && is_this_cluster(cluster) => None,
        (Some(_), Some(_)) => Some(ErrorCode::RebootstrapRequired),
        _ => Some(ErrorCode::InvalidRequest),
    };
    match error {
        Some(error) => ApiVersionsResponse::default().with_error_code(error.code()),
        None => handle(context, request).await,
    }
}

pub async fn handle(context: Context, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let controller = &context.broker.node.controller;
    let mut response = supported(controller.read(|image| image.level()));
    // The epoch only has to grow with the metadata, so use the applied metadata offset.
    response.finalized_features_epoch = controller.applied_offset();
    if context.version >= 3 && !is_valid_software(&request) {
        response.error_code = ErrorCode::InvalidRequest.code();
        response.api_keys = Vec::new();
    } else if context.version >= 3 {
        let name = request.client_software_name.to_string();
        let version = request.client_software_version.to_string();
        // Keep the first value: a repeated request has the same name and version.
        drop(context.peer.software.set((name, version)));
    }
    response
}

/// The response to an ApiVersions request whose version is not supported.
pub fn unsupported_version(correlation_id: i32) -> Result<Answer, RequestError> {
    // Any level will do, since a version 0 response has no features.
    let mut response = supported(levels::FIRST);
    response.error_code = ErrorCode::UnsupportedVersion.code();
    encode(
        "ApiVersions",
        correlation_id,
        UNSUPPORTED_VERSION_ANSWER,
        &response,
    )
}

/// Lists the supported APIs and features, for a cluster whose `metadata.version` is `level`.
fn supported(level: i16) -> ApiVersionsResponse {
    let api_keys = APIS
        .iter()
        .filter(|api| api.is_advertised)
        .map(|api| {
            ApiVersion::default()
                .with_api_key(api.key)
                .with_min_version(api.advertised_min)
                .with_max_version(api.max)
        })
        .collect();
    let only = |level| Levels {
        min: level,
        max: level,
    };
    let features = [
        (METADATA_VERSION, levels::KNOWN, level),
        (
            TRANSACTION_VERSION,
            only(EPOCH_BUMP_VERSION),
            EPOCH_BUMP_VERSION,
        ),
        (GROUP_VERSION, only(1), 1),
        (SHARE_VERSION, SHARE_LEVELS, SHARE_LEVELS.max),
    ];
    let supported = features.map(|(name, known, _)| {
        SupportedFeatureKey::default()
            .with_name(StrBytes::from_static_str(name))
            .with_min_version(known.min)
            .with_max_version(known.max)
    });
    let finalized = features.map(|(name, _, level)| {
        FinalizedFeatureKey::default()
            .with_name(StrBytes::from_static_str(name))
            .with_min_version_level(level)
            .with_max_version_level(level)
    });
    ApiVersionsResponse::default()
        .with_api_keys(api_keys)
        .with_supported_features(supported.into())
        .with_finalized_features_epoch(-1)
        .with_finalized_features(finalized.into())
}

/// Like Kafka's `ApiVersionsRequest.isValid`: whether the software name and version are non-empty,
/// and have only characters that are safe in metrics.
fn is_valid_software(request: &ApiVersionsRequest) -> bool {
    [
        &request.client_software_name,
        &request.client_software_version,
    ]
    .into_iter()
    .all(|text| {
        let edge = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
        let bytes = text.as_bytes();
        edge(bytes.first().copied())
            && edge(bytes.last().copied())
            && bytes
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_apis_that_kafka_has_are_told() {
        use streamgauge_protocol::messages::ApiKey;
        let told = supported(0).api_keys;
        assert!(told.iter().all(|api| ApiKey::try_from(api.api_key).is_ok()));
        assert!(told.len() < APIS.len());
    }

    /// Older clients fail altogether if a feature begins at level 0 (KAFKA-17492).
    #[test]
    fn no_feature_begins_at_level_0() {
        let told = supported(levels::FIRST).supported_features;
        assert!(told.iter().all(|feature| feature.min_version > 0));
    }
}
