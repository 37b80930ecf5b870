//! One HTTP health check request.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{StatusCode, Uri};
use http_body_util::{BodyExt as _, Empty};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::TokioExecutor;
use tokio::time::{Instant, timeout_at};

/// A response body is read up to this size. The check passes without the rest.
const MAX_BODY_BYTES: usize = 1 << 20;

pub(super) type HttpClient = Client<HttpConnector, Empty<Bytes>>;

/// The reason why a probe failed. The text is stored and shown to every reader of the instance, so
/// it quotes neither the URL nor the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProbeError {
    #[error("HTTP status {}", .0.as_u16())]
    Status(StatusCode),
    #[error("timeout: no response within {} s", .0.as_secs())]
    NoResponse(Duration),
    #[error("timeout: the response body was incomplete after {} s", .0.as_secs())]
    SlowBody(Duration),
    #[error("connection refused")]
    Refused,
    #[error("cannot resolve or reach the host")]
    Unreachable,
    #[error("the connection closed early or the response is not HTTP")]
    Protocol,
}

impl ProbeError {
    pub(super) const fn is_timeout(self) -> bool {
        matches!(self, Self::NoResponse(_) | Self::SlowBody(_))
    }
}

/// A client that opens a connection for each probe, and so also checks that the instance accepts
/// connections.
pub(super) fn client() -> HttpClient {
    Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build_http()
}

/// Requests `url`. `timeout` covers everything from name resolution to the end of the body.
pub(super) async fn probe(
    client: &HttpClient,
    url: Uri,
    timeout: Duration,
) -> Result<(), ProbeError> {
    let deadline = Instant::now() + timeout;
    let mut request = http::Request::default();
    *request.uri_mut() = url;
    telemetry::trace::inject_untraced(request.headers_mut());
    let response = timeout_at(deadline, client.request(request)).await;
    let response = response.map_err(|_elapsed| ProbeError::NoResponse(timeout))?;
    let response = response.map_err(|error| classify(&error))?;
    if !response.status().is_success() {
        return Err(ProbeError::Status(response.status()));
    }
    let (mut body, mut bytes) = (response.into_body(), 0);
    while bytes <= MAX_BODY_BYTES {
        let frame = timeout_at(deadline, body.frame()).await;
        let Some(frame) = frame.map_err(|_elapsed| ProbeError::SlowBody(timeout))? else { break };
        bytes += frame.map_err(|_broken| ProbeError::Protocol)?.data_ref().map_or(0, Bytes::len);
    }
    Ok(())
}

fn classify(error: &legacy::Error) -> ProbeError {
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    let kind = causes.find_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
    match kind {
        Some(io::ErrorKind::ConnectionRefused) => ProbeError::Refused,
        _ if error.is_connect() => ProbeError::Unreachable,
        _ => ProbeError::Protocol,
    }
}
