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

/// Whether a field is valid, its name, and what it must do.
type Rule = (bool, &'static str, &'static str);

pub(super) fn require<const N: usize>(rules: [Rule; N]) -> Result<(), InvalidRoute> {
    match rules.into_iter().find(|(holds, ..)| !holds) {
        Some((_, field, requirement)) => Err(InvalidRoute::Setting { field, requirement }),
        None => Ok(()),
    }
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
    let (is_proxied, has_own) =
        (spec.redirect.is_none(), !spec.endpoints.is_empty() || spec.dns.is_some());
    let failures = spec.failure_statuses.as_deref().unwrap_or_default();
    require([
        (
            !spec.exact_path || spec.matches.path_prefix.is_some(),
            "exact_path",
            "come with match.path_prefix",
        ),
        (spec.max_body_bytes != Some(0), "max_body_bytes", "be at least 1"),
        (within(spec.idle_timeout_seconds, 1..=86_400), "idle_timeout_seconds", "be 1 to 86400"),
        (are_statuses(failures, 400..=599), "failure_statuses", "list statuses from 400 to 599"),
        (is_proxied || spec.max_body_bytes.is_none(), "max_body_bytes", PROXIED),
        (is_proxied || spec.idle_timeout_seconds.is_none(), "idle_timeout_seconds", PROXIED),
        (is_proxied || spec.failure_statuses.is_none(), "failure_statuses", PROXIED),
        (is_proxied || spec.sticky.is_none(), "sticky", PROXIED),
        (has_own || spec.tls.is_none(), "tls", OWN),
        (has_own || spec.health_check.is_none(), "health_check", OWN),
    ])?;
    spec.sticky.as_ref().map_or(Ok(()), |sticky| check_sticky(sticky, spec))?;
    spec.tls.as_ref().map_or(Ok(()), |tls| check_tls(tls, spec))?;
    spec.health_check.as_ref().map_or(Ok(()), |health| check_health(health, spec))?;
    spec.auth.as_ref().map_or(Ok(()), auth_settings::check)
}

/// Validates what depends on the settings and the files of this gateway. A stored route stays in use on
/// a gateway where this fails, and its requests fail there.
pub(super) fn check_locally(spec: &RouteSpec, features: Features) -> Result<(), InvalidRoute> {
    let needs_tokens = spec.auth.as_ref().is_some_and(|auth| auth.tokens.is_some());
    // Shorter timeouts are capped instead, because existing routes may have them.
    let long_timeout = spec.policy.timeout_ms.filter(|ms| *ms > MAX_TIMEOUT_MS);
    let is_capped = long_timeout
        .zip(features.max_timeout)
        .is_some_and(|(ms, max)| Duration::from_millis(ms) > max);
    require([
        (
            !needs_tokens || features.has_tokens,
            "auth.tokens",
            "come with the gateway's auth.tokens_file",
        ),
        (
            !is_capped,
            "policy.timeout_ms",
            "not exceed the gateway's limits.request_timeout_seconds",
        ),
    ])?;
    spec.tls
        .as_ref()
        .map_or(Ok(()), |tls| trust::load(tls, "").map(drop).map_err(InvalidRoute::File))
}

fn check_sticky(sticky: &StickySpec, spec: &RouteSpec) -> Result<(), InvalidRoute> {
    let StickySpec { cookie, max_age_seconds, header, .. } = sticky;
    header.as_deref().map_or(Ok(()), |name| header_name("sticky.header", name).map(drop))?;
    // A cookie name has the syntax of a header name.
    let is_name = |name: &String| name.len() <= 64 && name.parse::<HeaderName>().is_ok();
    require([
        (
            cookie.as_ref().is_none_or(is_name),
            "sticky.cookie",
            "be a cookie name of at most 64 characters",
        ),
        (cookie.is_none() || header.is_none(), "sticky", "have only one of `cookie` and `header`"),
        (
            max_age_seconds.is_none() || cookie.is_some(),
            "sticky.max_age_seconds",
            "come with `cookie`",
        ),
        (*max_age_seconds != Some(0), "sticky.max_age_seconds", "be at least 1"),
        (!spec.policy.hedge, "policy.hedge", "be false with `sticky`"),
        (
            cookie.is_some() || spec.policy.balance.is_none(),
            "policy.balance",
            "be omitted with a `sticky` that has no `cookie`",
        ),
    ])
}

fn check_tls(tls: &UpstreamTls, spec: &RouteSpec) -> Result<(), InvalidRoute> {
    let is_https =
        |url: &String| url.get(..8).is_some_and(|it| it.eq_ignore_ascii_case("https://"));
    let is_name = |name: &str| ServerName::try_from(name).is_ok();
    require([
        (
            spec.endpoints.iter().chain(&spec.dns).all(is_https),
            "tls",
            "come with `https://` in all endpoints",
        ),
        (
            tls.ca_file.is_none() || tls.pinned_certificate_file.is_none(),
            "tls",
            "have only one of `ca_file` and `pinned_certificate_file`",
        ),
        (
            tls.certificate_file.is_some() == tls.key_file.is_some(),
            "tls.certificate_file and tls.key_file",
            "be set together",
        ),
        (
            tls.server_name.as_deref().is_none_or(is_name),
            "tls.server_name",
            "be a host name without a port",
        ),
    ])
}

fn check_health(health: &HealthCheckSpec, spec: &RouteSpec) -> Result<(), InvalidRoute> {
    health.host.as_deref().map_or(Ok(()), |host| check_authority("health_check.host", host))?;
    let is_grpc = health.grpc_service.is_some();
    let interval_ms = health.interval_ms.unwrap_or(INTERVAL.as_millis() as u64);
    require([
        (
            is_grpc != spec.health_path.is_some(),
            "health_check",
            "come with exactly one of `health_path` and `health_check.grpc_service`",
        ),
        (
            !is_grpc || spec.protocol == Protocol::Http2,
            "health_check.grpc_service",
            "come with the `protocol` `http2`",
        ),
        (
            within(health.interval_ms, 100..=3_600_000),
            "health_check.interval_ms",
            "be 100 to 3600000",
        ),
        (
            within(health.timeout_ms, 1..=interval_ms),
            "health_check.timeout_ms",
            "be 1 to the interval",
        ),
        (
            are_statuses(&health.statuses, 200..=599),
            "health_check.statuses",
            "list statuses from 200 to 599",
        ),
        (
            !is_grpc || health.statuses.is_empty(),
            "health_check.statuses",
            "be omitted with `grpc_service`",
        ),
    ])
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
            let (error, field) = (check(setting).unwrap_err(), setting.split(' ').next().unwrap());
            assert!(error.starts_with(field), "{setting}: {error}");
        }
    }
}
