//! Validation of route definitions.

use std::collections::BTreeMap;

use api::address::{self, InvalidAddress};
use api::gateway::latest::RouteSpec;
use api::gateway::{
    Balance, BreakerSpec, Cors, HeaderChanges, MAX_ENDPOINTS, MAX_FIELDS, MAX_PATH_BYTES,
    MAX_RETRIES, MAX_SHARES, MAX_WEIGHT, Protocol, RateKey, Redirect, Rewrite, RoutePolicy,
};
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderName, HeaderValue};
use serde_json::Value;

use crate::message::target::{TargetError, check_route_path, normalize_path};
use crate::routing::application_settings::require;
use crate::routing::path_regex::PathRegex;
use crate::routing::patterns::{self, UnusablePattern};
use crate::routing::registry::{Document, Features};
use crate::routing::table::{RESERVED, exact_host, is_below};
use crate::routing::{application_settings, local_settings, password_hashes, placeholders, stored};
use crate::upstream::address::{InvalidEndpoint, parse_dns_name, parse_url};

const MAX_PATH_PREFIXES: usize = 64;
/// One day.
const MAX_ROUTE_TIMEOUT_MS: u64 = 86_400_000;

/// The reason why a route is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidRoute {
    #[error(
        "a route needs exactly one of `service`, `endpoints`, `dns`, `redirect`, `respond` and `files`; \
         `files` can also come with one of the first three"
    )]
    OneTarget,
    #[error(
        "endpoints: at most {MAX_ENDPOINTS} are allowed; register more as instances of a service"
    )]
    TooManyEndpoints,
    #[error(transparent)]
    Endpoint(#[from] InvalidEndpoint),
    #[error("{field}: invalid address `{text}`: {cause}")]
    Address { field: &'static str, text: String, cause: InvalidAddress },
    #[error("match needs a `host` or a `path_prefix`; use the prefix `/` to match all requests")]
    MatchesAll,
    #[error("match.host must be a host name without a port, optionally starting with `*.`")]
    Host,
    #[error("{field} must be `host` or `host:port`")]
    Authority { field: &'static str },
    #[error(
        "{field} must start with `/`, have at most {MAX_PATH_BYTES} bytes, and contain only visible \
         ASCII characters other than `?`, `#` and `{{`"
    )]
    Path { field: &'static str },
    #[error(transparent)]
    Pattern(#[from] UnusablePattern),
    #[error("{field}: {cause}")]
    AmbiguousPath { field: &'static str, cause: TargetError },
    #[error(
        "match.path_prefix: `{0}` is reserved by the gateway; choose another prefix, set \
         match.host to an exact host name, or give the gateway an admin_listen"
    )]
    Reserved(&'static str),
    #[error("`{field}` has no effect {reason}")]
    NoEffect { field: &'static str, reason: &'static str },
    #[error("policy.{field} must be 1 to {MAX_ROUTE_TIMEOUT_MS} ms")]
    Timeout { field: &'static str },
    #[error("policy.retries must be 0 to {MAX_RETRIES}")]
    Retries,
    #[error("{field}: `{name}` is not a valid header name")]
    HeaderName { field: &'static str, name: String },
    #[error("{field}: the value of `{name}` is not a valid header value")]
    HeaderValue { field: &'static str, name: String },
    #[error("{field}: the gateway manages the `{name}` header, so a route cannot change it")]
    ManagedHeader { field: &'static str, name: String },
    #[error("{field}: at most {MAX_FIELDS} headers are allowed")]
    TooManyHeaders { field: &'static str },
    #[error("rewrite.path_prefix and strip_prefix are mutually exclusive; remove one")]
    TwoPrefixes,
    #[error("redirect needs a `scheme`, `host` or `path_prefix`; otherwise it would loop")]
    RedirectLoop,
    #[error("{0}")]
    EndlessRedirect(String),
    #[error("match.path_regex: {0}")]
    Regex(String),
    #[error(
        "auth.basic.users.{user} must be a bcrypt hash with a cost of 4 to 17; create one with \
         `htpasswd -nB USER` and copy the part after the colon"
    )]
    PasswordHash { user: String },
    #[error("auth.basic.users.{user}: no hash is stored for this placeholder; give the real hash")]
    HiddenHash { user: String },
    #[error("redirect.{0}")]
    Redirect(&'static str),
    #[error(
        "cors.origins must list at least one origin, each `*` or a URL without a path, such as \
         https://shop.example"
    )]
    Origins,
    #[error("cors.credentials cannot be combined with the origin `*`; list the origins explicitly")]
    Credentials,
    #[error(
        "policy.rate_limit: `requests` and `burst` must be at least 1, and `per_seconds` 1 to 86400"
    )]
    Rate,
    #[error(
        "policy.breaker requires `endpoints` or `dns`; configure the breakers of named services in \
         the gateway's [breaker] settings"
    )]
    SharedBreaker,
    #[error("policy.breaker.{field} must be {min} to {max}")]
    Breaker { field: &'static str, min: u64, max: u64 },
    #[error("policy.max_in_flight must be at least 1")]
    InFlight,
    #[error(
        "policy.split: at most {MAX_SHARES} services, each with a weight of at most {MAX_WEIGHT}"
    )]
    Split,
    #[error("policy.mirror.percent must be 1 to 100")]
    Mirror,
    #[error("{field} must {requirement}")]
    Setting { field: &'static str, requirement: &'static str },
    /// The message starts with the name of the setting.
    #[error("{0}")]
    File(String),
}

