//! RPC calls and their results.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// An RPC call.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RpcRequest {
    /// Correlation ID chosen by the client, as a string or a number. The response echoes it, or
    /// contains `null` if it is omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "42")]
    pub id: Option<RpcId>,
    /// Name of a built-in or registered method.
    #[schema(example = "echo")]
    pub method: String,
    /// Input of the method: any JSON value. When it becomes a request body, the service receives it
    /// byte for byte.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub data: Option<Box<RawValue>>,
    /// `http` or `https` URL to which the gateway also posts the result. Requires `Prefer:
    /// respond-async`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(example = "https://shop.example/callbacks")]
    pub callback: Option<String>,
    /// Standard Webhooks signing secret for the callback: `whsec_` followed by 24 to 64 bytes in
    /// base64. If omitted, the gateway generates one and returns it in the 202 response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callback_secret: Option<String>,
}

/// Maximum number of calls in one batch.
pub const MAX_CALLS: usize = 100;

/// A client-chosen correlation ID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a string or a number")]
pub enum RpcId {
    /// Any text.
    Text(String),
    /// Any JSON number.
    Number(serde_json::Number),
}

/// Outcome of a call: `ok` if the method succeeded, `error` if it failed or could not be called.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RpcStatus {
    /// The method succeeded.
    Ok,
    /// The call failed; see `error` and `code`.
    Error,
}

/// The result of an RPC call.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({
    "id": "42", "status": "ok", "data": {"greeting": "hello"}, "error": null,
    "timestamp": "2026-01-31T12:00:00.000Z"
}))]
pub struct RpcResponse {
    /// The `id` of the request, or `null` if the request had none.
    #[schema(value_type = Option<String>)]
    pub id: Option<RpcId>,
    /// Outcome of the call.
    pub status: RpcStatus,
    /// The service's response body, also on errors: JSON unchanged, other text as a string, binary
    /// data as `{"base64": "..."}`, and an empty body as `null`.
    #[schema(value_type = Option<serde_json::Value>)]
    pub data: Option<Box<RawValue>>,
    /// Error message, or `null` on success.
    pub error: Option<String>,
    /// Problem code of the error, such as `method-not-found`. Absent on success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// Time at which the gateway produced the result, in RFC 3339 format (UTC).
    #[schema(example = "2026-01-31T12:00:00.000Z")]
    pub timestamp: String,
}

/// An asynchronous call that has no result yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RpcPending {
    /// ID of the call. Poll `GET /v1/rpc/{id}` for the result.
    #[schema(example = "4bf92f3577b34da6a3ce929d0e0e4736")]
    pub id: String,
    /// Always `pending`.
    #[schema(example = "pending")]
    pub status: String,
    /// The generated callback signing secret, if the request supplied none. Only the response that
    /// first stores the call contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callback_secret: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_preserved_byte_for_byte() {
        let call: RpcRequest =
            serde_json::from_str(r#"{"id":1,"method":"m","data":{"n": 1.0000000000000000000001}}"#)
                .unwrap();
        assert_eq!(call.data.unwrap().get(), r#"{"n": 1.0000000000000000000001}"#);
    }

    #[test]
    fn id_parses_only_from_string_or_number() {
        let id = |json: &str| serde_json::from_str::<RpcId>(json);
        assert_eq!(
            serde_json::to_string(&id("18446744073709551615").unwrap()).unwrap(),
            "18446744073709551615"
        );
        assert!(id(r#""a""#).is_ok());
        assert!(id("[1]").is_err());
        assert!(id("{}").is_err());
    }
}
