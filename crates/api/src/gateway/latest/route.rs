//! The definition of a route, and the responses that contain it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AuthSpec, FilesSpec, HealthCheckSpec, RespondSpec, StickySpec, UpstreamTls, wire};
use crate::gateway::{
    self, Cors, Name, Protocol, Redirect, Rewrite, RouteMatch, RoutePolicy, RouteSource,
};
use crate::unknown_fields::WithUnknownFields;

/// A [`RouteSpec`] that also keeps the settings of newer gateways. Clients read and write routes as
/// this type.
pub type RouteDefinition = WithUnknownFields<RouteSpec>;

/// Definition of a route: match conditions and one target (`service`, `endpoints`, `dns`, `redirect`,
/// `respond` or `files`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[serde(from = "wire::RouteSpec", into = "wire::RouteSpec")]
#[schema(example = json!({
    "match": {"path_prefix": "/shop"}, "endpoints": ["http://127.0.0.1:9000"], "strip_prefix": true
}))]
#[non_exhaustive]
pub struct RouteSpec {
    /// Match conditions. A host or a path is required.
    #[serde(rename = "match")]
    #[schema(value_type = wire::RouteMatch)]
    pub matches: RouteMatch,
    /// The setting `match.path_prefixes`: several paths in place of `match.path_prefix`.
    #[serde(skip)]
    pub path_prefixes: Vec<String>,
    /// The setting `match.path_regex`: a regular expression that the path must also match.
    #[serde(skip)]
    pub path_regex: Option<String>,
    /// Target service: a name registered in the coordinator or configured under `[upstreams]`.
    #[serde(default)]
    pub service: Option<Name>,
    /// Target endpoints, each `http://host:port` or `https://host:port`. At most 64.
    #[serde(default)]
    pub endpoints: Vec<String>,
    /// Target DNS name, as `host:port` or `https://host:port`. Each of its addresses is an
    /// endpoint. The gateway resolves the name every 5 seconds.
    #[serde(default)]
    pub dns: Option<String>,
    /// Protocol of `endpoints` or `dns`. Default: `http1`.
    #[serde(default)]
    pub protocol: Protocol,
    /// Health check path of `endpoints` or `dns`, such as `/healthz`.
    /// Default: no active health checks.
    #[serde(default)]
    pub health_path: Option<String>,
    /// Redirect to return instead of proxying the request.
    #[serde(default)]
    pub redirect: Option<Redirect>,
    /// If true, removes the matched path prefix before forwarding. Default: false.
    #[serde(default)]
    pub strip_prefix: bool,
    /// Path, host and header rewrites.
    #[serde(default)]
    pub rewrite: Option<Rewrite>,
    /// CORS policy. If omitted, CORS requests and headers pass through unchanged.
    #[serde(default)]
    pub cors: Option<Cors>,
    /// If true, gzips uncompressed responses over 1 KiB for clients that accept gzip. Images and
    /// event streams are not compressed. Default: false.
    #[serde(default)]
    pub compress: bool,
    /// Timeouts, retries, load balancing and limits.
    #[serde(default)]
    pub policy: RoutePolicy,
    /// If true, the route matches only the path `match.path_prefix` itself. Default: false.
    #[serde(default)]
    pub exact_path: bool,
    /// If true, paths may contain `//`, a backslash and `%5C`. Default: false.
    #[serde(default)]
    pub lenient_paths: bool,
    /// Maximum size of a request body in bytes. At least 1. Default: `limits.max_body_bytes`.
    #[serde(default)]
    pub max_body_bytes: Option<u64>,
    /// Time in seconds for which a request body, a response or a tunnel may make no progress: 1 to
    /// 86,400. Default: the gateway's settings.
    #[serde(default)]
    pub idle_timeout_seconds: Option<u64>,
    /// Statuses that count against an endpoint's circuit breaker: 400 to 599. Default: 502, 503 and 504.
    #[serde(default)]
    pub failure_statuses: Option<Vec<u16>>,
    /// Session affinity. Default: none.
    #[serde(default)]
    pub sticky: Option<StickySpec>,
    /// TLS settings for the `https` URLs in `endpoints` or `dns`.
    #[serde(default)]
    pub tls: Option<UpstreamTls>,
    /// Settings of the active health checks.
    #[serde(default)]
    pub health_check: Option<HealthCheckSpec>,
    /// Authentication. Default: the route is open.
    #[serde(default)]
    pub auth: Option<AuthSpec>,
    /// Fixed response to return instead of proxying the request.
    #[serde(default)]
    pub respond: Option<RespondSpec>,
    /// Static files to serve. If the route also has `service`, `endpoints` or `dns`, that target receives
    /// the requests for which there is no file.
    #[serde(default)]
    pub files: Option<FilesSpec>,
    /// If true, each request gets an `X-Request-ID`, which the response and the access log also have.
    /// Default: false.
    #[serde(default)]
    pub add_request_id: bool,
}