impl Document for RouteSpec {
    /// A route that lost one of these conditions would match or admit too many requests.
    const STRICT_OBJECTS: &[&str] = &["match", "auth", "tls"];

    fn check(&self, features: Features) -> Result<(), String> {
        check(self, features).map_err(|error| error.to_string())
    }

    fn check_new(&self, features: Features) -> Result<(), String> {
        check_new_route(self, features).map_err(|error| error.to_string())?;
        patterns::check(self).map_err(|error| error.to_string())
    }

    fn warning(&self) -> Option<String> {
        let pattern = patterns::check(self).err().map(|pattern| pattern.to_string());
        pattern.or_else(|| placeholders::warnings(self).into_iter().next())
    }

    fn hide_secrets(json: &mut Value, before: Option<&Value>) {
        password_hashes::hide_in_plan(json, before);
    }

    fn restore_secrets(json: &mut Value, stored: &Value) -> bool {
        password_hashes::restore(json, stored)
    }

    fn to_stored(json: Value) -> Value {
        stored::wrap(json)
    }

    fn from_stored(json: Value) -> Value {
        stored::unwrap(json)
    }

    fn in_place_of(invalid: &Value) -> Option<Self> {
        stored::closed(invalid)
    }
}

/// Validates a route that is about to be stored, which has more rules than one that already exists.
fn check_new_route(spec: &RouteSpec, features: Features) -> Result<(), InvalidRoute> {
    check(spec, features)?;
    check_addresses(spec)?;
    application_settings::check_locally(spec, features)?;
    has_effect(spec)
}

/// Rejects hosts and ports that cannot exist. Applies only to new routes, because the other endpoints
/// of an existing one must keep working.
fn check_addresses(spec: &RouteSpec) -> Result<(), InvalidRoute> {
    let rewritten = spec.rewrite.as_ref().and_then(|rewrite| rewrite.host.as_ref());
    let redirected = spec.redirect.as_ref().and_then(|redirect| redirect.host.as_ref());
    let endpoints = spec.endpoints.iter().map(|url| ("endpoints", Some(url)));
    let others =
        [("dns", spec.dns.as_ref()), ("rewrite.host", rewritten), ("redirect.host", redirected)];
    for (field, text) in endpoints.chain(others) {
        let Some(text) = text else { continue };
        let checked = if text.contains("://") {
            address::check_url(text)
        } else {
            address::split(text).map(drop)
        };
        checked.map_err(|cause| InvalidRoute::Address { field, text: text.clone(), cause })?;
    }
    Ok(())
}

