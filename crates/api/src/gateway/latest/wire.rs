//! The serialized form of a route.
//!
//! The released [`gateway::RouteMatch`] cannot grow. Newer conditions are therefore fields of
//! [`super::RouteSpec`] in Rust, and of `match` in JSON and TOML.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AuthSpec, FilesSpec, HealthCheckSpec, RespondSpec, StickySpec, UpstreamTls};
use crate::gateway::{self, Cors, HttpMethod, Name, Protocol, Redirect, Rewrite, RoutePolicy};

/// Conditions that a request must meet to use a route. An omitted condition matches everything.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RouteMatch {
    /// Host name without a port, case-insensitive. `*.example.org` matches all subdomains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    /// Path prefix in whole segments: `/shop` matches `/shop` and `/shop/x`, but not `/shopping`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(example = "/shop")]
    path_prefix: Option<String>,
    /// HTTP methods to match. `GET` includes `HEAD`. Default: all methods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    methods: Vec<HttpMethod>,
    /// Required request headers and their values; `*` matches any value. At most 16. Of two routes
    /// with the same host and path, the one with more header conditions wins.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    /// Several path prefixes, in place of `path_prefix`. At most 64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    path_prefixes: Vec<String>,
    /// Regular expression that the normalized path must also match. Anchor it with `^` and `$`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    path_regex: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RouteSpec {
    #[serde(rename = "match")]
    matches: RouteMatch,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    service: Option<Name>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    endpoints: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dns: Option<String>,
    #[serde(default)]
    protocol: Protocol,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    health_path: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    redirect: Option<Redirect>,
    #[serde(default)]
    strip_prefix: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rewrite: Option<Rewrite>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cors: Option<Cors>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    compress: bool,
    #[serde(default)]
    policy: RoutePolicy,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    exact_path: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    lenient_paths: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    max_body_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    idle_timeout_seconds: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failure_statuses: Option<Vec<u16>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sticky: Option<StickySpec>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tls: Option<UpstreamTls>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    health_check: Option<HealthCheckSpec>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    auth: Option<AuthSpec>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    respond: Option<RespondSpec>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    files: Option<FilesSpec>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    add_request_id: bool,
}

impl From<RouteSpec> for super::RouteSpec {
    fn from(spec: RouteSpec) -> Self {
        let RouteMatch { host, path_prefix, methods, headers, path_prefixes, path_regex } =
            spec.matches;
        Self {
            matches: gateway::RouteMatch { host, path_prefix, methods, headers },
            path_prefixes,
            path_regex,
            service: spec.service,
            endpoints: spec.endpoints,
            dns: spec.dns,
            protocol: spec.protocol,
            health_path: spec.health_path,
            redirect: spec.redirect,
            strip_prefix: spec.strip_prefix,
            rewrite: spec.rewrite,
            cors: spec.cors,
            compress: spec.compress,
            policy: spec.policy,
            exact_path: spec.exact_path,
            lenient_paths: spec.lenient_paths,
            max_body_bytes: spec.max_body_bytes,
            idle_timeout_seconds: spec.idle_timeout_seconds,
            failure_statuses: spec.failure_statuses,
            sticky: spec.sticky,
            tls: spec.tls,
            health_check: spec.health_check,
            auth: spec.auth,
            respond: spec.respond,
            files: spec.files,
            add_request_id: spec.add_request_id,
        }
    }
}

impl From<super::RouteSpec> for RouteSpec {
    fn from(spec: super::RouteSpec) -> Self {
        let gateway::RouteMatch { host, path_prefix, methods, headers } = spec.matches;
        Self {
            matches: RouteMatch {
                host,
                path_prefix,
                methods,
                headers,
                path_prefixes: spec.path_prefixes,
                path_regex: spec.path_regex,
            },
            service: spec.service,
            endpoints: spec.endpoints,
            dns: spec.dns,
            protocol: spec.protocol,
            health_path: spec.health_path,
            redirect: spec.redirect,
            strip_prefix: spec.strip_prefix,
            rewrite: spec.rewrite,
            cors: spec.cors,
            compress: spec.compress,
            policy: spec.policy,
            exact_path: spec.exact_path,
            lenient_paths: spec.lenient_paths,
            max_body_bytes: spec.max_body_bytes,
            idle_timeout_seconds: spec.idle_timeout_seconds,
            failure_statuses: spec.failure_statuses,
            sticky: spec.sticky,
            tls: spec.tls,
            health_check: spec.health_check,
            auth: spec.auth,
            respond: spec.respond,
            files: spec.files,
            add_request_id: spec.add_request_id,
        }
    }
}
