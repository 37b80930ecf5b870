//! Settings that every service has.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::ClientIdentity;
use serde::{Deserialize, Serialize};

/// The shared top-level settings, which each service flattens into its own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Base {
    /// The node's name in `x-quartet-node`, traces and registrations. It is unique within a
    /// service.
    pub node: String,
    /// The address of the client listener.
    pub listen: SocketAddr,
    /// The address of the listener for other nodes of the same service.
    pub peer_listen: SocketAddr,
    /// The `host:port` at which others reach `listen`. If empty, `listen` is used.
    pub advertise: String,
    /// The node's failure domain, such as a rack or a data centre; may be empty. Brokers spread
    /// replicas across zones, and gateways prefer endpoints in their own zone.
    pub zone: String,
    /// The directory for all durable state. Only one process may use it at a time.
    pub data_dir: PathBuf,
    /// Allow listening beyond loopback without authentication.
    pub insecure: bool,
    /// The number of worker threads, or 0 for one per core.
    pub threads: usize,
    /// The coordinator for service registration and discovery.
    pub coordinator: Coordinator,
    /// TLS for the client listener.
    pub tls: Tls,
    /// mTLS between the nodes of a service.
    pub peer_tls: PeerTls,
    /// Limits on connections and requests.
    pub limits: Limits,
    /// Graceful shutdown.
    pub drain: Drain,
    /// Logging to standard error.
    pub log: Log,
    /// Trace export.
    pub telemetry: Telemetry,
}

/// The coordinator, or any etcd with the v3 JSON gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Coordinator {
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

/// TLS settings of the client listener. Without them it serves plain HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    /// PEM file with the server certificate and its intermediates.
    pub certificate_file: String,
    /// PEM file with the private key. Both files are reloaded when they change.
    pub key_file: String,
}

impl Tls {
    pub(crate) fn is_on(&self) -> bool {
        !self.certificate_file.is_empty()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.certificate_file.is_empty() == self.key_file.is_empty() {
            return Ok(());
        }
        Err("tls.certificate_file and tls.key_file must be set together".to_owned())
    }
}

/// mTLS settings for peer traffic. With them peer URLs use `https`, otherwise plain HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PeerTls {
    /// PEM file with the certificate for the host of this node's peer URL, and its intermediates.
    /// It serves as both the server and the client certificate.
    pub certificate_file: String,
    /// PEM file with the private key.
    pub key_file: String,
    /// PEM file with the CA certificates that sign peers' certificates. All three files are
    /// reloaded when they change.
    pub ca_file: String,
    /// Hosts whose certificates are accepted in addition to the members', such as a replica that
    /// follows without being a member.
    pub also: Vec<String>,
}

impl PeerTls {
    pub(crate) fn is_on(&self) -> bool {
        !self.certificate_file.is_empty()
    }

    pub(crate) fn files(&self) -> ClientIdentity<'_> {
        ClientIdentity {
            certificate: Path::new(&self.certificate_file),
            key: Path::new(&self.key_file),
            authorities: Path::new(&self.ca_file),
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let files = [&self.certificate_file, &self.key_file, &self.ca_file];
        if files.iter().all(|file| file.is_empty()) || files.iter().all(|file| !file.is_empty()) {
            return Ok(());
        }
        let detail = "peer_tls.certificate_file, key_file and ca_file must be set together";
        Err(detail.to_owned())
    }
}

/// Authentication settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Auth {
    /// The tokens file that `quartet token` writes, which is reloaded when it changes. If empty,
    /// authentication is disabled.
    pub tokens_file: String,
}

impl Auth {
    pub(crate) fn is_on(&self) -> bool {
        !self.tokens_file.is_empty()
    }
}

/// Limits on connections and requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Maximum size of a request body.
    pub max_body_bytes: u64,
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
    /// Timeout for producing a response. A client may set a shorter deadline.
    pub request_timeout_seconds: u64,
}

/// Graceful shutdown settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Drain {
    /// Delay between failing `/readyz` and closing the listeners, so that load balancers notice
    /// first.
    pub delay_ms: u64,
    /// Time for requests in flight to finish.
    pub timeout_seconds: u64,
}

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Log {
    /// `error`, `warn`, `info`, `debug` or `trace`, also per module: `info,hyper=warn`.
    pub level: String,
    /// `text` for people, `json` for collectors.
    pub format: LogFormat,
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
pub struct Telemetry {
    /// The collector's URL, such as `http://localhost:4318`. If it is empty, no spans are recorded.
    pub otlp_endpoint: String,
    /// The fraction of new traces that are sampled, from 0 to 1. A caller's decision takes
    /// precedence.
    pub sample_ratio: f64,
    /// Tracing of messages.
    pub messaging: Messaging,
}

/// Tracing settings for messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Messaging {
    /// `link`: a delivery links to its publish. `parent`: it also shows in the publisher's trace.
    pub correlation: Correlation,
}

/// The relation between a delivery's span and the publisher's trace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Correlation {
    /// A span link between separate traces.
    #[default]
    Link,
    /// A span link, and also a span in the publisher's trace.
    Parent,
}

impl Base {
    /// Returns the defaults of `service`, with its client port and peer port.
    #[must_use]
    pub fn new(service: &str, port: u16, peer_port: u16) -> Self {
        let loopback = |port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
        Self {
            node: format!("{service}-1"),
            listen: loopback(port),
            peer_listen: loopback(peer_port),
            advertise: String::new(),
            zone: String::new(),
            data_dir: PathBuf::from("data").join(service),
            insecure: false,
            threads: 0,
            coordinator: Coordinator::default(),
            tls: Tls::default(),
            peer_tls: PeerTls::default(),
            limits: Limits::default(),
            drain: Drain::default(),
            log: Log::default(),
            telemetry: Telemetry::default(),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_body_bytes: 8 * 1024 * 1024,
            max_connections: 8192,
            address_share: 0.5,
            max_in_flight: 4096,
            max_waiting: 4096,
            header_timeout_seconds: 30,
            body_timeout_seconds: 30,
            idle_timeout_seconds: 120,
            request_timeout_seconds: 120,
        }
    }
}

impl Limits {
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

impl Default for Drain {
    fn default() -> Self {
        Self { delay_ms: 0, timeout_seconds: 10 }
    }
}

impl Default for Log {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text }
    }
}

impl Default for Telemetry {
    fn default() -> Self {
        Self { otlp_endpoint: String::new(), sample_ratio: 1.0, messaging: Messaging::default() }
    }
}
