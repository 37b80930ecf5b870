//! Gateway settings: `deploy/config/gateway.toml`, then `QUARTET_*` variables, then flags.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use api::auth::Role;
use chassis::auth::Rule;
use chassis::config::{AuthSettings, BaseSettings, Listener};
use chassis::virtual_hosts::ClientListener;
use chassis::{ServiceSettings, ServiceToken, StartError};
use client::TlsConfig;
use resilience::{breaker, budget};
use serde::{Deserialize, Serialize};

use crate::access_log;
use crate::acme::AcmeSettings;
use crate::failover_settings::FailoverSettings;
use crate::message::trusted_proxies::TrustedProxies;
use crate::routing::registry::Features;
use crate::routing::routes_file::{FileContents, RoutesFile};
use crate::routing::site_listeners::SiteListeners;
use crate::upstream::pool::PoolConfig;
use crate::upstream::static_endpoints::{Endpoints, StaticEndpoints};

/// The gateway's settings. Every field has a default, so an empty file is valid.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    #[serde(flatten)]
    pub base: BaseSettings,
    /// Address of a listener for the management API, the dashboard, the API reference, the metrics and
    /// the probes. Empty: `listen` serves them.
    pub admin_listen: String,
    /// `https` if a load balancer terminates TLS in front of `listen`. Empty: the listener's own scheme.
    pub public_scheme: String,
    /// Port to which sites redirect plain HTTP. 0: derived from the listeners.
    pub https_port: u16,
    pub acme: AcmeSettings,
    /// Static endpoints by service, used in addition to registered instances.
    pub upstreams: BTreeMap<String, Endpoints>,
    /// File with additional routes and endpoints, reloaded when it changes. Empty: no file.
    pub routes_file: String,
    /// Addresses and networks, such as `10.0.0.0/8`, of downstream proxies whose `X-Forwarded-*`
    /// headers are trusted.
    pub trusted_proxies: Vec<String>,
    /// Authentication and authorization for the gateway's own API, and for routes with
    /// `auth.tokens`. Quartet's services authorize the requests that are proxied to them.
    pub auth: AuthSettings,
    /// File with the token with which the gateway stores asynchronous calls in the broker and encrypts
    /// their callers' credentials. Empty: the gateway sends no token.
    pub service_token_file: String,
    /// Connection pool of each endpoint.
    pub pool: Pool,
    /// Circuit breaker of each endpoint.
    pub breaker: Breaker,
    /// Limit on the additional load that retries may cause.
    pub retry_budget: RetryBudget,
    /// Callbacks that deliver the results of asynchronous calls.
    pub callbacks: Callbacks,
    pub access_log: AccessLog,
    /// Base URL of the Jaeger UI, for trace links in the dashboard. Empty: no links.
    pub jaeger_url: String,
    /// Idle timeout of a response body. Quartet's event streams send a keepalive every 15 s.
    pub idle_timeout_seconds: u64,
    /// Maximum number of requests per service that await response headers. Further requests get 503
    /// `overloaded`, so that a hanging service cannot starve the others. Long polls do not count.
    pub max_in_flight_per_service: usize,
    /// Failover to other datacenters.
    pub failover: FailoverSettings,
}

/// Settings of each endpoint's connection pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Pool {
    /// Maximum number of connections in use. Each carries one request.
    pub max_connections: usize,
    /// Maximum number of idle connections.
    pub max_idle: usize,
    /// Number of connections that are kept open, in use or not, so that requests after an idle
    /// period need not connect.
    pub min_open: usize,
    /// Maximum number of requests that wait for a connection. Further requests get 503
    /// `overloaded`.
    pub max_waiting: usize,
    /// Maximum time that a request waits for a connection.
    pub wait_ms: u64,
    /// Time after which an idle connection is closed. Keep it below the upstream's idle timeout, or
    /// requests will race with the upstream's close.
    pub idle_timeout_ms: u64,
    /// Maximum age of a connection, with 20% jitter. Reconnecting picks up DNS changes.
    pub max_age_seconds: u64,
    /// Connect timeout, including the TLS handshake.
    pub connect_timeout_ms: u64,
    /// PEM file with additional CA certificates for `https` endpoints. Empty: only the system's
    /// CAs.
    pub ca_file: String,
}

