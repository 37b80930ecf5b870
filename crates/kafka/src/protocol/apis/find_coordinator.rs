//! `FindCoordinator` finds the broker that coordinates a group or a transaction.

use crate::codec::{ResponseCode, structs};

/// The key is a group ID.
pub const GROUP_KEY_TYPE: i8 = 0;

structs! {
    pub struct FindCoordinatorRequest {
        key: String { versions: 0..=3 },
        /// [`GROUP_KEY_TYPE`], or 1 for a transactional ID.
        key_type: i8 { versions: 1.. },
        coordinator_keys: Vec<String> { versions: 4.. },
    }

    pub struct FindCoordinatorResponse {
        throttle_time_ms: i32 { versions: 1.. },
        error_code: ResponseCode { versions: 0..=3 },
        error_message: Option<String> { versions: 1..=3 },
        node_id: i32 { versions: 0..=3 },
        host: String { versions: 0..=3 },
        port: i32 { versions: 0..=3 },
        coordinators: Vec<Coordinator> { versions: 4.. },
    }

    pub struct Coordinator {
        key: String,
        node_id: i32,
        host: String,
        port: i32,
        error_code: ResponseCode,
        error_message: Option<String>,
    }
}
