//! OpenAPI parameters and responses that several operations of the native API share.
//!
//! The doc comment of a field or a response is its description in the OpenAPI document.

#![expect(dead_code, reason = "the types only describe; handlers parse the requests themselves")]

use utoipa::{IntoParams, IntoResponses, ToSchema};

/// Raw bytes.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
pub(super) struct Binary(Vec<u8>);

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct KeyPath {
    /// The key, 1 to 4,096 bytes. It may contain slashes; percent-encode other special bytes.
    #[param(example = "color")]
    key: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct LeasePath {
    /// Lease ID, a decimal number.
    #[param(example = "4503599627370497")]
    id: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct LockPath {
    /// Lock name, 1 to 512 bytes.
    #[param(example = "nightly-report")]
    name: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct ElectionPath {
    /// Election name, 1 to 512 bytes.
    #[param(example = "scheduler")]
    name: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct ServicePath {
    /// Service name: 1 to 128 letters, digits and `._-:@`.
    #[param(example = "web")]
    service: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct InstancePath {
    /// Instance name: 1 to 128 letters, digits and `._-:@`.
    #[param(example = "web-1")]
    instance: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TagQuery {
    /// Include only instances with this tag. Repeat it to require several tags.
    tag: Option<Vec<String>>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct HealthyQuery {
    /// Include only instances with the status `passing`. Default: false.
    healthy: Option<bool>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ConsistencyQuery {
    /// `linearizable` (default) or its synonym `strong`, or `serializable` to read this node's
    /// local state, which may be stale.
    consistency: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AlwaysLinearizable {
    /// `linearizable`, `strong` or `serializable`. The result is linearizable in each case.
    consistency: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct RenewalKey {
    /// Optional, because a renewal is safe to retry. Every request renews the TTL.
    #[param(rename = "Idempotency-Key", nullable = false)]
    key: Option<String>,
}

/// `idempotency-mismatch`: the key was used for a different request.
#[derive(IntoResponses)]
#[response(status = 422)]
pub(super) struct IdempotencyMismatch;

/// `service-not-found`: the instance is not registered or has expired.
#[derive(IntoResponses)]
#[response(status = 404)]
pub(super) struct InstanceNotFound;
