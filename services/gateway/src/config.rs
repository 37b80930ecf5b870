//! Gateway settings: `deploy/config/gateway.toml`, then `QUARTET_*` variables, then flags.

use std::collections::BTreeMap;
use std::time::Duration;

use api::gateway::BreakerSpec;
use chassis::auth::Rule;
use chassis::config::Auth;
use chassis::{Base, ServiceConfig, StartError};
use resilience::{breaker, budget};
use serde::{Deserialize, Serialize};

use crate::discovery::Fixed;
use crate::message::trusted_proxies::Proxies;
use crate::upstream::pool::PoolConfig;

/// Every field has a default, so an empty file is a working gateway.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    #[serde(flatten)]
    pub base: Base,
    /// Endpoints by hand, by service: used besides those that register themselves.
    pub upstreams: BTreeMap<String, Endpoints>,
    /// A file with further routes and endpoints, which may change while the gateway runs; empty: none.
    pub routes_file: String,
    /// Addresses and networks, such as `10.0.0.0/8`, of proxies in front of this gateway: what they say of
    /// their clients in `X-Forwarded-*` counts.
    pub trusted_proxies: Vec<String>,
    /// Who may do what with the gateway itself. What it passes on is judged by the service that gets it.
    pub auth: Auth,
    /// File with the token with which the gateway stores asynchronous calls in the broker and encrypts
    /// their callers' credentials. Empty: the gateway sends no token.
    pub service_token_file: String,
    /// Connections to each endpoint.
    pub pool: Pool,
    /// When an endpoint gets no more calls, and for how long.
    pub breaker: Breaker,
    /// How much extra load retries may make.
    pub retry_budget: RetryBudget,
    /// Answers of asynchronous calls that are sent to whoever wants them.
    pub callbacks: Callbacks,
    /// One line for each request.
    pub access_log: AccessLog,
    /// Where Jaeger shows traces, for links of the dashboard; empty: no links.
    pub jaeger_url: String,
    /// Longest pause inside a response; event streams of ours send something every 15 s.
    pub idle_timeout_seconds: u64,
    /// Requests to one service that may wait for their answers; the next one is answered 503 `overloaded`, so
    /// that a service that hangs leaves room for the others. Long polls do not count, and no answer does once
    /// it has begun.
    pub max_in_flight_per_service: usize,
}

/// The endpoints of one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Endpoints {
    /// `http://host:port` or `https://host:port`, one or more.
    pub endpoints: Vec<String>,
    /// `host:port` or `https://host:port` of a name whose addresses are endpoints, all of them; empty:
    /// none.
    pub dns: String,
    /// What they speak: `http1`, or `http2` for gRPC.
    pub protocol: api::gateway::Protocol,
    /// Where each says whether it is well, such as `/healthz`; empty: nobody asks.
    pub health_path: String,
}

/// Connections to one endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Pool {
    /// Most that are in use at once; one carries one request.
    pub max_connections: usize,
    /// Most that are kept for later.
    pub max_idle: usize,
    /// So many are kept open, in use or not: the first requests after a pause need not wait for one.
    pub min_open: usize,
    /// Requests that may wait for one; the next is answered 503 `overloaded`.
    pub max_waiting: usize,
    /// How long they wait.
    pub wait_ms: u64,
    /// How long an unused one is kept: less than upstreams do, or requests meet a closing one.
    pub idle_timeout_ms: u64,
    /// How old one becomes, more or less: a name may mean another address by then.
    pub max_age_seconds: u64,
    /// How long connecting may take, with the agreement on TLS.
    pub connect_timeout_ms: u64,
    /// File with certificates of further authorities that endpoints on `https` may have theirs from, in
    /// PEM; empty: those of the system only.
    pub ca_file: String,
}

/// The breaker of each endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Breaker {
    /// This many failures in a row open it.
    pub consecutive_failures: u32,
    /// This share of failures within ten seconds opens it, in percent.
    pub failure_percent: u32,
    /// No share opens it with fewer calls than this.
    pub min_volume: u32,
    /// An answer that takes longer to begin is slow.
    pub slow_after_ms: u64,
    /// This share of slow answers within ten seconds opens it, too, in percent; 0: they do not matter.
    pub slow_percent: u32,
    /// How long it stays open at first; each further time twice as long.
    pub open_min_ms: u64,
    /// The longest it stays open.
    pub open_max_ms: u64,
    /// How long the way back to all calls takes.
    pub ramp_ms: u64,
}

/// Where answers may be sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Callbacks {
    /// Whether private, link-local and other addresses within the site may be called. Loopback may while
    /// this gateway listens on loopback itself.
    pub allow_private: bool,
    /// File with certificates of further authorities, in PEM; empty: those of the system only.
    pub ca_file: String,
}

/// Who asked for what, and how it went.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessLog {
    /// Where lines of JSON go; `-`: standard output; empty: nowhere.
    pub file: String,
    /// Share of requests that are written, 0 to 1. Those answered 500 or above always are.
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
pub struct RetryBudget {
    /// Retries for every hundred requests.
    pub percent: u32,
    /// Retries that are always free in each second.
    pub floor_per_second: u32,
}