/// Rejects fields that would have no effect. Applies only to new routes, because existing ones may
/// have such fields and must keep working.
pub(crate) fn has_effect(spec: &RouteSpec) -> Result<(), InvalidRoute> {
    const SHARED: &str = "without `endpoints` or `dns`; for a named service, set it under [upstreams] or \
                          in the `meta` of each registered instance";
    const REDIRECT: &str = "with `redirect`, because redirected requests are not proxied";
    let policy = &spec.policy;
    let breaker = spec.policy.breaker.unwrap_or_default();
    let has_own = !spec.endpoints.is_empty() || spec.dns.is_some();
    let is_redirect = spec.redirect.is_some();
    let is_hashed = policy.balance == Some(Balance::ConsistentHash);
    let has_padded_header = spec.matches.headers.values().any(|value| value.trim_ascii() != value);
    let shortest = breaker.open_min_ms.unwrap_or_default();
    let reject_if = |has_no_effect: bool, field, reason| {
        if has_no_effect { Err(InvalidRoute::NoEffect { field, reason }) } else { Ok(()) }
    };
    reject_if(
        has_padded_header,
        "match.headers",
        "with whitespace around a value, which HTTP removes from every request",
    )?;
    reject_if(!has_own && spec.health_path.is_some(), "health_path", SHARED)?;
    reject_if(!has_own && spec.protocol != Protocol::default(), "protocol", SHARED)?;
    reject_if(is_redirect && *policy != RoutePolicy::default(), "policy", REDIRECT)?;
    reject_if(is_redirect && spec.rewrite.is_some(), "rewrite", REDIRECT)?;
    reject_if(is_redirect && spec.strip_prefix, "strip_prefix", REDIRECT)?;
    reject_if(is_redirect && spec.compress, "compress", REDIRECT)?;
    reject_if(
        policy.hash_header.is_some() && !is_hashed,
        "policy.hash_header",
        "without `\"balance\": \"consistent_hash\"`",
    )?;
    reject_if(
        breaker.open_max_ms.is_some_and(|longest| longest < shortest),
        "policy.breaker.open_max_ms",
        "below `open_min_ms`",
    )
}

/// Validates the constraints that the types cannot express.
pub(crate) fn check(spec: &RouteSpec, features: Features) -> Result<(), InvalidRoute> {
    let targets = [
        spec.service.is_some(),
        !spec.endpoints.is_empty(),
        spec.dns.is_some(),
        spec.redirect.is_some(),
        spec.respond.is_some(),
        spec.files.is_some() && !spec.has_upstream(),
    ];
    if targets.into_iter().filter(|is_set| *is_set).count() != 1 {
        return Err(InvalidRoute::OneTarget);
    }
    if spec.endpoints.len() > MAX_ENDPOINTS {
        return Err(InvalidRoute::TooManyEndpoints);
    }
    for url in &spec.endpoints {
        parse_url(url)?;
    }
    if let Some(name) = &spec.dns {
        parse_dns_name(name)?;
    }
    let has_path = spec.matches.path_prefix.is_some() || !spec.path_prefixes.is_empty();
    if spec.matches.host.is_none() && !has_path && spec.path_regex.is_none() {
        return Err(InvalidRoute::MatchesAll);
    }
    check_host_and_prefix(spec, features).map_err(|error| match patterns::check(spec) {
        // This error has the more specific remedy.
        Err(pattern) if !matches!(error, InvalidRoute::Reserved(_)) => pattern.into(),
        _ => error,
    })?;
    check_headers("match.headers", &spec.matches.headers)?;
    if let Some(path) = &spec.health_path {
        check_path("health_path", path)?;
    }
    if let Some(rewrite) = &spec.rewrite {
        check_rewrite(rewrite, spec.strip_prefix)?;
    }
    if let Some(redirect) = &spec.redirect {
        check_redirect(redirect)?;
    }
    if let Some(cors) = &spec.cors {
        check_cors(cors)?;
    }
    if let Some(breaker) = &spec.policy.breaker {
        if spec.endpoints.is_empty() && spec.dns.is_none() {
            return Err(InvalidRoute::SharedBreaker);
        }
        check_breaker(breaker)?;
    }
    check_policy(&spec.policy)?;
    local_settings::check(spec)?;
    application_settings::check(spec)
}

