//! Settings that every service has.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::load::coerced;
use super::proxy_protocol::ProxyProtocolSettings;
use super::{Browser, PeerTlsSettings, TlsSettings};

/// The shared top-level settings, which each service flattens into its own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BaseSettings {
    /// The node's name in `x-quartet-node`, traces and registrations. It is unique within a
    /// service.
    pub node: String,
    /// The address of the client listener.
    pub listen: SocketAddr,
    /// The address of the listener for other nodes of the same service.
    pub peer_listen: SocketAddr,
    /// Further addresses of the client listener, in the format of [`super::Listener::new`].
    #[serde(deserialize_with = "coerced")]
    pub(crate) extra_listen: Vec<String>,
    /// Further addresses of the peer listener.
    #[serde(deserialize_with = "coerced")]
    pub(crate) extra_peer_listen: Vec<String>,
    /// The addresses of a listener that serves only probes and metrics.
    #[serde(deserialize_with = "coerced")]
    pub(crate) metrics_listen: Vec<String>,
    /// The `NAME:PORT` addresses of all listeners, before name resolution. It is not a setting.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) listen_names: Vec<String>,
    /// The `host:port` at which others reach `listen`. If empty, `listen` is used.
    pub advertise: String,
    /// The node's failure domain, such as a rack or a data centre; may be empty. Brokers spread
    /// replicas across zones, and gateways prefer endpoints in their own zone.
    pub zone: String,
    /// The directory for all durable state. Only one process may use it at a time.
    pub data_dir: PathBuf,
    /// The directory whose files supply the defaults of the certificate, CA and token settings.
    #[serde(default)]
    pub(crate) secrets_dir: String,
    /// Allow listening beyond loopback without authentication.
    pub insecure: bool,
    /// The number of worker threads, or 0 for one per core.
    pub(crate) threads: usize,
    /// Continue as the only member after the permanent loss of a majority. The key exists only for
    /// a service that sets [`super::ServiceSettings::FORCE_NEW_CLUSTER`].
    #[serde(default)]
    pub force_new_cluster: bool,
    /// Host names and origins that web browsers may use.
    #[serde(deserialize_with = "coerced")]
    pub(crate) browser: Browser,
    /// The coordinator for service registration and discovery.
    pub coordinator: CoordinatorSettings,
    /// TLS for the client listener.
    pub(crate) tls: TlsSettings,
    /// mTLS between the nodes of a service.
    pub(crate) peer_tls: PeerTlsSettings,
    /// The load balancers that may report the addresses of their clients.
    #[serde(default, deserialize_with = "coerced")]
    pub(crate) proxy_protocol: ProxyProtocolSettings,
    /// Limits on connections and requests.
    pub limits: LimitSettings,
    /// Graceful shutdown.
    pub(crate) drain: DrainSettings,
    /// Logging to standard error.
    pub(crate) log: LogSettings,
    /// Trace export.
    pub telemetry: TelemetrySettings,
}

/// The coordinator, or any etcd with the v3 JSON gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CoordinatorSettings {
    /// URLs such as `http://127.0.0.1:2379`. If empty, the node runs without a coordinator.
    pub endpoints: Vec<String>,
    /// PEM file with CA certificates to trust for `https` endpoints, in addition to the system's.
    pub ca_file: String,
    /// File with a bearer token, for a coordinator that has `auth.tokens_file` set.
    pub token_file: String,
    /// The user name, for a coordinator with etcd authentication enabled.
    pub user: String,
    /// File with the password of `user`. A trailing newline is ignored.
    pub password_file: String,
    /// The password itself. Set it through `QUARTET_COORDINATOR__PASSWORD`, because configuration
    /// files are often widely readable.
    pub password: Secret,
    /// PEM file with the client certificate for a coordinator that requires one.
    pub(crate) certificate_file: String,
    /// PEM file with its private key.
    pub(crate) key_file: String,
}

impl CoordinatorSettings {
    /// Returns the certificate and key files, if they are set.
    pub(crate) fn files(&self) -> Option<(&Path, &Path)> {
        let files = (Path::new(&self.certificate_file), Path::new(&self.key_file));
        (!self.certificate_file.is_empty()).then_some(files)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.certificate_file.is_empty() == self.key_file.is_empty() {
            return Ok(());
        }
        Err("coordinator.certificate_file and coordinator.key_file must be set together".into())
    }
}

/// A string that `Debug` masks.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Returns the value, which must never be logged.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "\"\"" } else { "\"***\"" })
    }
}

