//! The `[nats]` settings.

use std::fmt;
use std::net::SocketAddr;

use chassis::config::{BaseSettings, Listener, resolve_address};
use serde::{Deserialize, Serialize};

/// The setting that has the addresses, which also names the listener in logs and metrics.
pub(crate) const LISTENER: &str = "nats.listen";

/// The `[nats]` settings. The defaults of the keep-alive are nats-server's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NatsSettings {
    /// The addresses of the listener. Without one, it is off.
    pub listen: Vec<String>,
    /// The `host:port` that the other brokers give to their clients.
    pub advertise: String,
    /// Perform the TLS handshake before `INFO`, instead of after it.
    pub tls_handshake_first: bool,
    /// The time without input after which the broker sends a `PING`.
    pub ping_interval_seconds: u32,
    /// The number of pings without a response after which the broker closes a connection.
    pub max_pings_outstanding: u32,
    /// Maximum number of subscriptions of one connection.
    pub max_subscriptions: u32,
    /// The time for which a broker without a link to the majority keeps its clients.
    pub isolation_timeout_seconds: u32,
}

impl Default for NatsSettings {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            advertise: String::new(),
            tls_handshake_first: false,
            ping_interval_seconds: 120,
            max_pings_outstanding: 2,
            max_subscriptions: 250_000,
            isolation_timeout_seconds: 4,
        }
    }
}

/// The address at which clients reach this broker.
pub(crate) struct AdvertisedAddress {
    /// Without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl fmt::Display for AdvertisedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl NatsSettings {
    /// Returns the listener that the service must bind.
    pub fn declared_listener(&self) -> Listener {
        Listener::raw(LISTENER, self.listen.iter().cloned())
    }

    pub fn validate(&self, base: &BaseSettings) -> Result<(), String> {
        for (key, value) in [
            ("ping_interval_seconds", self.ping_interval_seconds),
            ("max_pings_outstanding", self.max_pings_outstanding),
            ("max_subscriptions", self.max_subscriptions),
            ("isolation_timeout_seconds", self.isolation_timeout_seconds),
        ] {
            if value == 0 {
                return Err(format!("nats.{key} must be at least 1"));
            }
        }
        if self.tls_handshake_first && !base.has_tls() {
            return Err("nats.tls_handshake_first needs a certificate in [tls]".to_owned());
        }
        if self.advertise.trim().is_empty() {
            return Ok(());
        }
        let Some(first) = self.listen.first() else {
            return Err("nats.advertise needs an address in nats.listen".to_owned());
        };
        // The check of all listeners reports an invalid address.
        let Ok(bound) = resolve_address(first) else { return Ok(()) };
        self.advertised_address(&[bound], "").map(drop)
    }

    /// Returns `None` if the listener is off. A wildcard listener takes the host of `client_url`.
    pub(crate) fn advertised_address(
        &self,
        bound: &[SocketAddr],
        client_url: &str,
    ) -> Result<Option<AdvertisedAddress>, String> {
        let public = bound.iter().find(|address| !address.ip().is_loopback());
        let Some(bound) = public.or(bound.first()) else { return Ok(None) };
        let (_scheme, node_address) = client_url.split_once("://").unwrap_or_default();
        let (host, port) =
            chassis::config::advertised_address("nats", &self.advertise, *bound, node_address)?;
        Ok(Some(AdvertisedAddress { host, port }))
    }
}
