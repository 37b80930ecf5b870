//! Forwards requests to another cluster and returns its responses, whatever their status.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use api::problem::Code;
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use percent_encoding::percent_decode_str;
use telemetry::trace::{ActiveSpan, InSpan as _, Span, inject, redact_path};
use url::Url;

use super::{Config, Streaming, check_base};
use crate::span::client_span;
use crate::transport::{Transport, error_type, root_cause};
use crate::{Error, Outcome};

/// Sends each request to one node of a cluster, and stays with that node until it fails.
///
/// A request moves on to the next node only if it is a read or certainly had no effect.
#[derive(Debug)]
pub struct Forwarder {
    transport: Transport,
    nodes: Vec<Url>,
    /// The index of the node that is tried first.
    preferred: AtomicUsize,
    stream_idle_timeout: Duration,
}

/// A request for a [`Forwarder`].
#[derive(Clone, Debug)]
pub struct ForwardRequest {
    pub method: Method,
    /// The percent-encoded path and query, which are appended to a node's URL.
    pub target: String,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The time that one node may take to send its response headers.
    pub timeout: Duration,
}

impl Forwarder {
    /// Creates a forwarder with the connection and TLS settings of `config`.
    ///
    /// # Errors
    ///
    /// Fails if there is no URL, or a URL is not of the form `http[s]://host[:port][/path]`.
    pub fn new(config: &Config, nodes: Vec<Url>) -> Result<Self, Error> {
        if nodes.is_empty() {
            return Err(Error::invalid("no URL was given; list at least one"));
        }
        nodes.iter().try_for_each(check_base)?;
        Ok(Self {
            transport: config.transport(),
            nodes,
            preferred: AtomicUsize::new(0),
            stream_idle_timeout: config.stream_idle_timeout,
        })
    }

    /// Sends the request. Within a trace, each attempt is a client span.
    ///
    /// # Errors
    ///
    /// Fails if no node responds, or the path has a `.` or `..` segment, which a URL cannot carry.
    pub async fn send(&self, request: &ForwardRequest) -> Result<Streaming, Error> {
        let path = request.target.split('?').next().unwrap_or_default();
        let is_dots =
            |segment| matches!(&*percent_decode_str(segment).decode_utf8_lossy(), "." | "..");
        if path.split('/').any(is_dots) {
            return Err(Error::invalid("a path with a `.` or `..` segment cannot be forwarded"));
        }
        let first = self.preferred.load(Relaxed);
        let count = self.nodes.len();
        let mut index = first;
        loop {
            let result = self.attempt(&self.nodes[index], request).await;
            let had_no_effect = match &result {
                Ok(response) if !response.status.is_server_error() => return result,
                Ok(response) => response.status == StatusCode::SERVICE_UNAVAILABLE,
                Err(error) => error.outcome == Outcome::NotDone,
            };
            let next = (index + 1) % count;
            let _raced = self.preferred.compare_exchange(index, next, Relaxed, Relaxed);
            if next == first || !(had_no_effect || request.method.is_safe()) {
                return result;
            }
            index = next;
        }
    }

    async fn attempt(&self, node: &Url, request: &ForwardRequest) -> Result<Streaming, Error> {
        // The URL parser would turn a backslash into a slash.
        let target = request.target.replace('\\', "%5C");
        let url = Url::parse(&format!("{}{target}", node.as_str().trim_end_matches('/')))
            .map_err(|error| Error::invalid("the path cannot be forwarded").because(error))?;
        let span = client_span(&request.method, &url, || redact_path(url.path()).into_owned());
        let Some(mut span) = span.map(Span::start) else {
            return self.exchange(url, request).await.map_err(|failure| failure.error);
        };
        let result = self.exchange(url, request).in_span(&span).await;
        record(&mut span, &result);
        result.map_err(|failure| failure.error)
    }

    async fn exchange(&self, url: Url, request: &ForwardRequest) -> Result<Streaming, Failure> {
        let ForwardRequest { method, headers, body, timeout, .. } = request;
        let mut headers = headers.clone();
        let node = url.authority().to_owned();
        inject(&mut headers);
        let sent = self.transport.send(method.clone(), url, headers, body.clone());
        match tokio::time::timeout(*timeout, sent).await {
            Ok(Ok(mut response)) => Ok(Streaming {
                status: response.status(),
                headers: std::mem::take(response.headers_mut()),
                body: Box::new(response),
                idle: self.stream_idle_timeout,
            }),
            Ok(Err(error)) => {
                let outcome = if error.is_connect() { Outcome::NotDone } else { Outcome::Unknown };
                let cause = self.transport.certificate_error(&error);
                let detail = format!("{node}: {}", cause.unwrap_or_else(|| root_cause(&error)));
                Err(Failure {
                    error_type: error_type(&error),
                    error: Error::local(Code::BadGateway, outcome, detail),
                })
            }
            Err(_elapsed) => {
                let detail = format!("{node} did not respond within {} s", timeout.as_secs());
                let error = Error::local(Code::DeadlineExceeded, Outcome::Unknown, detail);
                Err(Failure { error_type: "timeout", error })
            }
        }
    }
}

/// A failed attempt.
struct Failure {
    /// The `error.type` attribute of the attempt's span.
    error_type: &'static str,
    error: Error,
}

fn record(span: &mut ActiveSpan, result: &Result<Streaming, Failure>) {
    match result {
        Ok(Streaming { status, .. }) => {
            span.set("http.response.status_code", status.as_u16());
            if status.is_server_error() {
                span.fail_with(
                    status.as_str().to_owned(),
                    format!("the server responded with {status}"),
                );
            }
        }
        Err(Failure { error_type, error }) => span.fail_with(*error_type, &error.detail),
    }
}
