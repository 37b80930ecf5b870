//! `DescribeGroups` returns the state and the members of classic groups.

use bytes::Bytes;

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct DescribeGroupsRequest {
        groups: Vec<String>,
        include_authorized_operations: bool { versions: 3.., omittable: true },
    }

    pub struct DescribeGroupsResponse {
        throttle_time_ms: i32 { versions: 1.. },
        groups: Vec<DescribedGroup>,
    }

    pub struct DescribedGroup {
        error_code: ResponseCode,
        error_message: Option<String> { versions: 6.. },
        group_id: String,
        group_state: String,
        protocol_type: String,
        /// The name of the assignment strategy.
        protocol_data: String,
        members: Vec<DescribedGroupMember>,
        authorized_operations: i32 { versions: 3.., default: i32::MIN },
    }

    pub struct DescribedGroupMember {
        member_id: String,
        group_instance_id: Option<String> { versions: 4.. },
        client_id: String,
        client_host: String,
        member_metadata: Bytes,
        member_assignment: Bytes,
    }
}
