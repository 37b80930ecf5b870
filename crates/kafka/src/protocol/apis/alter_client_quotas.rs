//! `AlterClientQuotas` sets or removes client quotas.

use crate::codec::{Float64, ResponseCode, structs};

structs! {
    pub struct AlterClientQuotasRequest {
        entries: Vec<EntryData>,
        validate_only: bool,
    }

    pub struct EntryData {
        entity: Vec<EntityData>,
        ops: Vec<OpData>,
    }

    pub struct EntityData {
        entity_type: String,
        entity_name: Option<String>,
    }

    pub struct OpData {
        key: String,
        value: Float64,
        remove: bool,
    }

    pub struct AlterClientQuotasResponse {
        throttle_time_ms: i32,
        entries: Vec<EntryResult>,
    }

    pub struct EntryResult {
        error_code: ResponseCode,
        error_message: Option<String>,
        entity: Vec<EntityData>,
    }
}
