//! Validation of a route's body limit, stickiness, upstream TLS and health check.

use std::ops::RangeInclusive;
use std::time::Duration;

use api::gateway::latest::{HealthCheckSpec, RouteSpec, StickySpec, UpstreamTls};
use api::gateway::{MAX_TIMEOUT_MS, Protocol};
use http::HeaderName;
use rustls::pki_types::ServerName;

use super::auth_settings;
use super::registry::Features;
use super::validation::{InvalidRoute, check_authority, header_name};
use crate::upstream::health_check::INTERVAL;
use crate::upstream::pool::trust;

/// Rejects `field` unless `holds` is true. `requirement` completes the sentence "`field` must".
pub(super) fn require(
    holds: bool,
    field: &'static str,
    requirement: &'static str,
) -> Result<(), InvalidRoute> {
    if holds { Ok(()) } else { Err(InvalidRoute::Setting { field, requirement }) }
}

pub(super) fn within(value: Option<u64>, range: RangeInclusive<u64>) -> bool {
    value.is_none_or(|value| range.contains(&value))
}

fn are_statuses(statuses: &[u16], range: RangeInclusive<u16>) -> bool {
    statuses.len() <= range.len() && statuses.iter().all(|status| range.contains(status))
}

/// Validates what holds on every gateway.
pub(super) fn check(spec: &RouteSpec) -> Result<(), InvalidRoute> {
    const PROXIED: &str = "be omitted with `redirect`";
    const OWN: &str = "be omitted without `endpoints` or `dns`";
    let is_proxied = spec.redirect.is_none();
    let has_own = !spec.endpoints.is_empty() || spec.dns.is_some();
    let failures = spec.failure_statuses.as_deref().unwrap_or_default();
    require(
        !spec.exact_path || spec.matches.path_prefix.is_some() || !spec.path_prefixes.is_empty(),
        "exact_path",
        "come with match.path_prefix",
    )?;
    require(spec.max_body_bytes != Some(0), "max_body_bytes", "be at least 1")?;
    require(
        within(spec.idle_timeout_seconds, 1..=86_400),
        "idle_timeout_seconds",
        "be 1 to 86400",
    )?;
    require(
        are_statuses(failures, 400..=599),
        "failure_statuses",
        "list statuses from 400 to 599",
    )?;
    require(is_proxied || spec.max_body_bytes.is_none(), "max_body_bytes", PROXIED)?;
    require(is_proxied || spec.idle_timeout_seconds.is_none(), "idle_timeout_seconds", PROXIED)?;
    require(is_proxied || spec.failure_statuses.is_none(), "failure_statuses", PROXIED)?;
    require(is_proxied || spec.sticky.is_none(), "sticky", PROXIED)?;
    require(has_own || spec.tls.is_none(), "tls", OWN)?;
    require(has_own || spec.health_check.is_none(), "health_check", OWN)?;
    if let Some(sticky) = &spec.sticky {
        check_sticky(sticky, spec)?;
    }
    if let Some(tls) = &spec.tls {
        check_tls(tls, spec)?;
    }
    if let Some(health) = &spec.health_check {
        check_health(health, spec)?;
    }
    if let Some(auth) = &spec.auth {
        auth_settings::check(auth)?;
    }
    Ok(())
}

/// Validates what depends on the settings and the files of this gateway. A stored route stays in use on
/// a gateway where this fails, and its requests fail there.
pub(super) fn check_locally(spec: &RouteSpec, features: Features) -> Result<(), InvalidRoute> {
    let needs_tokens = spec.auth.as_ref().is_some_and(|auth| auth.tokens.is_some());
    // Shorter timeouts are capped instead, because existing routes may have them.
    let is_capped = match (spec.policy.timeout_ms, features.max_timeout) {
        (Some(ms), Some(max)) => ms > MAX_TIMEOUT_MS && Duration::from_millis(ms) > max,
        _ => false,
    };
    require(
        !needs_tokens || features.has_tokens,
        "auth.tokens",
        "come with the gateway's auth.tokens_file",
    )?;
    require(
        !is_capped,
        "policy.timeout_ms",
        "not exceed the gateway's limits.request_timeout_seconds",
    )?;
    if let Some(tls) = &spec.tls {
        trust::load(tls, "").map_err(InvalidRoute::File)?;
    }
    Ok(())
}