impl Default for Config {
    fn default() -> Self {
        let mut base = Base::new("gateway", 8080, 8081);
        // Those that wait for one endpoint leave it connections for other requests.
        base.limits.max_waiting = 2048;
        // A gateway runs with less memory than the services that store data.
        base.limits.max_buffered_bytes = 96 * 1024 * 1024;
        Self {
            base,
            upstreams: BTreeMap::new(),
            routes_file: String::new(),
            trusted_proxies: Vec::new(),
            auth: Auth::default(),
            service_token_file: String::new(),
            pool: Pool::default(),
            breaker: Breaker::default(),
            retry_budget: RetryBudget::default(),
            callbacks: Callbacks::default(),
            access_log: AccessLog::default(),
            jaeger_url: "http://127.0.0.1:16686".to_owned(),
            idle_timeout_seconds: 300,
            max_in_flight_per_service: 1024,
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

impl ServiceConfig for Config {
    const SERVICE: &'static str = "gateway";
    const RULES: &'static [Rule] = crate::handlers::RULES;
    const WRITES_IN_BURSTS: bool = true;
    const STATEFUL: bool = false;

    fn ineffective_settings(&self) -> Vec<chassis::config::IneffectiveSetting> {
        let mut settings = self.base.ineffective_without_coordinator(&["coordinator", "zone"]);
        let reason = "because gateways do not connect to each other";
        settings.push(chassis::config::IneffectiveSetting::new("peer_listen", reason));
        settings
    }

    fn base(&self) -> &Base {
        &self.base
    }

    fn auth(&self) -> Auth {
        self.auth.clone()
    }

    fn browser_rules(&self) -> chassis::browser::Rules {
        crate::browser::rules()
    }

    fn check_files(&self) -> Result<(), StartError> {
        crate::start::check_files(self)
    }

    fn validate(&self) -> Result<(), String> {
        for (service, endpoints) in &self.upstreams {
            service.parse::<api::gateway::Name>().map_err(|error| format!("upstreams: {error}"))?;
            Fixed::of(endpoints).map_err(|error| format!("upstreams.{service}.{error}"))?;
        }
        Proxies::of(&self.trusted_proxies).map_err(|error| error.to_string())?;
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
            None => Ok(()),
        }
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

/// What a route says of its breakers, over the settings of all.
pub(crate) fn with_policy(settings: breaker::Config, policy: BreakerSpec) -> breaker::Config {
    let time = |ms: Option<u64>, or| ms.map_or(or, Duration::from_millis);
    let share = |percent: Option<u32>, or| percent.map_or(or, |percent| percent.saturating_mul(10));
    let open_max = time(policy.open_max_ms, settings.open_max);
    // What the route says counts more than what all have.
    let open_min = match policy.open_min_ms {
        Some(ms) => Duration::from_millis(ms),
        None if policy.open_max_ms.is_some() => settings.open_min.min(open_max),
        None => settings.open_min,
    };
    breaker::Config {
        consecutive_failures: policy.consecutive_failures.unwrap_or(settings.consecutive_failures),
        failure_permille: share(policy.failure_percent, settings.failure_permille),
        min_volume: policy.min_volume.unwrap_or(settings.min_volume),
        slow_after: time(policy.slow_after_ms, settings.slow_after),
        slow_permille: share(policy.slow_percent, settings.slow_permille),
        open_min,
        open_max: open_max.max(open_min),
        ramp: time(policy.ramp_ms, settings.ramp),
        ..settings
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deployed_file_says_what_the_defaults_are() {
        let file = include_str!("../../../deploy/config/gateway.toml");
        chassis::testing::assert_default_file::<Config>(file);
    }

    #[test]
    fn the_defaults_are_valid() {
        assert_eq!(Config::default().validate(), Ok(()));
    }

    #[test]
    fn a_bound_of_a_route_moves_the_other_one() {
        let settings = Breaker::default().settings();
        let open = |policy: &str| {
            let config = with_policy(settings, serde_json::from_str(policy).unwrap());
            (config.open_min.as_millis(), config.open_max.as_millis())
        };
        assert_eq!(open("{}"), (1_000, 2_500));
        assert_eq!(open(r#"{"open_max_ms":100}"#), (100, 100));
        assert_eq!(open(r#"{"open_min_ms":9000}"#), (9_000, 9_000));
    }

    #[test]
    fn a_wrong_endpoint_is_named() {
        let mut config = Config::default();
        let endpoints = vec!["127.0.0.1:7070".to_owned()];
        config.upstreams.insert("broker".into(), Endpoints { endpoints, ..Endpoints::default() });
        let error = config.validate().unwrap_err();
        assert!(error.contains("upstreams.broker"), "{error}");
        assert!(error.contains("http://host:port"), "{error}");
    }
}
