//! The request of an HTTP health check.
//!
//! It uses hyper directly, because it must check the resolved address before it connects, and take
//! the TLS server name from the check.

use api::headers::HEALTH_CHECK;
use bytes::Bytes;
use http::header::{AUTHORIZATION, COOKIE, HOST, LOCATION, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use runtime::Subtask;
use tokio::time::timeout_at;
use url::Url;

use super::probe::{Attempt, ProbeError, ProbeResult};
use crate::store::consul::HttpRequest;

/// A response body is read up to this size. The check passes without the rest.
const MAX_BODY_BYTES: usize = 1 << 20;
/// The part of the body that the output of a check quotes.
const MAX_OUTPUT_BYTES: usize = 4096;
const MAX_REDIRECTS: usize = 10;

/// The next request of a probe, which redirects change.
struct Hop {
    uri: Uri,
    method: Method,
    headers: HeaderMap,
    body: Bytes,
}

pub(super) async fn probe(attempt: &Attempt<'_>, request: &HttpRequest) -> ProbeResult {
    let subject = format!("HTTP {} {}", request.method, request.url);
    match exchange(attempt, request).await {
        Ok((status, body)) => ProbeResult {
            outcome: if status.is_success() { Ok(()) } else { Err(ProbeError::Status(status)) },
            output: format!("{subject}: {status} Output: {}", String::from_utf8_lossy(&body)),
        },
        Err(error) => ProbeResult { outcome: Err(error), output: format!("{subject}: {error}") },
    }
}

/// Returns the final status and the start of the body.
async fn exchange(
    attempt: &Attempt<'_>,
    request: &HttpRequest,
) -> Result<(StatusCode, Vec<u8>), ProbeError> {
    let mut hop = Hop::first(request).ok_or(ProbeError::Unreachable)?;
    for _ in 0..=MAX_REDIRECTS {
        let (response, _connection) = attempt.limit(hop.send(attempt)).await?;
        let status = response.status();
        if request.follows_redirects
            && status.is_redirection()
            && let Some(location) = response.headers().get(LOCATION)
        {
            hop = hop.redirected(status, location).ok_or(ProbeError::Status(status))?;
            continue;
        }
        if !status.is_success() && !attempt.quotes_response {
            return Ok((status, Vec::new()));
        }
        return match read_body(attempt, response.into_body()).await {
            Err(_) if !status.is_success() => Ok((status, Vec::new())),
            body => Ok((status, body?)),
        };
    }
    Err(ProbeError::Redirects)
}

async fn read_body(attempt: &Attempt<'_>, mut body: Incoming) -> Result<Vec<u8>, ProbeError> {
    let mut quoted = Vec::new();
    let mut bytes = 0;
    while bytes <= MAX_BODY_BYTES {
        let frame = timeout_at(attempt.deadline, body.frame()).await;
        let Some(frame) = frame.map_err(|_| ProbeError::SlowBody(attempt.timeout))? else { break };
        let data = frame.map_err(|_broken| ProbeError::Protocol)?.into_data().unwrap_or_default();
        bytes += data.len();
        if attempt.quotes_response {
            quoted.extend(data.iter().take(MAX_OUTPUT_BYTES - quoted.len()));
        }
    }
    Ok(quoted)
}

impl Hop {
    /// Returns `None` for an invalid request, which only a direct write to the key can store.
    fn first(request: &HttpRequest) -> Option<Self> {
        let mut headers = HeaderMap::new();
        for (name, values) in &request.headers {
            for value in values {
                let name = HeaderName::try_from(name).ok()?;
                headers.try_append(name, HeaderValue::from_bytes(value.as_bytes()).ok()?).ok()?;
            }
        }
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("Quartet Health Check"));
        headers.insert(HEALTH_CHECK, HeaderValue::from_static("1"));
        telemetry::trace::inject_untraced(&mut headers);
        let uri = request.url.parse().ok()?;
        let method = request.method.parse().ok()?;
        Some(Self { uri, method, headers, body: request.body.clone().into() })
    }

    fn redirected(mut self, status: StatusCode, location: &HeaderValue) -> Option<Self> {
        let current = Url::parse(&self.uri.to_string()).ok()?;
        let location = location.to_str().ok()?;
        let url = current.join(location).ok()?;
        let uri: Uri = url.as_str().parse().ok()?;
        // Credentials are meant only for the host of the check.
        if uri.host() != self.uri.host() {
            for name in [AUTHORIZATION, COOKIE, HOST] {
                self.headers.remove(name);
            }
        }
        let keeps_method =
            matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
        if !keeps_method && self.method != Method::HEAD {
            self.method = Method::GET;
            self.body = Bytes::new();
        }
        matches!(url.scheme(), "http" | "https").then_some(Self { uri, ..self })
    }

    /// Returns the response headers, and the task of the connection, which the body needs.
    async fn send(
        &self,
        attempt: &Attempt<'_>,
    ) -> Result<(http::Response<Incoming>, Subtask<hyper::Result<()>>), ProbeError> {
        let uri = &self.uri;
        let uses_tls = self.uri.scheme_str() == Some("https");
        let host = uri.host().unwrap_or_default();
        let address =
            format!("{host}:{}", uri.port_u16().unwrap_or(if uses_tls { 443 } else { 80 }));
        let stream = TokioIo::new(attempt.connect(&address, uses_tls).await?);
        let handshake = hyper::client::conn::http1::handshake(stream).await;
        let (mut sender, connection) = handshake.map_err(|_| ProbeError::Protocol)?;
        let connection = runtime::spawn("probe_connection", connection).abort_on_drop();

        let mut request = Request::new(Full::new(self.body.clone()));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        *request.headers_mut() = self.headers.clone();
        let authority = if uri.port().is_some() { &address } else { host };
        let authority = HeaderValue::from_bytes(authority.as_bytes());
        request
            .headers_mut()
            .entry(HOST)
            .or_insert(authority.map_err(|_| ProbeError::Unreachable)?);
        let response = sender.send_request(request).await.map_err(|_| ProbeError::Protocol)?;
        Ok((response, connection))
    }
}
