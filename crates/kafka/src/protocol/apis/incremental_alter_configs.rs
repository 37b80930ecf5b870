//! `IncrementalAlterConfigs` changes single settings of topics or brokers.

use crate::codec::{ResponseCode, structs};

/// The changes that a request can make to a setting.
pub mod config_operation {
    pub const SET: i8 = 0;
    /// Returns the setting to its default.
    pub const DELETE: i8 = 1;
    /// Adds elements to a list.
    pub const APPEND: i8 = 2;
    /// Removes elements from a list.
    pub const SUBTRACT: i8 = 3;
}

structs! {
    pub struct IncrementalAlterConfigsRequest {
        resources: Vec<AlterConfigsResource>,
        validate_only: bool,
    }

    pub struct AlterConfigsResource {
        resource_type: i8,
        resource_name: String,
        configs: Vec<AlterableConfig>,
    }

    pub struct AlterableConfig {
        name: String,
        /// One of [`config_operation`].
        config_operation: i8,
        value: Option<String>,
    }

    pub struct IncrementalAlterConfigsResponse {
        throttle_time_ms: i32,
        responses: Vec<AlterConfigsResourceResponse>,
    }

    pub struct AlterConfigsResourceResponse {
        error_code: ResponseCode,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
    }
}
