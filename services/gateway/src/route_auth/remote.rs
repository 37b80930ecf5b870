//! A URL that the gateway requests in order to authenticate a client.

use std::fmt;
use std::time::Duration;

use api::gateway::{MAX_PATH_BYTES, Protocol};
use bytes::Bytes;
use http::header::HOST;
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use telemetry::trace::{self, ActiveSpan, InSpan as _, Span};

use crate::message::headers::text;
use crate::upstream::address::{host_and_port, parse_url};
use crate::upstream::fetch::fetch;
use crate::upstream::pool::Pool;
use crate::upstream::{EndpointKey, Upstreams};

/// The URL of a JWKS or of an authentication service.
#[derive(Clone)]
pub(crate) struct Remote {
    url: Uri,
    host: HeaderValue,
    key: EndpointKey,
}

/// A response whose body is `None` if it exceeds the size limit.
pub(super) type RemoteResponse = Response<Option<Vec<u8>>>;

#[derive(Debug)]
pub(crate) struct InvalidUrl;

impl Remote {
    /// Parses an `http` or `https` URL without credentials.
    pub(crate) fn parse(url: &str) -> Result<Self, InvalidUrl> {
        if url.len() > MAX_PATH_BYTES {
            return Err(InvalidUrl);
        }
        let url: Uri = url.trim().parse().map_err(|_| InvalidUrl)?;
        let scheme = url.scheme().ok_or(InvalidUrl)?;
        let authority = url.authority().ok_or(InvalidUrl)?;
        let address = parse_url(&format!("{scheme}://{authority}")).map_err(|_| InvalidUrl)?;
        let host = text(authority.as_str());
        Ok(Self { url, host, key: EndpointKey::new(address, Protocol::Http1) })
    }

    pub(super) const fn url(&self) -> &Uri {
        &self.url
    }

    pub(super) fn new_pool(&self, upstreams: &Upstreams) -> Pool {
        upstreams.new_pool(&self.key)
    }

    /// Sends a `GET` in a client span. Its only `Host` header is that of the URL.
    pub(super) async fn get(
        &self,
        pool: &Pool,
        mut headers: HeaderMap,
        max_bytes: usize,
        timeout: Duration,
    ) -> Result<RemoteResponse, String> {
        let query = self.url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let request = Request::get(format!("{}{query}", self.url.path())).body(Bytes::new());
        let mut request = request.map_err(|error| error.to_string())?;
        let mut span = self.start_span();
        if span.is_recorded() {
            trace::insert_traceparent(&mut headers, span.context());
        }
        headers.insert(HOST, self.host.clone());
        *request.headers_mut() = headers;
        let exchange = Box::pin(fetch(pool, &self.key.address, request, max_bytes));
        let result = match tokio::time::timeout(timeout, exchange.in_span(&span)).await {
            Ok(result) => result,
            Err(_) => Err(format!("no response within {timeout:?}")),
        };
        record_result(&mut span, &result);
        result
    }

    fn start_span(&self) -> ActiveSpan {
        let span = Span::client("GET");
        if !span.is_recorded() {
            return span.start();
        }
        let (host, port) = host_and_port(&self.key.address.authority);
        span.attr("http.request.method", "GET")
            .attr("server.address", host.trim_matches(['[', ']']))
            .attr("server.port", port)
            .attr("url.full", self.to_string())
            .start()
    }
}

/// A denial is a normal result of a check, so only a 5xx or a missing response fails the span.
fn record_result(span: &mut ActiveSpan, result: &Result<RemoteResponse, String>) {
    match result {
        Ok(response) => {
            let status = response.status();
            span.set("http.response.status_code", status.as_u16());
            if status.is_server_error() {
                span.fail_with(status.as_str(), format_args!("the server returned {status}"));
            }
        }
        Err(cause) => span.fail_with("no_response", cause),
    }
}

/// Omits the query, which may contain a secret.
impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.key.address, self.url.path())
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