fn check_host_and_prefix(spec: &RouteSpec, features: Features) -> Result<(), InvalidRoute> {
    if let Some(host) = &spec.matches.host {
        check_host(host)?;
    }
    let may_be_reserved = features.has_admin_listener || exact_host(&spec.matches).is_some();
    let field = "match.path_prefixes";
    if let Some(prefix) = &spec.matches.path_prefix {
        require(spec.path_prefixes.is_empty(), field, "be omitted with match.path_prefix")?;
        check_path_prefix("match.path_prefix", prefix, may_be_reserved)?;
    }
    require(spec.path_prefixes.len() <= MAX_PATH_PREFIXES, field, "list at most 64 paths")?;
    for prefix in &spec.path_prefixes {
        patterns::check_path(field, prefix)?;
        check_path_prefix(field, prefix, may_be_reserved)?;
    }
    if let Some(regex) = &spec.path_regex {
        PathRegex::new(regex).map_err(InvalidRoute::Regex)?;
    }
    Ok(())
}

fn check_breaker(breaker: &BreakerSpec) -> Result<(), InvalidRoute> {
    const HOUR_MS: u64 = 3_600_000;
    let wide = |value: Option<u32>| value.map(u64::from);
    for (field, value, min, max) in [
        ("consecutive_failures", wide(breaker.consecutive_failures), 1, u32::MAX.into()),
        ("failure_percent", wide(breaker.failure_percent), 1, 100),
        ("slow_after_ms", breaker.slow_after_ms, 1, HOUR_MS),
        ("slow_percent", wide(breaker.slow_percent), 0, 100),
        ("open_min_ms", breaker.open_min_ms, 1, HOUR_MS),
        ("open_max_ms", breaker.open_max_ms, 1, HOUR_MS),
        ("ramp_ms", breaker.ramp_ms, 0, HOUR_MS),
    ] {
        if value.is_some_and(|value| !(min..=max).contains(&value)) {
            return Err(InvalidRoute::Breaker { field, min, max });
        }
    }
    Ok(())
}

fn check_policy(policy: &RoutePolicy) -> Result<(), InvalidRoute> {
    for (field, value) in
        [("timeout_ms", policy.timeout_ms), ("per_try_timeout_ms", policy.per_try_timeout_ms)]
    {
        if value.is_some_and(|ms| !(1..=MAX_ROUTE_TIMEOUT_MS).contains(&ms)) {
            return Err(InvalidRoute::Timeout { field });
        }
    }
    if policy.retries.is_some_and(|retries| retries > MAX_RETRIES) {
        return Err(InvalidRoute::Retries);
    }
    if let Some(name) = &policy.hash_header {
        header_name("policy.hash_header", name)?;
    }
    if let Some(rate) = &policy.rate_limit {
        if rate.requests == 0 || rate.burst == Some(0) || !(1..=86_400).contains(&rate.per_seconds)
        {
            return Err(InvalidRoute::Rate);
        }
        if let RateKey::Header(name) = &rate.by {
            header_name("policy.rate_limit.by.header", name)?;
        }
    }
    if policy.max_in_flight == Some(0) {
        return Err(InvalidRoute::InFlight);
    }
    let fits = policy.split.iter().all(|share| share.weight <= MAX_WEIGHT);
    if policy.split.len() > MAX_SHARES || !fits {
        return Err(InvalidRoute::Split);
    }
    match &policy.mirror {
        Some(mirror) if !(1..=100).contains(&mirror.percent) => Err(InvalidRoute::Mirror),
        _ => Ok(()),
    }
}

fn check_rewrite(rewrite: &Rewrite, strip_prefix: bool) -> Result<(), InvalidRoute> {
    if let Some(prefix) = &rewrite.path_prefix {
        if strip_prefix {
            return Err(InvalidRoute::TwoPrefixes);
        }
        check_path("rewrite.path_prefix", prefix)?;
    }
    if let Some(host) = &rewrite.host {
        check_authority("rewrite.host", host)?;
    }
    check_header_changes("rewrite.request_headers", &rewrite.request_headers)?;
    check_header_changes("rewrite.response_headers", &rewrite.response_headers)
}

