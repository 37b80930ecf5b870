//! `DescribeConfigs` reads the settings of topics and brokers.

use crate::codec::{ResponseCode, structs};

/// The origins of a setting's value.
pub mod config_source {
    pub const DYNAMIC_TOPIC_CONFIG: i8 = 1;
    pub const STATIC_BROKER_CONFIG: i8 = 4;
    pub const DEFAULT_CONFIG: i8 = 5;
}

/// The types of a setting's value.
pub mod config_type {
    pub const BOOLEAN: i8 = 1;
    pub const STRING: i8 = 2;
    pub const INT: i8 = 3;
    pub const LONG: i8 = 5;
    pub const DOUBLE: i8 = 6;
    pub const LIST: i8 = 7;
}

structs! {
    pub struct DescribeConfigsRequest {
        resources: Vec<DescribeConfigsResource>,
        include_synonyms: bool { versions: 1.., omittable: true },
        include_documentation: bool { versions: 3.., omittable: true },
    }

    pub struct DescribeConfigsResource {
        /// One of [`resource_type`](super::resource_type).
        resource_type: i8,
        resource_name: String,
        /// Null or empty requests all settings.
        configuration_keys: Option<Vec<String>>,
    }

    pub struct DescribeConfigsResponse {
        throttle_time_ms: i32,
        results: Vec<DescribeConfigsResult>,
    }

    pub struct DescribeConfigsResult {
        error_code: ResponseCode,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        configs: Vec<DescribeConfigsResourceResult>,
    }

    pub struct DescribeConfigsResourceResult {
        name: String,
        value: Option<String>,
        read_only: bool,
        /// One of [`config_source`].
        config_source: i8 { versions: 1.., default: -1 },
        is_sensitive: bool,
        synonyms: Vec<DescribeConfigsSynonym> { versions: 1.. },
        /// One of [`config_type`].
        config_type: i8 { versions: 3.. },
        documentation: Option<String> { versions: 3.. },
    }

    pub struct DescribeConfigsSynonym {
        name: String,
        value: Option<String>,
        source: i8,
    }
}
