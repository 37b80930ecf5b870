//! `DeleteGroups` deletes empty groups with their offsets.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct DeleteGroupsRequest {
        groups_names: Vec<String>,
    }

    pub struct DeleteGroupsResponse {
        throttle_time_ms: i32,
        results: Vec<DeletableGroupResult>,
    }

    pub struct DeletableGroupResult {
        group_id: String,
        error_code: ResponseCode,
        error_message: Option<String> { versions: 3.. },
    }
}