fn check_redirect(redirect: &Redirect) -> Result<(), InvalidRoute> {
    let Redirect { scheme, host, path_prefix, status } = redirect;
    if scheme.is_none() && host.is_none() && path_prefix.is_none() {
        return Err(InvalidRoute::RedirectLoop);
    }
    if !matches!(scheme.as_deref(), None | Some("http" | "https")) {
        return Err(InvalidRoute::Redirect("scheme must be http or https"));
    }
    if !matches!(status, None | Some(301..=303 | 307 | 308)) {
        return Err(InvalidRoute::Redirect("status must be 301, 302, 303, 307 or 308"));
    }
    if let Some(host) = host {
        check_authority("redirect.host", host)?;
    }
    if let Some(prefix) = path_prefix {
        check_path("redirect.path_prefix", prefix)?;
    }
    Ok(())
}

/// Returns true for `*`, and for a URL with only a scheme, a host and a port.
fn is_origin(text: &str) -> bool {
    if text == "*" {
        return true;
    }
    // `Uri` reports the path `/` also if the text has none, so the text itself is checked for it.
    if text.ends_with('/') || text.contains('@') {
        return false;
    }
    let Ok(uri) = text.parse::<http::Uri>() else { return false };
    uri.scheme().is_some() && uri.path_and_query().is_none_or(|path| path == "/")
}

fn check_cors(cors: &Cors) -> Result<(), InvalidRoute> {
    if cors.origins.is_empty() || !cors.origins.iter().all(|origin| is_origin(origin)) {
        return Err(InvalidRoute::Origins);
    }
    if cors.credentials && cors.origins.iter().any(|origin| origin == "*") {
        return Err(InvalidRoute::Credentials);
    }
    for (field, names) in [("cors.headers", &cors.headers), ("cors.expose", &cors.expose)] {
        for name in names {
            header_name(field, name)?;
        }
    }
    Ok(())
}

/// Validates a host with an optional port.
pub(super) fn check_authority(field: &'static str, text: &str) -> Result<(), InvalidRoute> {
    let parsed = text.parse::<http::uri::Authority>();
    if parsed.is_ok() && !text.contains('@') {
        Ok(())
    } else {
        Err(InvalidRoute::Authority { field })
    }
}

pub(super) fn check_header_changes(
    field: &'static str,
    changes: &HeaderChanges,
) -> Result<(), InvalidRoute> {
    if changes.remove.len() > MAX_FIELDS {
        return Err(InvalidRoute::TooManyHeaders { field });
    }
    check_headers(field, &changes.set)?;
    for name in changes.remove.iter().chain(changes.set.keys()) {
        // The gateway controls framing: a wrong length would allow request smuggling.
        let framing = [CONNECTION, CONTENT_LENGTH, HOST, TE, TRAILER, TRANSFER_ENCODING, UPGRADE];
        if framing.contains(&header_name(field, name)?) {
            return Err(InvalidRoute::ManagedHeader { field, name: name.clone() });
        }
    }
    Ok(())
}

fn check_headers(
    field: &'static str,
    headers: &BTreeMap<String, String>,
) -> Result<(), InvalidRoute> {
    if headers.len() > MAX_FIELDS {
        return Err(InvalidRoute::TooManyHeaders { field });
    }
    for (name, value) in headers {
        header_name(field, name)?;
        if HeaderValue::from_bytes(value.as_bytes()).is_err() {
            return Err(InvalidRoute::HeaderValue { field, name: name.clone() });
        }
    }
    Ok(())
}

pub(super) fn header_name(field: &'static str, name: &str) -> Result<HeaderName, InvalidRoute> {
    name.parse()
        .map_err(|_| InvalidRoute::HeaderName { field, name: name.chars().take(40).collect() })
}

fn check_host(host: &str) -> Result<(), InvalidRoute> {
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_ipv6 = name.starts_with('[') && name.ends_with(']');
    let is_allowed = |byte: u8| {
        byte.is_ascii_alphanumeric() || b".-[]".contains(&byte) || (is_ipv6 && byte == b':')
    };
    if (1..=253).contains(&name.len()) && name.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err(InvalidRoute::Host)
    }
}

fn check_path_prefix(
    field: &'static str,
    prefix: &str,
    may_be_reserved: bool,
) -> Result<(), InvalidRoute> {
    check_path(field, prefix)?;
    let prefix =
        normalize_path(prefix).map_err(|cause| InvalidRoute::AmbiguousPath { field, cause })?;
    match RESERVED.iter().find(|reserved| is_below(&prefix, reserved)) {
        Some(reserved) if !may_be_reserved => Err(InvalidRoute::Reserved(reserved)),
        _ => Ok(()),
    }
}

