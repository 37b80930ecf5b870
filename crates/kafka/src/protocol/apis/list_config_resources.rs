//! `ListConfigResources` lists the objects that have settings.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct ListConfigResourcesRequest {
        /// Values of [`resource_type`](super::resource_type). An empty array requests all types.
        resource_types: Vec<i8> { versions: 1.. },
    }

    pub struct ListConfigResourcesResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode,
        config_resources: Vec<ConfigResource>,
    }

    pub struct ConfigResource {
        resource_name: String,
        resource_type: i8 { versions: 1.., default: 16 },
    }
}
