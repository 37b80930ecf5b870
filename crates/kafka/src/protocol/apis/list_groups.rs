//! `ListGroups` lists the groups that a broker coordinates.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct ListGroupsRequest {
        states_filter: Vec<String> { versions: 4.. },
        types_filter: Vec<String> { versions: 5.. },
    }

    pub struct ListGroupsResponse {
        throttle_time_ms: i32 { versions: 1.. },
        error_code: ResponseCode,
        groups: Vec<ListedGroup>,
    }

    pub struct ListedGroup {
        group_id: String,
        protocol_type: String,
        group_state: String { versions: 4.. },
        group_type: String { versions: 5.. },
    }
}
