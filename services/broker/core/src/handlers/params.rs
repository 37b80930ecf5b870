//! The OpenAPI descriptions of the headers and bodies that several HTTP APIs share.
#![expect(dead_code, reason = "utoipa reads only the declarations")]

use std::collections::BTreeMap;

use utoipa::{IntoParams, ToSchema};

/// Arbitrary bytes.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
pub struct BinaryPayload(String);

/// A JSON document, which is stored byte for byte. Values other than objects are accepted too.
#[derive(ToSchema)]
#[schema(example = json!({"total": 42}))]
pub struct JsonPayload(BTreeMap<String, serde_json::Value>);

/// The header of a request that is safe to repeat.
#[derive(IntoParams)]
#[into_params(parameter_in = Header, rename_all = "kebab-case")]
pub struct RetryHeader {
    /// Optional: a retry of this request is safe without it.
    #[param(nullable = false)]
    idempotency_key: Option<String>,
}

/// The header of a request whose retries are deduplicated.
#[derive(IntoParams)]
#[into_params(parameter_in = Header, rename_all = "kebab-case")]
pub struct RetryKeyHeader {
    /// For 5 minutes, a retry with the same key returns the first result and has no second effect.
    #[param(nullable = false)]
    idempotency_key: Option<String>,
}