impl RouteSpec {
    /// Returns the path prefixes that the route matches, which is `/` if it names none.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        let default = self.path_prefixes.is_empty().then_some("/");
        let single = self.matches.path_prefix.as_deref().or(default);
        single.into_iter().chain(self.path_prefixes.iter().map(String::as_str))
    }

    /// Returns true if the route forwards requests to `service`, `endpoints` or `dns`.
    #[must_use]
    pub fn has_upstream(&self) -> bool {
        self.service.is_some() || !self.endpoints.is_empty() || self.dns.is_some()
    }

    /// Returns the settings that the released type can express.
    #[must_use]
    pub fn to_released(&self) -> gateway::RouteSpec {
        gateway::RouteSpec {
            matches: self.matches.clone(),
            service: self.service.clone(),
            endpoints: self.endpoints.clone(),
            dns: self.dns.clone(),
            protocol: self.protocol,
            health_path: self.health_path.clone(),
            redirect: self.redirect.clone(),
            strip_prefix: self.strip_prefix,
            rewrite: self.rewrite.clone(),
            cors: self.cors.clone(),
            compress: self.compress,
            policy: self.policy.clone(),
        }
    }
}

/// A route: its name, its source and all fields of `RouteSpec`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({
    "name": "shop", "source": "coordinator", "match": {"path_prefix": "/shop"},
    "endpoints": ["http://127.0.0.1:9000"], "protocol": "http1", "strip_prefix": true, "policy": {}
}))]
#[non_exhaustive]
pub struct RouteView {
    /// Name of the route.
    pub name: String,
    /// Origin of the route.
    #[serde(default)]
    pub source: RouteSource,
    /// Definition of the route: the fields of `RouteSpec`.
    #[serde(flatten)]
    #[schema(value_type = Object)]
    pub spec: RouteDefinition,
}

impl RouteView {
    /// Creates the view of a route.
    #[must_use]
    pub fn new(name: impl Into<String>, source: RouteSource, spec: RouteSpec) -> Self {
        Self { name: name.into(), source, spec: spec.into() }
    }
}

/// All routes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RouteList {
    /// Routes sorted by name.
    pub routes: Vec<RouteView>,
    /// Validation errors, by route name, for stored definitions that this gateway cannot use. The
    /// last valid definition of such a route stays in effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub refused: BTreeMap<String, String>,
}

type Decoder<T> = fn(serde_json::Value) -> Result<WithUnknownFields<T>, serde_json::Error>;

/// Compiles the gateway's largest decoders in this crate, which is optimized for size. Other crates use
/// these copies, because the function is never inlined.
#[expect(dead_code, reason = "only the compiler reads it")]
static SHARED_DECODERS: (Decoder<RouteSpec>, Decoder<gateway::MethodSpec>) =
    (WithUnknownFields::from_value, WithUnknownFields::from_value);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;
    use utoipa::PartialSchema;

    use super::*;

    fn field_names<T: PartialSchema>() -> BTreeSet<String> {
        json!(T::schema())["properties"].as_object().unwrap().keys().cloned().collect()
    }

    #[test]
    fn released_type_is_subset_and_reads_views_with_new_fields() {
        let released = field_names::<gateway::RouteSpec>();
        assert_eq!(released, gateway::RouteSpec::FIELDS.map(str::to_owned).into());
        assert!(released.is_subset(&field_names::<RouteSpec>()));

        let spec = json!({ "match": { "host": "a" }, "service": "s", "auth": { "tokens": {} } });
        let spec: RouteSpec = serde_json::from_value(spec).unwrap();
        let view = json!(RouteView::new("r", RouteSource::File, spec.clone()));
        let view: gateway::RouteView = serde_json::from_value(view).unwrap();
        assert_eq!(view.spec, spec.to_released());
    }

    #[test]
    fn view_from_newer_gateway_survives_edit() {
        let mut sent = json!({
            "name": "shop", "source": "coordinator", "service": "s", "protocol": "http1",
            "strip_prefix": false, "match": { "host": "a", "query": "b" }, "cache": { "seconds": 5 },
            "policy": { "split": [{ "service": "t", "weight": 1, "zone": "z" }] },
            "auth": { "tokens": { "scope": "x" }, "mtls": {} },
        });
        let mut view: RouteView = serde_json::from_value(sent.clone()).unwrap();
        view.spec.policy.retries = Some(1);
        sent["policy"]["retries"] = json!(1);
        assert_eq!(json!(view), sent);
    }

    #[test]
    fn spec_rejects_misspelled_field() {
        let spec = json!({ "match": { "host": "a" }, "service": "s", "auth": { "token": {} } });
        let error = serde_json::from_value::<RouteSpec>(spec).unwrap_err();
        assert!(error.to_string().starts_with("unknown field `token`"), "{error}");
    }
}