/// Settings of each endpoint's circuit breaker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Breaker {
    /// Number of consecutive failures that opens the breaker.
    pub consecutive_failures: u32,
    /// Percentage of failures within 10 seconds that opens the breaker.
    pub failure_percent: u32,
    /// Minimum number of requests before the percentages apply.
    pub min_volume: u32,
    /// A response counts as slow if its headers take longer than this.
    pub slow_after_ms: u64,
    /// Percentage of slow responses within 10 seconds that opens the breaker. 0 disables this rule.
    pub slow_percent: u32,
    /// Initial open duration. It doubles each time the breaker opens again.
    pub open_min_ms: u64,
    /// Maximum open duration.
    pub open_max_ms: u64,
    /// Duration of the slow start after the breaker closes.
    pub ramp_ms: u64,
}

/// Settings for callbacks of asynchronous calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Callbacks {
    /// Allow callbacks to private, link-local and other internal addresses, which disables SSRF
    /// protection. Loopback is always allowed if the gateway itself listens on loopback.
    pub allow_private: bool,
    /// PEM file with additional CA certificates. Empty: only the system's CAs.
    pub ca_file: String,
}

/// Settings of the access log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AccessLog {
    /// Path of the log file, or `-` for standard output. Empty: no access log.
    pub file: String,
    /// Fraction of requests that are logged, 0 to 1. Responses with status 500 or above are always
    /// logged.
    pub sample_ratio: f64,
}

impl Default for AccessLog {
    fn default() -> Self {
        Self { file: String::new(), sample_ratio: 1.0 }
    }
}

/// The retry budget of each service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RetryBudget {
    /// Retries allowed per 100 requests.
    pub percent: u32,
    /// Retries allowed per second regardless of the request rate.
    pub floor_per_second: u32,
}

impl Default for Settings {
    fn default() -> Self {
        let mut base = BaseSettings::new("gateway", 8080, 8081);
        // Below `pool.max_connections`, so that long polls leave connections for other requests.
        base.limits.max_waiting = 2048;
        // A gateway runs with less memory than the services that store data.
        base.limits.max_buffered_bytes = 96 * 1024 * 1024;
        Self {
            base,
            admin_listen: String::new(),
            public_scheme: String::new(),
            https_port: 0,
            acme: AcmeSettings::default(),
            upstreams: BTreeMap::new(),
            routes_file: String::new(),
            trusted_proxies: Vec::new(),
            auth: AuthSettings::default(),
            service_token_file: String::new(),
            pool: Pool::default(),
            breaker: Breaker::default(),
            retry_budget: RetryBudget::default(),
            callbacks: Callbacks::default(),
            access_log: AccessLog::default(),
            jaeger_url: "http://127.0.0.1:16686".to_owned(),
            idle_timeout_seconds: 300,
            max_in_flight_per_service: 1024,
            failover: FailoverSettings::default(),
        }
    }
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            max_connections: 4096,
            max_idle: 64,
            min_open: 0,
            max_waiting: 100,
            wait_ms: 50,
            idle_timeout_ms: 4_000,
            max_age_seconds: 300,
            connect_timeout_ms: 1_000,
            ca_file: String::new(),
        }
    }
}

impl Default for Breaker {
    fn default() -> Self {
        Self {
            consecutive_failures: 5,
            failure_percent: 50,
            min_volume: 20,
            slow_after_ms: 5_000,
            slow_percent: 0,
            open_min_ms: 1_000,
            open_max_ms: 2_500,
            ramp_ms: 3_000,
        }
    }
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self { percent: 10, floor_per_second: 3 }
    }
}

impl ServiceSettings for Settings {
    const SERVICE: &'static str = "gateway";
    const RULES: &'static [Rule] = crate::authz::RULES;
    const WRITES_IN_BURSTS: bool = true;
    const PROXY: bool = true;
    const STATEFUL: bool = false;

    fn ineffective_settings(&self) -> Vec<chassis::config::IneffectiveSetting> {
        let mut settings = self.base.ineffective_without_coordinator(&["coordinator", "zone"]);
        let reason = "because gateways do not connect to each other";
        settings.push(chassis::config::IneffectiveSetting::new("peer_listen", reason));
        settings
    }

    fn base(&self) -> &BaseSettings {
        &self.base
    }

    fn auth(&self) -> AuthSettings {
        self.auth.clone()
    }

