//! Settings of the OTLP exporter (`OTEL_EXPORTER_OTLP_*`) and of its queue (`OTEL_BSP_*`).

use std::fmt;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

use super::env::Env;
use super::{Endpoint, InitError};

/// Maximum memory of the spans that are queued or being exported.
pub(crate) const MAX_QUEUE_BYTES: usize = 32 * 1024 * 1024;

/// The largest queue size. The byte limit admits no more spans of 256 bytes, and few are smaller.
pub(super) const MAX_QUEUE_SPANS: usize = MAX_QUEUE_BYTES / 256;

/// The specification's 2,048 spans would last a fully traced broker only a few dozen milliseconds.
const DEFAULT_QUEUE_SPANS: usize = 16_384;
/// Batches are sent one at a time, so throughput is at most one batch per round trip. The
/// specification's default is 512.
const DEFAULT_BATCH_SPANS: usize = 2048;
const DEFAULT_SCHEDULE_DELAY: Duration = Duration::from_secs(5);
/// With a delay of 0, the exporter would spin.
const MIN_SCHEDULE_DELAY: Duration = Duration::from_millis(1);
const DEFAULT_OTLP_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_BSP_TIMEOUT: Duration = Duration::from_secs(30);

/// The transport and the encoding of export requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    HttpBinary,
    HttpJson,
    Grpc,
}

const PROTOCOLS: [(&str, Protocol); 3] = [
    ("http/protobuf", Protocol::HttpBinary),
    ("http/json", Protocol::HttpJson),
    ("grpc", Protocol::Grpc),
];

/// The configuration of the OTLP exporter.
#[derive(Clone, Debug)]
pub(crate) struct OtlpConfig {
    pub(crate) protocol: Protocol,
    pub(crate) endpoint: Endpoint,
    /// The values are marked as sensitive, so `Debug` omits them.
    pub(crate) headers: HeaderMap,
    pub(crate) gzip: bool,
    /// The time limit for one export request, including its retries.
    pub(crate) timeout: Duration,
    pub(crate) tls: TlsFiles,
    pub(crate) batching: Batching,
}

/// The PEM files for a TLS connection to the collector.
#[derive(Clone, Debug)]
pub(crate) struct TlsFiles {
    /// Replaces the system's trust store.
    pub(crate) certificate: Option<PemFile>,
    pub(crate) client_certificate: Option<PemFile>,
    pub(crate) client_key: Option<PemFile>,
}

/// A path, with the variable that named it for error messages.
#[derive(Clone, Debug)]
pub(crate) struct PemFile {
    pub(crate) variable: String,
    pub(crate) path: String,
}

/// The settings of the export queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Batching {
    pub(crate) queue_spans: usize,
    pub(crate) batch_spans: usize,
    pub(crate) delay: Duration,
}

impl OtlpConfig {
    /// Returns true if a variable or the setting `configured` names a collector.
    pub(super) fn has_endpoint(env: &mut Env<'_>, configured: &str) -> bool {
        !configured.trim().is_empty() || env.otlp("ENDPOINT", |env, name| env.text(name)).is_some()
    }

    /// Reads the variables. `configured` is the endpoint from the service's settings, or empty.
    pub(super) fn read(env: &mut Env<'_>, configured: &str) -> Result<Self, InitError> {
        let protocol = env.otlp("PROTOCOL", |env, name| env.choice(name, &PROTOCOLS));
        let protocol = protocol.unwrap_or(Protocol::HttpBinary);
        let endpoint = endpoint(env, protocol, configured)?;
        let compressions = [("gzip", true), ("none", false)];
        let gzip = env.otlp("COMPRESSION", |env, name| env.choice(name, &compressions));
        let otlp_timeout = env.otlp("TIMEOUT", Env::timeout).unwrap_or(DEFAULT_OTLP_TIMEOUT);
        let bsp_timeout = env.timeout("OTEL_BSP_EXPORT_TIMEOUT").unwrap_or(DEFAULT_BSP_TIMEOUT);
        Ok(Self {
            protocol,
            headers: env.otlp("HEADERS", headers).unwrap_or_default(),
            gzip: gzip.unwrap_or(false),
            timeout: otlp_timeout.min(bsp_timeout),
            tls: tls_files(env, &endpoint),
            batching: batching(env),
            endpoint,
        })
    }

