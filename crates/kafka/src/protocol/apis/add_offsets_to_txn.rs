//! `AddOffsetsToTxn` adds a group's offsets to a transaction.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct AddOffsetsToTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        group_id: String,
    }

    pub struct AddOffsetsToTxnResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode,
    }
}
