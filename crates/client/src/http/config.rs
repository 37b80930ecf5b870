//! Client settings. The defaults suit calls between services in one data center.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use resilience::balance::Strategy;
use resilience::{breaker, budget, limit, retry};

use crate::TlsConfig;
use crate::descriptors::Priority;
use crate::ssrf::AddressPolicy;
use crate::transport::{Transport, TransportConfig};

/// Settings of a [`super::Client`].
#[derive(Clone, Debug)]
pub struct Config {
    /// Default timeout of a call, including retries.
    pub timeout: Duration,
    /// Timeout for establishing a connection.
    pub connect_timeout: Duration,
    /// Time after which an idle connection is closed. Keep it below the server's idle timeout: a
    /// request is lost if the server closes the connection while it is being written.
    pub idle_timeout: Duration,
    /// Maximum number of idle connections per endpoint.
    pub max_idle_connections: usize,
    /// Maximum size of a buffered response body, in bytes.
    pub max_reply_bytes: usize,
    /// Time without data after which a response stream fails.
    pub stream_idle_timeout: Duration,
    pub strategy: Strategy,
    pub retry: retry::Policy,
    pub budget: budget::Config,
    pub breaker: breaker::Config,
    pub limit: limit::Config,
    /// TLS settings for `https` endpoints.
    pub trust: Arc<TlsConfig>,
    /// Default `Authorization` header. Mark the value as sensitive.
    pub authorization: Option<HeaderValue>,
    /// Value of the `User-Agent` header.
    pub user_agent: &'static str,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(15),
            connect_timeout: Duration::from_secs(1),
            idle_timeout: Duration::from_secs(5),
            max_idle_connections: 64,
            max_reply_bytes: 64 * 1024 * 1024,
            stream_idle_timeout: Duration::from_secs(60),
            strategy: Strategy::LeastLatency,
            retry: retry::Policy::default(),
            budget: budget::Config::default(),
            // A client often has only one endpoint, so it must detect a recovery quickly.
            breaker: breaker::Config {
                open_max: Duration::from_secs(5),
                ramp: Duration::from_secs(2),
                ..breaker::Config::default()
            },
            limit: limit::Config {
                max_in_flight: 1024,
                max_waiting: 1024,
                wait_timeout: Duration::from_secs(5),
            },
            trust: Arc::default(),
            authorization: None,
            user_agent: concat!("quartet-client/", env!("CARGO_PKG_VERSION")),
        }
    }
}

impl Config {
    pub(super) fn transport(&self) -> Transport {
        Transport::new(TransportConfig {
            // The endpoints come from the operator, so they need no SSRF protection.
            address_policy: AddressPolicy::Everything,
            priority: Priority::Service,
            tls_config: Arc::clone(&self.trust),
            connect_timeout: self.connect_timeout,
            idle_timeout: self.idle_timeout,
            max_idle_connections: self.max_idle_connections,
        })
    }
}
