//! RPC method definitions, which map a name to an HTTP request to a service.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Name;

/// An HTTP method. In an RPC call, `data` becomes the JSON body for `POST`, `PUT` and `PATCH`, and
/// the query string for the other methods.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "UPPERCASE")]
pub enum HttpMethod {
    /// `GET`: `data` becomes the query.
    Get,
    /// `HEAD`: `data` becomes the query.
    Head,
    /// `POST`, the default: `data` becomes the body.
    #[default]
    Post,
    /// `PUT`: `data` becomes the body.
    Put,
    /// `PATCH`: `data` becomes the body.
    Patch,
    /// `DELETE`: `data` becomes the query.
    Delete,
    /// `OPTIONS`: `data` becomes the query.
    Options,
}

impl HttpMethod {
    /// Returns the HTTP method name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Head => "HEAD",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
            Self::Options => "OPTIONS",
        }
    }

    /// Returns true if `data` is sent in the body instead of the query.
    pub const fn has_body(self) -> bool {
        matches!(self, Self::Post | Self::Put | Self::Patch)
    }
}

/// Definition of an RPC method: a name for one HTTP request to one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"service": "pricing", "path": "/v1/price/{sku}", "http_method": "GET"}))]
pub struct MethodSpec {
    /// Service to call: a name registered in the coordinator or configured under `[upstreams]`.
    #[schema(example = "pricing")]
    pub service: Name,
    /// Request path, at most 2,048 bytes. Each `{field}` is replaced with the percent-encoded value
    /// of that field of `data`.
    #[schema(example = "/v1/price/{sku}")]
    pub path: String,
    /// HTTP method of the request. Default: `POST`.
    #[serde(default)]
    pub http_method: HttpMethod,
    /// Timeout of a call in milliseconds, including retries: 1 to 120,000. Default: 15,000.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
    /// If true, the gateway may retry a call whose response was lost. By default this follows from
    /// `http_method`. A synchronous call with an `Idempotency-Key` header is always retryable. If
    /// false, an asynchronous call whose response was lost ends with `indeterminate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotent: Option<bool>,
    /// JSON Schema for `data` (draft 2020-12 unless `$schema` specifies another). The gateway
    /// rejects a call that does not match without contacting the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub data_schema: Option<serde_json::Value>,
}

/// Returns the default total timeout of methods and user routes.
pub const fn default_timeout_ms() -> u64 {
    15_000
}

/// An RPC method. A registered method also has all fields of `MethodSpec`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({
    "name": "price", "built_in": false, "service": "pricing", "path": "/v1/price/{sku}",
    "http_method": "GET", "timeout_ms": 15000
}))]
pub struct MethodView {
    /// Name that calls use in `method`.
    pub name: String,
    /// True if the method is built into the gateway. Built-in methods are read-only.
    pub built_in: bool,
    /// Description and input fields of a built-in method.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// Definition of a registered method: the fields of `MethodSpec`.
    #[serde(flatten)]
    #[schema(value_type = Object)]
    pub spec: Option<MethodSpec>,
}

/// All RPC methods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MethodList {
    /// Built-in methods, then registered methods sorted by name.
    pub methods: Vec<MethodView>,
    /// Validation errors, by method name, for stored definitions that this gateway cannot use. The
    /// last valid definition of such a method stays in effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub refused: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn method_spec_requires_only_service_and_path() {
        let spec: MethodSpec = serde_json::from_str(r#"{"service":"s","path":"/p"}"#).unwrap();
        assert_eq!(
            (spec.http_method, spec.timeout_ms, spec.idempotent),
            (HttpMethod::Post, 15_000, None)
        );
        let typo = serde_json::from_str::<MethodSpec>(r#"{"service":"s","path":"/p","methd":1}"#);
        assert!(typo.unwrap_err().to_string().contains("http_method"));
    }

    #[test]
    fn built_in_method_view_has_no_target() {
        let view = MethodView {
            name: "echo".into(),
            built_in: true,
            summary: Some("returns its input".into()),
            spec: None,
        };
        let json = serde_json::to_string(&view).unwrap();
        assert_eq!(json, r#"{"name":"echo","built_in":true,"summary":"returns its input"}"#);
    }
}
