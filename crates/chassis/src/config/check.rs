//! Validation of the shared settings.

use super::{BaseSettings, CoordinatorSettings, Purpose, ServiceSettings, listeners};

const MAX_ZONE_LEN: usize = 256;
const MAX_THREADS: u64 = 4096;
/// Larger counts and timeouts overflow semaphores and timers.
const MAX_LIMIT: u64 = 1_000_000_000_000_000;
/// Linux rejects a longer `TCP_KEEPIDLE`.
const MAX_KEEPALIVE_SECONDS: u64 = 32_767;
/// Linux takes `TCP_USER_TIMEOUT` in milliseconds, as a signed 32-bit number.
const MAX_USER_TIMEOUT_SECONDS: u64 = i32::MAX as u64 / 1000;

pub(super) fn check<C: ServiceSettings>(config: &C) -> Result<(), String> {
    let base = config.base();
    check_node(base, C::MAX_NODE_BYTES)?;
    if base.zone.len() > MAX_ZONE_LEN {
        return Err(format!("zone must not be longer than {MAX_ZONE_LEN} bytes"));
    }
    let has_tokens = config.auth().is_on();
    let own = config.listeners();
    let mut endpoints = listeners::endpoints(base, has_tokens, &own)?;
    // A proxy never opens its peer listener, so another listener may have that address.
    endpoints.retain(|endpoint| !C::PROXY || endpoint.purpose != Purpose::Peers);
    listeners::check(&endpoints, base.insecure)?;
    if has_tokens && !base.limits.rates_file.is_empty() {
        return Err(
            "auth.tokens_file and limits.rates_file are both set; move the rate limits into \
                    the tokens file"
                .to_owned(),
        );
    }
    check_limits(base)?;
    check_maximums(base)?;
    check_endpoints(base)?;
    check_user(&base.coordinator)?;
    base.tls.check()?;
    base.peer_tls.check()?;
    base.proxy_protocol.trusted_networks()?;
    base.coordinator.check()?;
    base.browser.check()?;
    check_telemetry(base)?;
    config.validate()
}

/// Node names appear in headers, metrics and paths.
fn check_node(base: &BaseSettings, max_bytes: usize) -> Result<(), String> {
    let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-');
    if (1..=max_bytes).contains(&base.node.len()) && base.node.bytes().all(allowed) {
        return Ok(());
    }
    Err(format!(
        "invalid node name {:?}; use 1 to {max_bytes} letters, digits, `.`, `_` or `-`",
        base.node
    ))
}

fn check_limits(base: &BaseSettings) -> Result<(), String> {
    let limits = &base.limits;
    let positive = [
        ("limits.max_body_bytes", limits.max_body_bytes),
        ("limits.max_buffered_bytes", limits.max_buffered_bytes),
        ("limits.max_connections", limits.max_connections as u64),
        ("limits.max_in_flight", limits.max_in_flight as u64),
        ("limits.header_timeout_seconds", limits.header_timeout_seconds),
        ("limits.body_timeout_seconds", limits.body_timeout_seconds),
        ("limits.idle_timeout_seconds", limits.idle_timeout_seconds),
        ("limits.request_timeout_seconds", limits.request_timeout_seconds),
    ];
    if let Some((key, _)) = positive.into_iter().find(|(_, value)| *value == 0) {
        return Err(format!("{key} must be greater than 0; this limit cannot be disabled"));
    }
    let share = limits.address_share;
    if share > 0.0 && share <= 1.0 {
        return Ok(());
    }
    Err(format!("limits.address_share = {share} must be greater than 0 and at most 1"))
}

fn check_maximums(BaseSettings { threads, limits, .. }: &BaseSettings) -> Result<(), String> {
    let values = [
        ("threads", *threads as u64, MAX_THREADS),
        ("limits.max_connections", limits.max_connections as u64, MAX_LIMIT),
        ("limits.header_timeout_seconds", limits.header_timeout_seconds, MAX_LIMIT),
        ("limits.request_timeout_seconds", limits.request_timeout_seconds, MAX_LIMIT),
        ("limits.tcp_keepalive_seconds", limits.tcp_keepalive_seconds, MAX_KEEPALIVE_SECONDS),
        (
            "limits.tcp_user_timeout_seconds",
            limits.tcp_user_timeout_seconds,
            MAX_USER_TIMEOUT_SECONDS,
        ),
    ];
    match values.into_iter().find(|(_, value, max)| value > max) {
        Some((key, value, max)) => Err(format!("{key} = {value} must be at most {max}")),
        None => Ok(()),
    }
}

fn check_endpoints(base: &BaseSettings) -> Result<(), String> {
    if base.coordinator.endpoints.iter().any(|url| url.contains('@')) {
        return Err("coordinator.endpoints: a URL must not contain credentials; set \
                    coordinator.user and coordinator.password_file instead"
            .to_owned());
    }
    let is_invalid = |url: &&String| !url.starts_with("http://") && !url.starts_with("https://");
    if let Some(url) = base.coordinator.endpoints.iter().find(is_invalid) {
        return Err(format!("coordinator.endpoints: `{url}` must start with http:// or https://"));
    }
    for url in &base.coordinator.endpoints {
        api::address::check_url(url)
            .map_err(|cause| format!("coordinator.endpoints: invalid URL `{url}`: {cause}"))?;
    }
    base.check_advertise()
}

fn check_user(coordinator: &CoordinatorSettings) -> Result<(), String> {
    let CoordinatorSettings { user, password_file, password, token_file, .. } = coordinator;
    if !user.is_empty() && !token_file.is_empty() {
        return Err("coordinator.user and coordinator.token_file are both set; use only one".into());
    }
    let in_file = !password_file.is_empty();
    let inline = !password.reveal().is_empty();
    match (user.is_empty(), in_file, inline) {
        (true, false, false) | (false, true, false) | (false, false, true) => Ok(()),
        (true, ..) => Err("a coordinator password is set without coordinator.user".into()),
        (false, true, true) => {
            Err("coordinator.password_file and coordinator.password are both set; use only one"
                .into())
        }
        (false, false, false) => Err(format!(
            "coordinator.user = {user:?} requires coordinator.password_file or the \
                 variable QUARTET_COORDINATOR__PASSWORD"
        )),
    }
}

fn check_telemetry(base: &BaseSettings) -> Result<(), String> {
    telemetry::check_level(&base.log.level).map_err(|error| format!("log.level: {error}"))?;
    let protocol = base.telemetry.otlp_protocol.as_str();
    if !matches!(protocol, "http/protobuf" | "http/json" | "grpc") {
        return Err(format!(
            "telemetry.otlp_protocol = {protocol:?} must be http/protobuf, http/json or grpc"
        ));
    }
    let ratio = base.telemetry.sample_ratio;
    if (0.0..=1.0).contains(&ratio) {
        return Ok(());
    }
    Err(format!("telemetry.sample_ratio = {ratio} must be between 0 and 1"))
}