/// Authentication settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct AuthSettings {
    /// The tokens file that `quartet token` writes, which is reloaded when it changes. If empty,
    /// authentication is disabled.
    pub tokens_file: String,
}

impl AuthSettings {
    pub(crate) fn is_on(&self) -> bool {
        !self.tokens_file.is_empty()
    }
}

/// Limits on connections and requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LimitSettings {
    /// Maximum size of a request body.
    pub max_body_bytes: u64,
    /// Budget for all request and response bodies in memory; see [`crate::budget`].
    pub max_buffered_bytes: u64,
    /// Maximum connections per listener. Further ones wait in the kernel's accept queue.
    pub max_connections: usize,
    /// The fraction of `max_connections` and of `max_waiting` that one IP address may use before it
    /// gets 429. Use 1 behind a load balancer.
    pub address_share: f64,
    /// Maximum requests in flight. Further ones get 503 `overloaded`.
    pub max_in_flight: usize,
    /// Maximum long polls and SSE streams, which do not count as in flight. Further ones get 503
    /// `overloaded`.
    pub max_waiting: usize,
    /// Timeout for receiving the request line and headers.
    pub header_timeout_seconds: u64,
    /// Idle timeout within a request body.
    pub body_timeout_seconds: u64,
    /// A connection without a request for this long is closed.
    pub idle_timeout_seconds: u64,
    /// Idle time after which TCP keepalive probes start, or 0 for no probes.
    pub tcp_keepalive_seconds: u64,
    /// Time for which a client may acknowledge nothing (`TCP_USER_TIMEOUT`), or 0 to derive it from
    /// the other timeouts.
    pub tcp_user_timeout_seconds: u64,
    /// Free the buffers of an HTTP/2 connection while it has no streams.
    pub(crate) park_idle_http2: bool,
    /// Timeout for producing a response. A client may set a shorter deadline.
    pub request_timeout_seconds: u64,
    /// File with the rate limits of a node that has no tokens file; see [`crate::rate_limit`].
    pub rates_file: String,
}

/// Graceful shutdown settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DrainSettings {
    /// Delay between failing `/readyz` and closing the listeners, so that load balancers notice
    /// first.
    pub(crate) delay_ms: u64,
    /// Time for requests in flight to finish.
    pub(crate) timeout_seconds: u64,
}

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LogSettings {
    /// `error`, `warn`, `info`, `debug` or `trace`, also per module: `info,hyper=warn`.
    pub(crate) level: String,
    /// `text` for people, `json` for collectors.
    pub(crate) format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Tracing settings. `OTEL_*` variables override them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TelemetrySettings {
    /// The collector's URL, such as `http://localhost:4318`. If it is empty, no spans are recorded.
    pub(crate) otlp_endpoint: String,
    /// `http/protobuf`, `http/json` or `grpc`.
    pub(crate) otlp_protocol: String,
    /// The number of spans that a request has.
    pub(crate) detail: TraceDetail,
    /// Include users' keys, lock names and election names in spans.
    pub(crate) record_keys: bool,
    /// The fraction of new traces that are sampled, from 0 to 1. A caller's decision takes
    /// precedence.
    pub(crate) sample_ratio: f64,
    /// Tracing of messages.
    pub messaging: MessagingSettings,
}

/// The level of detail of a service's spans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TraceDetail {
    /// A span for each operation, attempt and replication step.
    Full,
    /// One span per request, with the steps as timed events.
    Compact,
}

impl TelemetrySettings {
    pub(crate) fn is_compact(&self) -> bool {
        self.detail == TraceDetail::Compact
    }
}

/// Tracing settings for messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "MessagingTable", into = "MessagingTable")]
#[non_exhaustive]
pub struct MessagingSettings {
    /// The relation between the delivery of a single message and the publisher's trace.
    pub correlation: Correlation,
    /// The setting is `parent` and not `auto`. The released [`Correlation`] cannot tell them apart.
    includes_batches: bool,
}

impl MessagingSettings {
    /// Returns the relation between the delivery of a batch and the traces of its publishers.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub const fn batch_correlation(&self) -> Correlation {
        if self.includes_batches { self.correlation } else { Correlation::Link }
    }
}

/// [`MessagingSettings`] as a configuration file has them.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct MessagingTable {
    correlation: CorrelationValue,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum CorrelationValue {
    #[default]
    Auto,
    Link,
    Parent,
}

