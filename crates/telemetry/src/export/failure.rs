//! The causes of a failed export, and their remedies.

use std::error::Error;
use std::time::Duration;

use http::StatusCode;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTracePartialSuccess;
use tonic::Code;

use crate::settings::{OtlpConfig, Protocol};

const JAEGER_UI_PORT: u16 = 16686;
const GRPC_PORT: u16 = 4317;
const HTTP_PORT: u16 = 4318;

/// The result of one request: the collector's confirmation, with the spans that it has rejected.
pub(super) type Outcome = Result<ExportTracePartialSuccess, Failure>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    /// There is no connection.
    #[error("{0}")]
    Unreachable(String),
    /// The server accepted the connection, but sent no response of the configured protocol.
    #[error("{0}")]
    Protocol(String),
    #[error("the port serves the other OTLP protocol")]
    OtherProtocol,
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("the response is an HTML page, not an OTLP response")]
    Html,
    #[error("the response has status {0}, but is not an OTLP response")]
    NotOtlp(StatusCode),
    #[error("the response has status {0}")]
    Status(StatusCode),
    #[error("the response has the gRPC status {0:?}")]
    Grpc(Code),
    #[error("the collector rejected {0} of the spans in a batch")]
    Rejected(u64),
}

/// The retry that the OTLP specification allows after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    Never,
    /// With exponential backoff, and not before the delay that the collector has requested.
    After(Duration),
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) cause: Cause,
    pub(super) retry: Retry,
    /// The collector's own explanation. It can quote a credential, so only the log has it.
    pub(super) message: String,
}

impl Failure {
    pub(super) const fn permanent(cause: Cause) -> Self {
        Self { cause, retry: Retry::Never, message: String::new() }
    }

    pub(super) const fn transient(cause: Cause) -> Self {
        Self { cause, retry: Retry::After(Duration::ZERO), message: String::new() }
    }
}

impl Cause {
    /// Returns true if the same collector may accept a request without spans.
    pub(super) const fn depends_on_spans(&self) -> bool {
        matches!(
            self,
            Self::Rejected(_)
                | Self::Status(StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE)
                | Self::Grpc(Code::InvalidArgument | Code::ResourceExhausted)
        )
    }

    /// Returns true if a port of the other OTLP protocol would fail in this way.
    pub(super) const fn suggests_other_protocol(&self) -> bool {
        matches!(
            self,
            Self::Protocol(_)
                | Self::Status(StatusCode::UNSUPPORTED_MEDIA_TYPE)
                | Self::Grpc(Code::Unimplemented)
        )
    }

    /// The most likely remedy, as sentences without a semicolon.
    pub(super) fn remedy(&self, config: &OtlpConfig) -> String {
        match self.collector_remedy() {
            Some(remedy) => remedy.to_owned(),
            None => self.address_remedy(config),
        }
    }

    /// The remedy for a response that a collector at the right address can send.
    fn collector_remedy(&self) -> Option<&'static str> {
        Some(match self {
            Self::Rejected(_) | Self::Grpc(Code::InvalidArgument) => {
                "Check the limits and the log of the collector."
            }
            Self::Status(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
            | Self::Grpc(Code::Unauthenticated | Code::PermissionDenied) => {
                "Set the collector's credentials in OTEL_EXPORTER_OTLP_HEADERS."
            }
            Self::Status(StatusCode::PAYLOAD_TOO_LARGE) | Self::Grpc(Code::ResourceExhausted) => {
                "Lower OTEL_BSP_MAX_EXPORT_BATCH_SIZE, or raise the collector's limits."
            }
            Self::Status(status) if status.is_server_error() || status.as_u16() == 429 => {
                "Check the load and the log of the collector, or lower the sample ratio."
            }
            Self::Grpc(code) if *code != Code::Unimplemented => {
                "Check the load and the log of the collector, or lower the sample ratio."
            }
            _ => return None,
        })
    }

    /// The remedy for a wrong port, protocol or path.
    fn address_remedy(&self, config: &OtlpConfig) -> String {
        let url = config.endpoint.url();
        let Some(port) = url.port_or_known_default() else {
            return "Check that an OTLP collector listens on this socket.".to_owned();
        };
        let is_grpc = config.protocol == Protocol::Grpc;
        let (own, own_port) = if is_grpc { ("gRPC", GRPC_PORT) } else { ("HTTP", HTTP_PORT) };
        let (other, other_port) = if is_grpc { ("HTTP", HTTP_PORT) } else { ("gRPC", GRPC_PORT) };
        let right_port = format!("Use the collector's OTLP/{own} port, usually {own_port}");
        if matches!(self, Self::OtherProtocol) || port == other_port {
            let protocol = if is_grpc { "http/protobuf" } else { "grpc" };
            return format!(
                "Port {port} is for OTLP/{other}. {right_port}, or set the OTLP protocol to {protocol}."
            );
        }
        match self {
            _ if port == JAEGER_UI_PORT => format!("Port {port} is the Jaeger UI. {right_port}."),
            Self::Html => format!(
                "Port {port} serves a web page, such as the Jaeger UI or a login form. {right_port}."
            ),
            Self::Status(status) if status.is_redirection() => format!(
                "Port {port} redirects the request. {right_port}, or the URL to which it redirects."
            ),
            _ if !is_grpc && !url.path().ends_with("/v1/traces") => {
                "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT is used verbatim and usually ends in /v1/traces."
                    .to_owned()
            }
            Self::Unreachable(_) | Self::Timeout(_) if config.endpoint.is_tls() => format!(
                "Check that an OTLP collector serves TLS on port {port}. Use http:// for plaintext, \
                 or OTEL_EXPORTER_OTLP_CERTIFICATE for a private CA."
            ),
            Self::Unreachable(_) | Self::Timeout(_) => {
                format!("Check that an OTLP collector is running on port {port} of that host.")
            }
            _ => format!(
                "Port {port} does not serve OTLP/{own} at this URL. {right_port}, and https:// if \
                 it requires TLS."
            ),
        }
    }
}

/// Formats an error and its causes, of which some libraries repeat the text.
pub(super) fn with_causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    let mut texts: Vec<_> = chain.map(ToString::to_string).collect();
    texts.dedup();
    texts.join(": ")
}
