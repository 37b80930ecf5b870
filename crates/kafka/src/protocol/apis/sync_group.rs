//! `SyncGroup` distributes the assignments of a classic group's leader.

use bytes::Bytes;

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct SyncGroupRequest {
        group_id: String,
        generation_id: i32,
        member_id: String,
        group_instance_id: Option<String> { versions: 3.. },
        protocol_type: Option<String> { versions: 5.. },
        protocol_name: Option<String> { versions: 5.. },
        /// Empty unless the sender is the leader.
        assignments: Vec<SyncGroupRequestAssignment>,
    }

    pub struct SyncGroupRequestAssignment {
        member_id: String,
        assignment: Bytes,
    }

    pub struct SyncGroupResponse {
        throttle_time_ms: i32 { versions: 1.. },
        error_code: ResponseCode,
        protocol_type: Option<String> { versions: 5.. },
        protocol_name: Option<String> { versions: 5.. },
        assignment: Bytes,
    }
}
