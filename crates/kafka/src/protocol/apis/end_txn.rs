//! `EndTxn` commits or aborts a transaction.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct EndTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        committed: bool,
    }

    pub struct EndTxnResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode,
        producer_id: i64 { versions: 5.., default: -1 },
        producer_epoch: i16 { versions: 5.., default: -1 },
    }
}
