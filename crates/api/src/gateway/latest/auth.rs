//! Authentication settings of a route.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::auth::Role;

/// Authentication of a route. A request must pass every check that is set, but only one of `tokens`,
/// `jwt` and `basic`.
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
    /// Accept JSON Web Tokens, as bearer tokens or in a cookie.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jwt: Option<JwtAuthSpec>,
    /// Delegate the decision to an authentication service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forward: Option<ForwardAuthSpec>,
    /// Accept a user name and a password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub basic: Option<BasicAuthSpec>,
}

/// Requires HTTP basic authentication (RFC 7617).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BasicAuthSpec {
    /// The bcrypt hash of each user's password, by user name: 1 to 1,000 users. Responses have `(hidden)`
    /// in place of a hash. In a request, that value keeps the user's stored hash.
    pub users: BTreeMap<String, String>,
    /// Realm of the challenge. Default: `restricted`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub realm: Option<String>,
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
    /// A value that `aud` must contain. For an access token of Amazon Cognito, which has no `aud`, it is
    /// the required value of `client_id`.
    pub audience: String,
    /// Further values that are accepted in place of `audience`. At most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub additional_audiences: Vec<String>,
    /// Further issuers, each with its own keys. At most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub additional_issuers: Vec<JwtIssuerSpec>,
    /// Name of a cookie that has the token if the request has no `Authorization` header. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cookie: Option<String>,
    /// Size limit of `x-quartet-auth-claims`: 0 to 65,536. The upstream receives a larger payload only in
    /// the token. Default: the header is sent unless the upstream rejects its size, and with `cookie` only up
    /// to 8,192.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_claims_bytes: Option<u64>,
    /// Tolerated clock difference for `exp` and `nbf`: 0 to 3,600. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leeway_seconds: Option<u64>,
    /// Interval between fetches of the keys: 1 to 86,400. Default: 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refresh_seconds: Option<u64>,
}

/// A further issuer whose tokens a route accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct JwtIssuerSpec {
    /// URL of the issuer's public keys.
    pub jwks_url: String,
    /// Value of `iss` in the issuer's tokens.
    pub issuer: String,
    /// The only audiences to accept from this issuer: 1 to 16. Default: the route's `audience` and
    /// `additional_audiences`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audiences: Option<Vec<String>>,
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
    /// Names of the cookies of a 2xx that the client receives. A name may end in `*`. At most 16.
    /// Default: all cookies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cookies: Option<Vec<String>>,
    /// Timeout of the check: 1 to 120,000. Default: 5,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
}
