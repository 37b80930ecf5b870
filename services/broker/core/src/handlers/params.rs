//! The parameters, and the OpenAPI descriptions of the headers and bodies, that several HTTP APIs share.
#![expect(dead_code, reason = "utoipa reads only the declarations")]

use std::collections::BTreeMap;

use messaging::ids::Name;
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

/// The name of a queue or exchange: any 1 to 255 bytes of UTF-8.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct ExtendedName(pub Name);

impl TryFrom<String> for ExtendedName {
    type Error = messaging::ids::InvalidExtendedName;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        Name::extended(name).map(Self)
    }
}