    fn listeners(&self) -> Vec<Listener> {
        let address = Some(self.admin_listen.clone()).filter(|address| !address.is_empty());
        vec![Listener::new(Listener::ADMIN, address)]
    }

    fn browser_rules(&self) -> chassis::browser::Rules {
        crate::browser::rules()
    }

    fn warnings(&self) -> Vec<String> {
        let credentials = credential_warnings(self);
        // `check_files` reports an invalid file.
        let Ok((_, contents)) = self.open_routes_file() else { return credentials };
        let listeners = self.site_listeners(self.base.client_listeners(&self.listeners()));
        let mut warnings = contents.warnings();
        warnings.extend(listeners.warnings(&contents.sites));
        warnings
            .iter()
            .map(|warning| format!("routes_file: {warning}"))
            .chain(credentials)
            .collect()
    }

    fn check_files(&self) -> Result<(), StartError> {
        trust("pool.ca_file", &self.pool.ca_file)?;
        access_log::check_writable(&self.access_log.file)?;
        if !self.routes_file.is_empty() {
            let (_, contents) = self.open_routes_file()?;
            let listeners = self.site_listeners(self.base.client_listeners(&self.listeners()));
            listeners.check(&contents.sites).map_err(StartError::new)?;
        }
        let problems = self.acme.problems();
        if !problems.is_empty() {
            return Err(StartError::new(problems.join("; ")));
        }
        let failover = self.failover.resolved().map_err(StartError::new)?;
        for (name, datacenter) in failover.used_datacenters() {
            datacenter.connection(&self.base.coordinator).check_files().map_err(|error| {
                StartError::with_source(format!("failover.datacenters.{name}"), error)
            })?;
        }
        trust("callbacks.ca_file", &self.callbacks.ca_file)?;
        chassis::bearer("service_token_file", &self.service_token_file).map(drop)
    }

    fn validate(&self) -> Result<(), String> {
        for (service, endpoints) in &self.upstreams {
            service.parse::<api::gateway::Name>().map_err(|error| format!("upstreams: {error}"))?;
            StaticEndpoints::parse(endpoints)
                .map_err(|error| format!("upstreams.{service}.{error}"))?;
        }
        TrustedProxies::parse(&self.trusted_proxies).map_err(|error| error.to_string())?;
        if !self.public_scheme.is_empty() && !self.is_public_https() {
            return Err("public_scheme must be \"https\" or empty".to_owned());
        }
        if !(0.0..=1.0).contains(&self.access_log.sample_ratio) {
            return Err("access_log.sample_ratio must be between 0 and 1".to_owned());
        }
        let positive = [
            ("pool.max_connections", self.pool.max_connections as u64),
            ("pool.connect_timeout_ms", self.pool.connect_timeout_ms),
            ("breaker.consecutive_failures", self.breaker.consecutive_failures.into()),
            ("breaker.failure_percent", self.breaker.failure_percent.into()),
            ("breaker.open_min_ms", self.breaker.open_min_ms),
            ("idle_timeout_seconds", self.idle_timeout_seconds),
            ("max_in_flight_per_service", self.max_in_flight_per_service as u64),
        ];
        match positive.into_iter().find(|(_, value)| *value == 0) {
            Some((key, _)) => Err(format!("{key} must be at least 1")),
            None => self.failover.resolved().map(drop),
        }
    }
}

/// Warns if the gateway lacks the CA or the token that it needs for the other services.
fn credential_warnings(settings: &Settings) -> Vec<String> {
    let mut warnings = Vec::new();
    let coordinator = &settings.base.coordinator;
    let discovers_services = !coordinator.endpoints.is_empty();
    let has_static_tls = ["coordinator", "broker", "replica"]
        .into_iter()
        .filter_map(|service| settings.upstreams.get(service))
        .flat_map(|upstream| &upstream.endpoints)
        .any(|url| url.starts_with("https://"));
    let has_private_ca = discovers_services && !coordinator.ca_file.is_empty();
    if settings.pool.ca_file.is_empty() && (has_private_ca || has_static_tls) {
        warnings.push(
            "pool.ca_file is not set, so the gateway rejects services with a private CA; set it or \
             secrets_dir, unless the system trusts that CA"
                .to_owned(),
        );
    }
    if discovers_services || settings.upstreams.contains_key("broker") {
        let file = &settings.service_token_file;
        let token = ServiceToken::new("service_token_file", file, &[Role::Admin], "quartet.rpc");
        if let Some(warning) = token.warning(&settings.auth.tokens_file) {
            warnings.push(warning);
        }
    }
    warnings
}