    /// The same address with gRPC in place of HTTP, or the reverse. `None` for a Unix socket.
    pub(crate) fn with_other_protocol(&self) -> Option<Self> {
        let address = self.endpoint.address();
        let (protocol, endpoint) = match self.protocol {
            Protocol::Grpc => (Protocol::HttpBinary, Endpoint::http_base(&address)),
            _ => (Protocol::Grpc, Endpoint::grpc(&address, "http")),
        };
        Some(Self { protocol, endpoint: endpoint.ok()?, ..self.clone() })
    }
}

impl fmt::Display for OtlpConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = PROTOCOLS.iter().find(|(_, protocol)| *protocol == self.protocol);
        write!(f, "OTLP {} -> {}", protocol.map_or("", |(name, _)| *name), self.endpoint)
    }
}

fn endpoint(env: &mut Env<'_>, protocol: Protocol, setting: &str) -> Result<Endpoint, InitError> {
    let for_traces = env.text("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT");
    let general = env.text("OTEL_EXPORTER_OTLP_ENDPOINT");
    let general = general.as_deref().or(Some(setting.trim()).filter(|url| !url.is_empty()));
    if protocol != Protocol::Grpc {
        return match for_traces {
            Some(url) => Endpoint::http(&url),
            None => Endpoint::http_base(general.unwrap_or("http://localhost:4318")),
        };
    }
    let target = for_traces.as_deref().or(general).unwrap_or("http://localhost:4317");
    let insecure = env.otlp("INSECURE", Env::boolean).unwrap_or(false);
    let endpoint = Endpoint::grpc(target, if insecure { "http" } else { "https" })?;
    if endpoint.has_credentials() {
        let message = "gRPC ignores credentials in the URL; use OTEL_EXPORTER_OTLP_HEADERS";
        env.warn("OTLP endpoint", message);
    }
    Ok(endpoint)
}

/// Parses `name=value,name=value` with percent-encoded values. A warning gives only the position of an
/// invalid entry, because any part of it may be a secret.
fn headers(env: &mut Env<'_>, variable: &str) -> Option<HeaderMap> {
    let list = env.text(variable)?;
    let mut headers = HeaderMap::new();
    for (entry, position) in list.split(',').zip(1_usize..) {
        if let Some((name, value)) = header(entry) {
            headers.insert(name, value);
        } else if !entry.trim().is_empty() {
            env.warn(variable, format_args!("ignoring entry {position}; expected name=value"));
        }
    }
    Some(headers)
}

fn header(entry: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = entry.split_once('=')?;
    let value: Vec<u8> = percent_decode_str(value.trim()).collect();
    let mut value = HeaderValue::from_bytes(&value).ok()?;
    value.set_sensitive(true);
    Some((name.trim().parse().ok()?, value))
}

fn tls_files(env: &mut Env<'_>, endpoint: &Endpoint) -> TlsFiles {
    let mut file = |option: &str| {
        let file = env.otlp(option, |env, name| {
            Some(PemFile { variable: name.to_owned(), path: env.text(name)? })
        })?;
        if !endpoint.is_tls() {
            env.warn(&file.variable, format_args!("ignored, because {endpoint} does not use TLS"));
        }
        Some(file)
    };
    TlsFiles {
        certificate: file("CERTIFICATE"),
        client_certificate: file("CLIENT_CERTIFICATE"),
        client_key: file("CLIENT_KEY"),
    }
}

fn batching(env: &mut Env<'_>) -> Batching {
    let queue_spans = at_most(env, "OTEL_BSP_MAX_QUEUE_SIZE", MAX_QUEUE_SPANS);
    let queue_spans = queue_spans.unwrap_or(DEFAULT_QUEUE_SPANS);
    // A batch as large as the queue would be sent only when spans are already being dropped.
    let batch_spans = at_most(env, "OTEL_BSP_MAX_EXPORT_BATCH_SIZE", queue_spans)
        .unwrap_or(DEFAULT_BATCH_SPANS.min(queue_spans.div_ceil(4)));
    let delay = env.duration("OTEL_BSP_SCHEDULE_DELAY").unwrap_or(DEFAULT_SCHEDULE_DELAY);
    Batching { queue_spans, batch_spans, delay: delay.max(MIN_SCHEDULE_DELAY) }
}

fn at_most(env: &mut Env<'_>, name: &str, max: usize) -> Option<usize> {
    let spans = env.positive(name)?;
    if spans > max {
        env.warn(name, format_args!("{spans} spans do not fit into the queue; using {max}"));
    }
    Some(spans.min(max))
}
