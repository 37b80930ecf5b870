//! `ApiVersions` lists the versions that a broker serves.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct ApiVersionsRequest {
        client_software_name: String { versions: 3.. },
        client_software_version: String { versions: 3.. },
        cluster_id: Option<String> { versions: 5.. },
        node_id: i32 { versions: 5.., default: -1 },
    }

    pub struct ApiVersionsResponse {
        error_code: ResponseCode,
        api_keys: Vec<ApiVersion>,
        throttle_time_ms: i32 { versions: 1.. },
        supported_features: Vec<SupportedFeatureKey> { versions: 3.., tag: 0 },
        finalized_features_epoch: i64 { versions: 3.., tag: 1, default: -1 },
        finalized_features: Vec<FinalizedFeatureKey> { versions: 3.., tag: 2 },
        zk_migration_ready: bool { versions: 3.., tag: 3 },
    }

    pub struct ApiVersion {
        api_key: i16,
        min_version: i16,
        max_version: i16,
    }

    pub struct SupportedFeatureKey {
        name: String,
        min_version: i16,
        max_version: i16,
    }

    pub struct FinalizedFeatureKey {
        name: String,
        max_version_level: i16,
        min_version_level: i16,
    }
}
