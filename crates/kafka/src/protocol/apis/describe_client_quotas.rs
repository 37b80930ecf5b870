//! `DescribeClientQuotas` lists the client quotas that match a filter.

use crate::codec::{Float64, ResponseCode, structs};

structs! {
    pub struct DescribeClientQuotasRequest {
        components: Vec<ComponentData>,
        strict: bool,
    }

    pub struct ComponentData {
        entity_type: String,
        match_type: i8,
        r#match: Option<String>,
    }

    pub struct DescribeClientQuotasResponse {
        throttle_time_ms: i32,
        error_code: ResponseCode,
        error_message: Option<String>,
        entries: Option<Vec<EntryData>>,
    }

    pub struct EntryData {
        entity: Vec<EntityData>,
        values: Vec<ValueData>,
    }

    pub struct EntityData {
        entity_type: String,
        entity_name: Option<String>,
    }

    pub struct ValueData {
        key: String,
        value: Float64,
    }
}