impl Settings {
    pub(crate) fn is_public_https(&self) -> bool {
        self.public_scheme.trim().eq_ignore_ascii_case("https")
    }

    /// Adds the gateway's own settings to the listeners, of which the first is `listen`.
    pub(crate) fn site_listeners(&self, mut all: Vec<ClientListener>) -> SiteListeners {
        if let Some(listen) = all.first_mut() {
            listen.is_public_https = self.is_public_https();
        }
        SiteListeners {
            all,
            https_port: self.https_port,
            has_trusted_proxies: !self.trusted_proxies.is_empty(),
        }
    }

    pub(crate) fn features(&self) -> Features {
        let timeout = Duration::from_secs(self.base.limits.request_timeout_seconds);
        let default = Duration::from_millis(api::gateway::MAX_TIMEOUT_MS);
        Features {
            has_admin_listener: !self.admin_listen.is_empty(),
            has_tokens: !self.auth.tokens_file.is_empty(),
            has_coordinator: !self.base.coordinator.endpoints.is_empty(),
            max_timeout: (timeout < default).then_some(timeout),
        }
    }

    pub(crate) fn open_routes_file(&self) -> Result<(RoutesFile, FileContents), StartError> {
        let name = &self.routes_file;
        RoutesFile::open(Path::new(name), self.features())
            .map_err(|error| StartError::with_source(format!("routes_file: `{name}`"), error))
    }
}

impl Pool {
    pub(crate) fn settings(&self) -> PoolConfig {
        PoolConfig {
            max_connections: self.max_connections,
            max_idle: self.max_idle,
            min_open: self.min_open.min(self.max_idle),
            max_waiting: self.max_waiting,
            wait: Duration::from_millis(self.wait_ms),
            idle_timeout: Duration::from_millis(self.idle_timeout_ms),
            max_age: Duration::from_secs(self.max_age_seconds),
            connect_timeout: Duration::from_millis(self.connect_timeout_ms),
        }
    }
}

impl Breaker {
    pub(crate) fn settings(&self) -> breaker::Config {
        breaker::Config {
            consecutive_failures: self.consecutive_failures,
            failure_permille: self.failure_percent.saturating_mul(10),
            min_volume: self.min_volume,
            slow_after: Duration::from_millis(self.slow_after_ms),
            slow_permille: self.slow_percent.saturating_mul(10),
            open_min: Duration::from_millis(self.open_min_ms),
            open_max: Duration::from_millis(self.open_max_ms.max(self.open_min_ms)),
            ramp: Duration::from_millis(self.ramp_ms),
            ..breaker::Config::default()
        }
    }
}

impl RetryBudget {
    pub(crate) fn settings(&self) -> budget::Config {
        budget::Config {
            permille: self.percent.saturating_mul(10),
            floor_per_second: self.floor_per_second,
        }
    }
}

/// Loads the system's CAs, plus those in `file` unless it is empty. `key` names the setting in
/// errors.
pub(crate) fn trust(key: &'static str, file: &str) -> Result<TlsConfig, StartError> {
    let trust = (!file.is_empty()).then(|| TlsConfig::with_file(Path::new(file))).transpose();
    let trust = trust.map_err(|error| StartError::with_source(key, error))?;
    Ok(trust.unwrap_or_default().with_setting_names(key, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployed_file_matches_defaults() {
        let file = include_str!("../../../deploy/config/gateway.toml");
        chassis::testing::assert_default_settings::<Settings>(file);
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(Settings::default().validate(), Ok(()));
    }

    #[test]
    fn invalid_endpoint_error_names_upstream() {
        let mut config = Settings::default();
        let endpoints = vec!["127.0.0.1:7070".to_owned()];
        config.upstreams.insert("broker".into(), Endpoints { endpoints, ..Endpoints::default() });
        let error = config.validate().unwrap_err();
        assert!(error.contains("upstreams.broker"), "{error}");
        assert!(error.contains("http://host:port"), "{error}");
    }
}