fn check_sticky(sticky: &StickySpec, spec: &RouteSpec) -> Result<(), InvalidRoute> {
    let StickySpec { cookie, max_age_seconds, header, .. } = sticky;
    if let Some(name) = header {
        header_name("sticky.header", name)?;
    }
    // A cookie name has the syntax of a header name.
    let is_name = |name: &String| name.len() <= 64 && name.parse::<HeaderName>().is_ok();
    require(
        cookie.as_ref().is_none_or(is_name),
        "sticky.cookie",
        "be a cookie name of at most 64 characters",
    )?;
    require(
        cookie.is_none() || header.is_none(),
        "sticky",
        "have only one of `cookie` and `header`",
    )?;
    require(
        max_age_seconds.is_none() || cookie.is_some(),
        "sticky.max_age_seconds",
        "come with `cookie`",
    )?;
    require(*max_age_seconds != Some(0), "sticky.max_age_seconds", "be at least 1")?;
    require(!spec.policy.hedge, "policy.hedge", "be false with `sticky`")?;
    require(
        cookie.is_some() || spec.policy.balance.is_none(),
        "policy.balance",
        "be omitted with a `sticky` that has no `cookie`",
    )
}

fn check_tls(tls: &UpstreamTls, spec: &RouteSpec) -> Result<(), InvalidRoute> {
    let is_https =
        |url: &String| url.get(..8).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https://"));
    let is_name = |name: &str| ServerName::try_from(name).is_ok();
    require(
        spec.endpoints.iter().chain(&spec.dns).all(is_https),
        "tls",
        "come with `https://` in all endpoints",
    )?;
    require(
        tls.ca_file.is_none() || tls.pinned_certificate_file.is_none(),
        "tls",
        "have only one of `ca_file` and `pinned_certificate_file`",
    )?;
    require(
        tls.certificate_file.is_some() == tls.key_file.is_some(),
        "tls.certificate_file and tls.key_file",
        "be set together",
    )?;
    require(
        tls.server_name.as_deref().is_none_or(is_name),
        "tls.server_name",
        "be a host name without a port",
    )
}

fn check_health(health: &HealthCheckSpec, spec: &RouteSpec) -> Result<(), InvalidRoute> {
    if let Some(host) = &health.host {
        check_authority("health_check.host", host)?;
    }
    let is_grpc = health.grpc_service.is_some();
    let interval_ms = health.interval_ms.unwrap_or(INTERVAL.as_millis() as u64);
    require(
        is_grpc != spec.health_path.is_some(),
        "health_check",
        "come with exactly one of `health_path` and `health_check.grpc_service`",
    )?;
    require(
        !is_grpc || spec.protocol == Protocol::Http2,
        "health_check.grpc_service",
        "come with the `protocol` `http2`",
    )?;
    require(
        within(health.interval_ms, 100..=3_600_000),
        "health_check.interval_ms",
        "be 100 to 3600000",
    )?;
    require(
        within(health.timeout_ms, 1..=interval_ms),
        "health_check.timeout_ms",
        "be 1 to the interval",
    )?;
    require(
        are_statuses(&health.statuses, 200..=599),
        "health_check.statuses",
        "list statuses from 200 to 599",
    )?;
    require(
        !is_grpc || health.statuses.is_empty(),
        "health_check.statuses",
        "be omitted with `grpc_service`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::registry::Document as _;

    #[test]
    fn invalid_setting_is_rejected_by_name() {
        let features =
            Features { max_timeout: Some(Duration::from_secs(60)), ..Features::default() };
        let check = |settings: &str| {
            let route = format!("match.host = 'a'\nendpoints = ['https://b']\n{settings}");
            toml::from_str::<RouteSpec>(&route).unwrap().check_new(features)
        };
        assert_eq!(check("sticky = {}\nfailure_statuses = []\nauth.allow = ['::1']"), Ok(()));
        for setting in [
            "exact_path = true",
            "max_body_bytes = 0",
            "idle_timeout_seconds = 86401",
            "failure_statuses = [200]",
            "policy.timeout_ms = 120001",
            "sticky = { cookie = 'a', header = 'b' }",
            "sticky.cookie = 'a;b'",
            "sticky.header = 'a b'",
            "sticky.max_age_seconds = 5",
            "tls.server_name = 'a:443'",
            "tls.certificate_file = 'a.pem'",
            "tls.ca_file = '/missing/ca.pem'",
            "tls.pinned_certificate_file = '/missing/a.pem'",
            "health_check = { interval_ms = 500 }",
            "health_check.grpc_service = ''",
            "health_check.interval_ms = 1\nhealth_path = '/h'",
            "health_check.timeout_ms = 5001\nhealth_path = '/h'",
            "health_check.statuses = [99]\nhealth_path = '/h'",
            "auth = { allow = [] }",
            "auth.tokens = {}",
            "auth.deny = ['10.0.0.0/33']",
            "auth.forward.url = 'auth:80'",
            "auth.forward.headers = ['Host']\nauth.forward.url = 'http://c'",
            "auth.jwt.jwks_url = 'file:///a'\nauth.jwt.issuer = 'i'\nauth.jwt.audience = 'a'",
            "auth.jwt.audience = ''\nauth.jwt.issuer = 'i'\nauth.jwt.jwks_url = 'http://c'",
        ] {
            let error = check(setting).unwrap_err();
            let field = setting.split(' ').next().unwrap();
            assert!(error.starts_with(field), "{setting}: {error}");
        }
    }
}
