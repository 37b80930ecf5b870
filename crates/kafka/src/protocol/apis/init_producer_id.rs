//! `InitProducerId` issues the ID of an idempotent or transactional producer.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct InitProducerIdRequest {
        transactional_id: Option<String>,
        transaction_timeout_ms: i32 { versions: 0.., omittable: true },
        producer_id: i64 { versions: 3.., default: -1 },
        producer_epoch: i16 { versions: 3.., default: -1 },
    }

    pub struct InitProducerIdResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode,
        producer_id: i64 { versions: 0.., default: -1 },
        producer_epoch: i16,
    }
}
