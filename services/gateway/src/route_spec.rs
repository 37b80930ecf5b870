//! The definition of a route, as the API and the routes file accept it.
//!
//! [`api::gateway::RouteSpec`] is released and cannot gain a field, so this is its superset.
//!
//! **Invariant:** a new setting is a top-level field. Released clients ignore an unknown field of a route
//! only at that level.

use std::collections::BTreeMap;

use api::auth::Role;
use api::gateway::{Cors, Name, Protocol, Redirect, Rewrite, RouteMatch, RoutePolicy, RouteSource};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Definition of a route: match conditions and exactly one target (`service`, `endpoints`, `dns` or
/// `redirect`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({
    "match": {"path_prefix": "/shop"}, "endpoints": ["http://127.0.0.1:9000"], "strip_prefix": true
}))]
pub(crate) struct RouteSpec {
    /// Match conditions. At least `host` or `path_prefix` is required.
    #[serde(rename = "match")]
    pub matches: RouteMatch,
    /// Target service: a name registered in the coordinator or configured under `[upstreams]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<Name>,
    /// Target endpoints, each `http://host:port` or `https://host:port`. At most 64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
    /// Target DNS name, as `host:port` or `https://host:port`. Each of its addresses is an
    /// endpoint. The gateway resolves the name every 5 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<String>,
    /// Protocol of `endpoints` or `dns`. Default: `http1`.
    #[serde(default)]
    pub protocol: Protocol,
    /// Health check path of `endpoints` or `dns`, such as `/healthz`.
    /// Default: no active health checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_path: Option<String>,
    /// Redirect to return instead of proxying the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<Redirect>,
    /// If true, removes the matched path prefix before forwarding. Default: false.
    #[serde(default)]
    pub strip_prefix: bool,
    /// Path, host and header rewrites.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrite: Option<Rewrite>,
    /// CORS policy. If omitted, CORS requests and headers pass through unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cors: Option<Cors>,
    /// If true, gzips uncompressed responses over 1 KiB for clients that accept gzip. Images and
    /// event streams are not compressed. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compress: bool,
    /// Timeouts, retries, load balancing and limits.
    #[serde(default)]
    pub policy: RoutePolicy,
    /// If true, the route matches only the path `match.path_prefix` itself. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exact_path: bool,
    /// If true, paths may contain `//`, a backslash and `%5C`. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lenient_paths: bool,
    /// Maximum size of a request body in bytes. At least 1. Default: `limits.max_body_bytes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_body_bytes: Option<u64>,
    /// Time in seconds for which a request body, a response or a tunnel may make no progress: 1 to
    /// 86,400. Default: the gateway's settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_timeout_seconds: Option<u64>,
    /// Statuses that count against an endpoint's circuit breaker: 400 to 599. Default: 502, 503 and 504.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_statuses: Option<Vec<u16>>,
    /// Session affinity. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sticky: Option<StickySpec>,
    /// TLS settings for the `https` URLs in `endpoints` or `dns`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<UpstreamTls>,
    /// Settings of the active health checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_check: Option<HealthCheckSpec>,
    /// Authentication. Default: the route is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth: Option<AuthSpec>,
}

impl RouteSpec {
    /// Returns the route's match, targets and policy as the released type.
    pub(crate) fn to_released(&self) -> api::gateway::RouteSpec {
        let Self { matches, service, endpoints, dns, redirect, policy, .. } = self.clone();
        api::gateway::RouteSpec {
            matches,
            service,
            endpoints,
            dns,
            redirect,
            policy,
            ..Default::default()
        }
    }
}

/// Keeps a client on one endpoint for as long as that is healthy, whatever its load. Without `cookie` or
/// `header`, the client's IP address selects the endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StickySpec {
    /// Name of a cookie that the gateway sets. Its client stays when endpoints are added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cookie: Option<String>,
    /// Lifetime of the cookie. Default: until the browser closes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u32>,
    /// Request header whose value selects the endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
}

/// TLS settings of a route's endpoints. The files are on each gateway, and are reloaded when they change.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(deny_unknown_fields)]
pub(crate) struct UpstreamTls {
    /// PEM file with the only CAs to trust. Default: the system's CAs and `pool.ca_file`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
    /// PEM file with the only certificates to accept, whatever their names and dates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pinned_certificate_file: Option<String>,
    /// Host name to request (SNI) and to verify. Default: the host of the endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// PEM file with a client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_file: Option<String>,
    /// PEM file with the private key of the client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<String>,
}

/// Settings of a route's active health checks, which request `health_path` or call `grpc_service`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct HealthCheckSpec {
    /// Service to check with `grpc.health.v1.Health/Check`; empty for the whole server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc_service: Option<String>,
    /// `Host` of a check. Default: `rewrite.host`, an exact `match.host`, or the endpoint's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Time between checks: 100 to 3,600,000. Default: 5,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    /// Timeout of a check, at most the interval. Default: 2,000 or the interval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Statuses that pass. Default: 200 to 399.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub statuses: Vec<u16>,
}

/// Authentication of a route. A request must pass every check that is set, but only one of `tokens` and
/// `jwt`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AuthSpec {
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
pub(crate) struct TokenAuthSpec {
    /// Required role. Default: `read` for `GET`, `HEAD` and `OPTIONS`, and otherwise `write`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub role: Option<Role>,
}

/// Requires an unexpired JSON Web Token that is signed with RSA, ECDSA or Ed25519.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct JwtAuthSpec {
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
pub(crate) struct ForwardAuthSpec {
    /// URL to send a `GET` to.
    pub url: String,
    /// Headers of a 2xx that the upstream receives, such as `x-user`. At most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<String>,
    /// Timeout of the check: 1 to 120,000. Default: 5,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
}

impl ForwardAuthSpec {
    pub(crate) fn header_names(&self) -> impl Iterator<Item = http::HeaderName> {
        self.headers.iter().filter_map(|name| name.parse().ok())
    }
}

/// A route: its name, its source and all fields of `RouteSpec`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({
    "name": "shop", "source": "coordinator", "match": {"path_prefix": "/shop"},
    "endpoints": ["http://127.0.0.1:9000"], "protocol": "http1", "strip_prefix": true, "policy": {}
}))]
pub(crate) struct RouteView {
    /// Name of the route.
    pub name: String,
    /// Origin of the route.
    #[serde(default)]
    pub source: RouteSource,
    /// Definition of the route: the fields of `RouteSpec`.
    #[serde(flatten)]
    #[schema(value_type = Object)]
    pub spec: RouteSpec,
}

/// All routes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct RouteList {
    /// Routes sorted by name.
    pub routes: Vec<RouteView>,
    /// Validation errors, by route name, for stored definitions that this gateway cannot use. The
    /// last valid definition of such a route stays in effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub refused: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn released_type_is_subset_and_reads_views_with_new_fields() {
        let fields = |schema| json!(schema)["properties"].as_object().cloned().unwrap();
        let own = fields(<RouteSpec as utoipa::PartialSchema>::schema());
        let released = fields(<api::gateway::RouteSpec as utoipa::PartialSchema>::schema());
        assert!(released.len() > 10 && released.keys().all(|field| own.contains_key(field)));

        let spec = json!({ "match": { "host": "a" }, "service": "s", "auth": { "tokens": {} } });
        let spec = serde_json::from_value(spec).unwrap();
        let view = json!(RouteView { name: "r".into(), source: RouteSource::File, spec });
        let view: api::gateway::RouteView = serde_json::from_value(view).unwrap();
        assert_eq!(view.spec.matches.host.unwrap(), "a");
    }
}
