//! Route definitions: match conditions, targets and rewrites.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{HttpMethod, Name, RoutePolicy};

/// Conditions that a request must meet to use a route. An omitted condition matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteMatch {
    /// Host name without a port, case-insensitive. `*.example.org` matches all subdomains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Path prefix in whole segments: `/shop` matches `/shop` and `/shop/x`, but not `/shopping`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(example = "/shop")]
    pub path_prefix: Option<String>,
    /// HTTP methods to match. `GET` includes `HEAD`. Default: all methods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub methods: Vec<HttpMethod>,
    /// Required request headers and their values; `*` matches any value. At most 16. Of two routes
    /// with the same host and path, the one with more header conditions wins.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
}

/// A service that receives a weighted share of a route's requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Share {
    /// Name of the service.
    pub service: Name,
    /// Relative weight: 0 to 1,000,000. The route's own target has the weight 100.
    pub weight: u32,
}

/// Traffic mirroring. The gateway discards the responses to mirrored requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Mirror {
    /// Service that receives the mirrored requests.
    pub service: Name,
    /// Percentage of requests to mirror: 1 to 100. Default: 100. Requests with a body over 64 KiB
    /// are not mirrored.
    #[serde(default = "hundred")]
    pub percent: u32,
}

const fn hundred() -> u32 {
    100
}

/// Headers to remove and to set. `Host`, `Content-Length` and hop-by-hop headers cannot be changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderChanges {
    /// Names of the headers to remove, applied before `set`. At most 16.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<String>,
    /// Headers to set, replacing existing values. At most 16.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub set: BTreeMap<String, String>,
}

impl HeaderChanges {
    /// Returns true if no header is removed or set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.set.is_empty()
    }
}

/// Changes that the gateway applies to proxied requests and responses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Rewrite {
    /// Replacement for the matched path prefix. Cannot be combined with `strip_prefix`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_prefix: Option<String>,
    /// `Host` header to send upstream. Default: the client's `Host` header.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Changes to the request headers.
    #[serde(skip_serializing_if = "HeaderChanges::is_empty")]
    pub request_headers: HeaderChanges,
    /// Changes to the response headers.
    #[serde(skip_serializing_if = "HeaderChanges::is_empty")]
    pub response_headers: HeaderChanges,
}

/// An HTTP redirect. Omitted URL parts are taken from the request. A request that already has the
/// target scheme and host falls through to the next route, unless `path_prefix` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Redirect {
    /// Target scheme: `http` or `https`. Its default port is used unless `host` includes a port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheme: Option<String>,
    /// Target host, optionally with a port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Replacement for the matched path prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_prefix: Option<String>,
    /// Status code: 301, 302, 303, 307 or 308. Default: 302.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
}

/// CORS policy of a route. The gateway handles preflight requests and replaces the upstream's CORS
/// response headers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Cors {
    /// Allowed origins, such as `https://shop.example`. At least one. `*` allows all origins and
    /// cannot be combined with `credentials`.
    pub origins: Vec<String>,
    /// Request headers that scripts may send. Default: any header.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<String>,
    /// Response headers that scripts may read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expose: Vec<String>,
    /// If true, browsers may send cookies and other credentials. Default: false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub credentials: bool,
    /// Time in seconds for which a browser may cache a preflight response. Default: 600.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u32>,
}

/// Protocol of upstream connections: `http1` (HTTP/1.1) or `http2` (required for gRPC).
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// HTTP/1.1: one request at a time on each connection.
    #[default]
    Http1,
    /// HTTP/2, with prior knowledge on plain connections and ALPN on TLS.
    Http2,
}

/// Definition of a route: match conditions and exactly one target (`service`, `endpoints`, `dns` or
/// `redirect`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({
    "match": {"path_prefix": "/shop"}, "endpoints": ["http://127.0.0.1:9000"], "strip_prefix": true
}))]
pub struct RouteSpec {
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
    /// Health check path of `endpoints` or `dns`, such as `/healthz`, requested every 5 seconds.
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
}

impl RouteSpec {
    /// The JSON names of the fields. [`super::latest::RouteSpec`] has more.
    pub const FIELDS: [&str; 12] = [
        "match",
        "service",
        "endpoints",
        "dns",
        "protocol",
        "health_path",
        "redirect",
        "strip_prefix",
        "rewrite",
        "cors",
        "compress",
        "policy",
    ];
}

/// Origin of a route: `coordinator` (shared by all gateways and managed through this API) or `file`
/// (this gateway's routes file; read-only in this API).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RouteSource {
    /// Stored in the coordinator, shared by all gateways and managed through this API.
    #[default]
    Coordinator,
    /// Defined in this gateway's routes file, and read-only in this API.
    File,
}

/// A route: its name, its source and all fields of `RouteSpec`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({
    "name": "shop", "source": "coordinator", "match": {"path_prefix": "/shop"},
    "endpoints": ["http://127.0.0.1:9000"], "protocol": "http1", "strip_prefix": true, "policy": {}
}))]
pub struct RouteView {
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
pub struct RouteList {
    /// Routes sorted by name.
    pub routes: Vec<RouteView>,
    /// Validation errors, by route name, for stored definitions that this gateway cannot use. The
    /// last valid definition of such a route stays in effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub refused: BTreeMap<String, String>,
}
