//! `Heartbeat` extends the session of a member of a classic group.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct HeartbeatRequest {
        group_id: String,
        generation_id: i32,
        member_id: String,
        group_instance_id: Option<String> { versions: 3.. },
    }

    pub struct HeartbeatResponse {
        throttle_time_ms: i32 { versions: 1.. },
        error_code: ResponseCode,
    }
}
