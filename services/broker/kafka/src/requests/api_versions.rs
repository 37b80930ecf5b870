//! `ApiVersions`: the served versions, and the features of the cluster.

use kafka::ErrorCode;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::NO_NODE;
use kafka::protocol::apis::api_versions::{
    ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};

use crate::client::Client;
use crate::features::Feature;
use crate::versions::SERVED;

const FIRST_VERSION_WITH_FEATURES: i16 = 3;
/// Clients that send an earlier version reject a feature whose lowest level is 0.
const FIRST_VERSION_WITH_LEVEL_0: i16 = 4;

impl Client {
    pub(crate) async fn api_versions(
        &self,
        request: &ApiVersionsRequest,
        version: i16,
    ) -> ApiVersionsResponse {
        let mut response = SERVED.api_versions_response(version);
        if response.error_code != ResponseCode::NONE || version < FIRST_VERSION_WITH_FEATURES {
            return response;
        }
        if let Err(code) = self.check_destination(request) {
            self.report(&code.into());
            return ApiVersionsResponse::default().error_code(code.into());
        }
        for feature in Feature::ALL {
            if !self.is_offered(feature) {
                continue;
            }
            if version >= FIRST_VERSION_WITH_LEVEL_0 {
                let supported = SupportedFeatureKey::default().name(feature.name.to_owned());
                response.supported_features.push(supported.max_version(feature.level));
            }
            if self.is_finalized(feature).await {
                let finalized = FinalizedFeatureKey::default()
                    .name(feature.name.to_owned())
                    .min_version_level(feature.level)
                    .max_version_level(feature.level);
                response.finalized_features.push(finalized);
            }
        }
        // Features are only added, so their number grows with each change.
        response.finalized_features_epoch = response.finalized_features.len() as i64;
        response
    }

    /// A client can name the broker that it expects, because an address may have passed to another.
    fn check_destination(&self, request: &ApiVersionsRequest) -> Result<(), ErrorCode> {
        match (&request.cluster_id, request.node_id) {
            (None, NO_NODE) => Ok(()),
            (None, _) | (Some(_), NO_NODE) => Err(ErrorCode::InvalidRequest),
            (Some(cluster_id), node_id) => {
                let is_this_broker = *cluster_id == self.server.cluster_id
                    && self.own_id().is_none_or(|own_id| own_id == node_id);
                if is_this_broker { Ok(()) } else { Err(ErrorCode::RebootstrapRequired) }
            }
        }
    }
}
