//! Authentication settings of a route.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::auth::Role;

/// Authentication of a route. A request must pass every check that is set, but only one of `tokens` and
/// `jwt`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AuthSpec {
    /// IP addresses and CIDR ranges of the only clients to admit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// IP addresses and CIDR ranges of clients to reject, even if `allow` has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deny: Vec<String>,
    /// Accept bearer tokens from the gateway's `auth.tokens_file`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tokens: Option<TokenAuthSpec>,
    /// Accept JSON Web Tokens as bearer tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jwt: Option<JwtAuthSpec>,
    /// Delegate the decision to an authentication service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forward: Option<ForwardAuthSpec>,
}

/// Requires a Quartet token whose prefixes cover the name of the route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TokenAuthSpec {
    /// Required role. Default: `read` for `GET`, `HEAD` and `OPTIONS`, and otherwise `write`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub role: Option<Role>,
}

/// Requires an unexpired JSON Web Token that is signed with RSA, ECDSA or Ed25519.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct JwtAuthSpec {
    /// URL of the issuer's public keys.
    pub jwks_url: String,
    /// Required value of `iss`.
    pub issuer: String,
    /// A value that `aud` must contain.
    pub audience: String,
    /// Tolerated clock difference for `exp` and `nbf`: 0 to 3,600. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leeway_seconds: Option<u64>,
    /// Age at which the keys are fetched again: 1 to 86,400. Default: 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refresh_seconds: Option<u64>,
}

/// Sends the headers of each request to an authentication service. A 2xx admits the request, and the
/// client receives a 3xx or 4xx.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ForwardAuthSpec {
    /// URL to send a `GET` to.
    pub url: String,
    /// Headers of a 2xx that the upstream receives, such as `x-user`. At most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<String>,
    /// Timeout of the check: 1 to 120,000. Default: 5,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
}