fn check_path(field: &'static str, path: &str) -> Result<(), InvalidRoute> {
    let plain = path.bytes().all(|c| c.is_ascii_graphic()) && !path.contains(['?', '#', '{']);
    if !path.starts_with('/') || path.len() > MAX_PATH_BYTES || !plain {
        return Err(InvalidRoute::Path { field });
    }
    check_route_path(path).map_err(|cause| InvalidRoute::AmbiguousPath { field, cause })?;
    if path.split('/').any(|segment| matches!(segment, "." | "..")) {
        return Err(InvalidRoute::AmbiguousPath { field, cause: TargetError::DotSegment });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_json(json: &str) -> Result<(), InvalidRoute> {
        check(&serde_json::from_str(json).unwrap(), Features::default())
    }

    #[test]
    fn route_needs_valid_match_and_one_target() {
        for valid in [
            r#"{"match":{"path_prefix":"/shop"},"service":"shop"}"#,
            r#"{"match":{"host":"*.example.org"},"endpoints":["http://127.0.0.1:1"]}"#,
            r#"{"match":{"host":"[::1]"},"service":"shop","policy":{"retries":0,"timeout_ms":1}}"#,
            r#"{"match":{"host":"a"},"redirect":{"host":"b:8080","status":308}}"#,
            r#"{"match":{"host":"a","path_prefix":"/v1"},"service":"shop"}"#,
            r#"{"match":{"host":"a"},"dns":"shop.svc:8080","policy":{"breaker":{"slow_percent":0}}}"#,
            r#"{"match":{"host":"a","headers":{"x-new":"*"}},"service":"s",
                "rewrite":{"path_prefix":"/v2","host":"b","request_headers":{"set":{"x-a":"1"}}},
                "cors":{"origins":["https://a.example:8443"],"credentials":true},
                "policy":{"rate_limit":{"requests":5,"by":{"header":"x-user"}},"hedge":true,
                "split":[{"service":"t","weight":5}],"mirror":{"service":"u"},"balance":"consistent_hash"}}"#,
        ] {
            assert_eq!(check_json(valid), Ok(()), "{valid}");
        }
        for bad in [
            r#"{"match":{"path_prefix":"/shop"}}"#,
            r#"{"match":{"path_prefix":"/s"},"service":"s","endpoints":["http://127.0.0.1:1"]}"#,
            r#"{"match":{},"service":"shop"}"#,
            r#"{"match":{"path_prefix":"shop"},"service":"shop"}"#,
            r#"{"match":{"path_prefix":"/a//b"},"service":"shop"}"#,
            r#"{"match":{"path_prefix":"/a/../b"},"service":"shop"}"#,
            r#"{"match":{"path_prefix":"/a?b"},"service":"shop"}"#,
            r#"{"match":{"path_prefix":"/broker/x"},"service":"shop"}"#,
            r#"{"match":{"path_prefix":"/v1"},"service":"shop"}"#,
            r#"{"match":{"path_prefix":"/%761"},"service":"shop"}"#,
            r#"{"match":{"path_prefix":"/v1","host":"*.a"},"service":"shop"}"#,
            r#"{"match":{"path_prefix":"/v1","host":"localhost"},"service":"shop"}"#,
            r#"{"match":{"path_prefix":"/v1","host":"[::1]"},"service":"shop"}"#,
            r#"{"match":{"host":"a:80"},"service":"shop"}"#,
            r#"{"match":{"host":"a b"},"service":"shop"}"#,
            r#"{"match":{"host":"a"},"endpoints":["127.0.0.1:1"]}"#,
            r#"{"match":{"host":"a"},"service":"s","policy":{"timeout_ms":0}}"#,
            r#"{"match":{"host":"a"},"service":"s","policy":{"retries":6}}"#,
            r#"{"match":{"host":"a"},"service":"s","redirect":{"host":"b"}}"#,
            r#"{"match":{"host":"a"},"redirect":{}}"#,
            r#"{"match":{"host":"a"},"dns":"http://shop.svc:8080"}"#,
            r#"{"match":{"host":"a"},"redirect":{"host":"b","status":200}}"#,
            r#"{"match":{"host":"a","headers":{"a b":"1"}},"service":"s"}"#,
            r#"{"match":{"host":"a"},"service":"s","rewrite":{"path_prefix":"/x"},"strip_prefix":true}"#,
            r#"{"match":{"host":"a"},"service":"s","rewrite":{"response_headers":{"set":{"a":"\n"}}}}"#,
            r#"{"match":{"host":"a"},"service":"s","rewrite":{"request_headers":{"remove":["Content-Length"]}}}"#,
            r#"{"match":{"host":"a"},"service":"s","cors":{"origins":["*"],"credentials":true}}"#,
            r#"{"match":{"host":"a"},"service":"s","cors":{"origins":["a.example"]}}"#,
            r#"{"match":{"host":"a"},"service":"s","policy":{"rate_limit":{"requests":0}}}"#,
            r#"{"match":{"host":"a"},"service":"s","policy":{"max_in_flight":0}}"#,
            r#"{"match":{"host":"a"},"service":"s","policy":{"breaker":{}}}"#,
            r#"{"match":{"host":"a"},"dns":"s:1","policy":{"breaker":{"failure_percent":101}}}"#,
            r#"{"match":{"host":"a"},"dns":"s:1","policy":{"breaker":{"open_min_ms":0}}}"#,
            r#"{"match":{"host":"a"},"dns":"s:1","policy":{"breaker":{"ramp_ms":3600001}}}"#,
            r#"{"match":{"host":"a"},"service":"s","policy":{"mirror":{"service":"t","percent":101}}}"#,
        ] {
            assert!(check_json(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn invalid_path_or_host_error_names_its_field() {
        for (rest, field) in [
            (r#""dns":"s:1","health_path":"healthz""#, "health_path "),
            (r#""dns":"s""#, "dns: "),
            (r#""endpoints":["s:1"]"#, "endpoints: "),
            (r#""service":"s","rewrite":{"path_prefix":"/a//b"}"#, "rewrite.path_prefix: "),
            (r#""service":"s","rewrite":{"host":"a b"}"#, "rewrite.host "),
            (r#""redirect":{"path_prefix":"new"}"#, "redirect.path_prefix "),
            (r#""redirect":{"host":"a@b"}"#, "redirect.host "),
        ] {
            let error = check_json(&format!(r#"{{"match":{{"host":"a"}},{rest}}}"#)).unwrap_err();
            assert!(error.to_string().starts_with(field), "{rest}: {error}");
        }
    }

    #[test]
    fn ineffective_field_is_named_in_error() {
        for (rest, field) in [
            (r#""service":"s","health_path":"/h""#, "health_path"),
            (r#""service":"s","protocol":"http2""#, "protocol"),
            (r#""service":"s","policy":{"hash_header":"x-user"}"#, "policy.hash_header"),
            (
                r#""redirect":{"host":"b"},"policy":{"split":[{"service":"t","weight":5}]}"#,
                "policy",
            ),
            (r#""redirect":{"host":"b"},"strip_prefix":true"#, "strip_prefix"),
            (
                r#""dns":"s:1","policy":{"breaker":{"open_min_ms":2,"open_max_ms":1}}"#,
                "policy.breaker.open_max_ms",
            ),
        ] {
            let spec = format!(r#"{{"match":{{"host":"a"}},{rest}}}"#);
            assert_eq!(check_json(&spec), Ok(()), "an existing route must stay valid: {rest}");
            let spec: RouteSpec = serde_json::from_str(&spec).unwrap();
            let error = spec.check_new(Features::default()).unwrap_err();
            assert!(error.starts_with(&format!("`{field}` has no effect")), "{error}");
        }
        let spec = r#"{"match":{"host":"a"},"dns":"s:1","protocol":"http2","health_path":"/h",
            "policy":{"balance":"consistent_hash","hash_header":"x-user","breaker":{"open_max_ms":1}}}"#;
        let spec: RouteSpec = serde_json::from_str(spec).unwrap();
        assert_eq!(spec.check_new(Features::default()), Ok(()));
    }
}