impl From<MessagingTable> for MessagingSettings {
    fn from(table: MessagingTable) -> Self {
        let correlation = match table.correlation {
            CorrelationValue::Link => Correlation::Link,
            CorrelationValue::Auto | CorrelationValue::Parent => Correlation::Parent,
        };
        Self { correlation, includes_batches: table.correlation == CorrelationValue::Parent }
    }
}

impl From<MessagingSettings> for MessagingTable {
    fn from(settings: MessagingSettings) -> Self {
        let correlation = match settings.correlation {
            Correlation::Link => CorrelationValue::Link,
            Correlation::Parent if settings.includes_batches => CorrelationValue::Parent,
            Correlation::Parent => CorrelationValue::Auto,
        };
        Self { correlation }
    }
}

/// The relation between a delivery's span and the publisher's trace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Correlation {
    /// A span link between separate traces.
    Link,
    /// A span in the publisher's trace, which also has the link.
    #[default]
    #[serde(alias = "auto")]
    Parent,
}

impl BaseSettings {
    /// Returns true if the listeners for clients use TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.tls.is_on()
    }

    /// Returns true if every client must present a certificate.
    #[must_use]
    pub fn requires_client_certificate(&self) -> bool {
        self.tls.requires_client_certificate()
    }

    /// Returns the defaults of `service`, with its client port and peer port.
    #[must_use]
    pub fn new(service: &str, port: u16, peer_port: u16) -> Self {
        let loopback = |port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
        Self {
            node: format!("{service}-1"),
            listen: loopback(port),
            peer_listen: loopback(peer_port),
            extra_listen: Vec::new(),
            extra_peer_listen: Vec::new(),
            metrics_listen: Vec::new(),
            listen_names: Vec::new(),
            advertise: String::new(),
            zone: String::new(),
            data_dir: PathBuf::from("data").join(service),
            secrets_dir: String::new(),
            insecure: false,
            threads: 0,
            force_new_cluster: false,
            browser: Browser::default(),
            coordinator: CoordinatorSettings::default(),
            tls: TlsSettings::default(),
            peer_tls: PeerTlsSettings::default(),
            proxy_protocol: ProxyProtocolSettings::default(),
            limits: LimitSettings::default(),
            drain: DrainSettings::default(),
            log: LogSettings::default(),
            telemetry: TelemetrySettings::default(),
        }
    }

    pub(crate) fn peer_url(&self, bound: SocketAddr) -> String {
        let scheme = if self.peer_tls.is_on() { "https" } else { "http" };
        let port = bound.port();
        match self.required_peer_name(&bound.ip().to_string(), port) {
            Some(name) => format!("{scheme}://{name}:{port}"),
            None => format!("{scheme}://{bound}"),
        }
    }
}

impl Default for LimitSettings {
    fn default() -> Self {
        Self {
            max_body_bytes: 8 * 1024 * 1024,
            max_buffered_bytes: 256 * 1024 * 1024,
            rates_file: String::new(),
            max_connections: 8192,
            address_share: 0.5,
            max_in_flight: 4096,
            max_waiting: 4096,
            header_timeout_seconds: 30,
            body_timeout_seconds: 30,
            idle_timeout_seconds: 120,
            tcp_keepalive_seconds: 30,
            tcp_user_timeout_seconds: 0,
            park_idle_http2: true,
            request_timeout_seconds: 120,
        }
    }
}

impl LimitSettings {
    /// Returns the part of `total` that one IP address may use.
    #[must_use]
    pub fn share_of(&self, total: usize) -> usize {
        (total as f64 * self.address_share).ceil() as usize
    }

    pub(crate) fn header_timeout(&self) -> Duration {
        Duration::from_secs(self.header_timeout_seconds)
    }

    pub(crate) fn body_timeout(&self) -> Duration {
        Duration::from_secs(self.body_timeout_seconds)
    }

    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_secs(self.idle_timeout_seconds)
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_secs(self.request_timeout_seconds)
    }
}

impl Default for DrainSettings {
    fn default() -> Self {
        Self { delay_ms: 0, timeout_seconds: 10 }
    }
}

impl Default for LogSettings {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text }
    }
}

impl Default for TelemetrySettings {
    fn default() -> Self {
        Self {
            otlp_endpoint: String::new(),
            otlp_protocol: "http/protobuf".to_owned(),
            detail: TraceDetail::Full,
            record_keys: false,
            sample_ratio: 1.0,
            messaging: MessagingSettings::default(),
        }
    }
}
