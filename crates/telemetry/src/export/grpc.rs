//! The OTLP/gRPC transport.

use std::error::Error as _;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use http::HeaderMap;
use http::uri::PathAndQuery;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use prost::Message as _;
use tonic::client::Grpc;
use tonic::codec::{Codec, CompressionEncoding, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use super::BoxError;
use super::failure::{Cause, Failure, Outcome, Retry, with_causes};
use super::tls::TlsSettings;
use crate::settings::OtlpConfig;

const EXPORT_METHOD: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// An export on a connection that has been unresponsive for this long triggers a ping. Without it, a
/// connection to a vanished host would be reused until TCP gives up.
const PING_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct GrpcTransport {
    client: Grpc<Channel>,
    headers: HeaderMap,
}

impl GrpcTransport {
    pub(super) fn new(config: &OtlpConfig, tls: Option<TlsSettings>) -> Result<Self, BoxError> {
        let mut endpoint = Endpoint::from_shared(config.endpoint.address())?
            .user_agent(super::USER_AGENT)?
            .connect_timeout(config.timeout)
            .http2_keep_alive_interval(PING_INTERVAL)
            // Requests that timed out stay in this buffer until a pending connection attempt ends.
            .buffer_size(1);
        if let Some(tls) = tls {
            endpoint = tls.apply_to_grpc(endpoint, config.timeout)?;
        }
        let mut client = Grpc::new(endpoint.connect_lazy());
        if config.gzip {
            let gzip = CompressionEncoding::Gzip;
            client = client.send_compressed(gzip).accept_compressed(gzip);
        }
        Ok(Self { client, headers: config.headers.clone() })
    }

    pub(super) async fn send(&self, message: Bytes) -> Outcome {
        let mut client = self.client.clone();
        if let Err(error) = client.ready().await {
            return Err(Failure::transient(Cause::Unreachable(with_causes(&error))));
        }
        let mut request = Request::new(message);
        *request.metadata_mut() = MetadataMap::from_headers(self.headers.clone());
        match client.unary(request, PathAndQuery::from_static(EXPORT_METHOD), ExportCodec).await {
            Ok(response) => Ok(response.into_inner().partial_success.unwrap_or_default()),
            Err(status) => Err(failure(&status)),
        }
    }
}

fn failure(status: &Status) -> Failure {
    if let Some(error) = status.source() {
        let text = with_causes(error);
        let mut causes = std::iter::successors(Some(error), |error| (*error).source());
        let is_connect = causes.any(|cause| cause.is::<tonic::ConnectError>());
        let cause = if is_connect { Cause::Unreachable(text) } else { Cause::Protocol(text) };
        return Failure::transient(cause);
    }
    let retry = retry(status);
    // tonic derives these statuses from an HTTP/2 response that is not gRPC.
    let prefixes = ["protocol error", "grpc-status header missing", "Missing response message"];
    let is_derived = prefixes.iter().any(|prefix| status.message().starts_with(prefix));
    let cause = if is_derived && retry == Retry::Never {
        Cause::Protocol("the response is not a gRPC response".to_owned())
    } else {
        Cause::Grpc(status.code())
    };
    Failure { cause, retry, message: status.message().to_owned() }
}

/// Applies the table of retryable codes in the OTLP specification.
fn retry(status: &Status) -> Retry {
    match (status.code(), requested_delay(status)) {
        (Code::ResourceExhausted, Some(delay)) => Retry::After(delay),
        (
            Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::OutOfRange
            | Code::Unavailable
            | Code::DataLoss,
            delay,
        ) => Retry::After(delay.unwrap_or_default()),
        _ => Retry::Never,
    }
}

fn requested_delay(status: &Status) -> Option<Duration> {
    let details = StatusDetails::decode(status.details()).ok()?.details;
    let detail =
        details.iter().find(|detail| detail.type_url.ends_with("/google.rpc.RetryInfo"))?;
    let delay = RetryInfo::decode(detail.value.as_slice()).ok()?.retry_delay?;
    let seconds = Duration::from_secs(delay.seconds.try_into().ok()?);
    seconds.checked_add(Duration::from_nanos(delay.nanos.try_into().ok()?))
}

/// The details of a `google.rpc.Status`.
#[derive(prost::Message)]
struct StatusDetails {
    #[prost(message, repeated, tag = "3")]
    details: Vec<Detail>,
}

/// `google.protobuf.Any`.
#[derive(prost::Message)]
struct Detail {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `google.rpc.RetryInfo`.
#[derive(prost::Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    retry_delay: Option<RetryDelay>,
}

/// `google.protobuf.Duration`.
#[derive(prost::Message)]
struct RetryDelay {
    #[prost(int64, tag = "1")]
    seconds: i64,
    #[prost(int32, tag = "2")]
    nanos: i32,
}

/// Sends a request that is already encoded, and decodes the response.
struct ExportCodec;

impl Codec for ExportCodec {
    type Encode = Bytes;
    type Decode = ExportTraceServiceResponse;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for ExportCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, request: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&request);
        Ok(())
    }
}

impl Decoder for ExportCodec {
    type Item = ExportTraceServiceResponse;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Self::Item>, Status> {
        match ExportTraceServiceResponse::decode(buffer) {
            Ok(response) => Ok(Some(response)),
            Err(error) => Err(Status::internal(format!("protocol error: {error}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_collector_is_retried_only_after_its_requested_delay() {
        let retry_delay = Some(RetryDelay { seconds: 2, nanos: 500_000_000 });
        let detail = Detail {
            type_url: "type.googleapis.com/google.rpc.RetryInfo".to_owned(),
            value: RetryInfo { retry_delay }.encode_to_vec(),
        };
        let details = StatusDetails { details: vec![detail] }.encode_to_vec();
        let throttled = Status::with_details(Code::ResourceExhausted, "slow down", details.into());
        assert_eq!(retry(&throttled), Retry::After(Duration::from_millis(2500)));
        assert_eq!(retry(&Status::resource_exhausted("too large")), Retry::Never);
    }
}
