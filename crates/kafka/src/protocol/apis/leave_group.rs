//! `LeaveGroup` removes members from a classic group.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct LeaveGroupRequest {
        group_id: String,
        member_id: String { versions: 0..=2 },
        members: Vec<MemberIdentity> { versions: 3.. },
    }

    pub struct MemberIdentity {
        member_id: String,
        group_instance_id: Option<String>,
        reason: Option<String> { versions: 5.. },
    }

    pub struct LeaveGroupResponse {
        throttle_time_ms: i32 { versions: 1.. },
        error_code: ResponseCode,
        members: Vec<MemberResponse> { versions: 3.. },
    }

    pub struct MemberResponse {
        member_id: String,
        group_instance_id: Option<String>,
        error_code: ResponseCode,
    }
}
