//! One attempt: pick, send, read, judge, report.

use std::error::Error as StdError;
use std::io;
use std::time::Duration;

use api::headers;
use api::problem::Code;
use bytes::{Bytes, BytesMut};
use http::header::{ACCEPT, AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy;
use resilience::balance::{PickError, Picked, Report, Tried};
use resilience::deadline::{Deadline, within};
use resilience::limit::Slot;
use resilience::retry::{Failed, Failure, retry_after};
use resilience::{Clock, SystemClock};
use telemetry::client::Peer;
use telemetry::trace::InSpan as _;
use tokio::sync::watch;
use url::Url;

use super::path::request_url;
use super::{Call, Client, Dialect, span};
use crate::{Error, Outcome};

/// How much of the answer belongs to the attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Whole,
    Head,
}

pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Body,
}

pub(super) enum Body {
    Whole(Bytes),
    Streaming(Incoming),
}

/// A failed attempt: for the caller, and for the policies.
#[derive(Debug)]
pub(super) struct AttemptError {
    /// Boxed: it is rare, and every answer would carry room for it.
    pub(super) error: Box<Error>,
    failure: Failure,
}

impl AttemptError {
    fn new(error: Error, failure: Failure) -> Self {
        Self { error: Box::new(error), failure }
    }
}

impl Failed for AttemptError {
    fn failure(&self) -> Failure {
        self.failure
    }
}

/// One attempt of a call.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) call: &'a Call,
    pub(super) deadline: Deadline,
    /// Attempts before this one.
    pub(super) retries: u32,
    pub(super) tried: &'a Tried,
}

type Endpoint = Picked<Url, Peer>;

impl Client {
    /// Takes one of the client's bounded number of calls.
    pub(super) async fn admit(&self) -> Result<Slot, Error> {
        self.shared.limit.acquire().await.map_err(|shed| {
            let detail = "this client has too many requests in flight; retry shortly";
            Error::local(Code::Overloaded, Outcome::NotDone, detail).because(shed)
        })
    }
}

impl Attempt<'_> {
    pub(super) async fn run(self, reading: Reading) -> Result<Answer, AttemptError> {
        let shared = &self.call.client.shared;
        let picked = shared.endpoints.pick(self.tried);
        let endpoint = picked.map_err(|error| not_picked(error, &shared.last_failure))?;
        let span = span::begin(self.call, &endpoint.endpoint.key, self.retries);
        let exchange = self.exchange(endpoint, reading);
        let mut result = match &span {
            Some(span) => exchange.in_span(span).await,
            None => exchange.await,
        };
        if let (Err(failed), Some(span)) = (&mut result, &span)
            && failed.error.trace_id.is_none()
        {
            failed.error.trace_id = Some(span.context().trace_id.to_string().into());
        }
        // Only failures of the endpoint itself: other details describe one caller's request.
        if let Err(AttemptError { error, .. }) = &result
            && error.is_transient()
            && error.status.is_none_or(|it| matches!(report(it, error), Report::Failed { .. }))
        {
            shared.last_failure.send_replace(error.detail.clone());
        }
        span::finish(span, &result);
        result
    }

    async fn exchange(self, endpoint: Endpoint, reading: Reading) -> Result<Answer, AttemptError> {
        let request = self.request(&endpoint.endpoint.key, reading)?;
        let measured = endpoint.endpoint.value.begin(&self.call.method);
        let sent = self.call.client.shared.http.request(request);
        let response = match within(self.deadline, sent).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                measured.failed(kind(&error));
                return Err(self.not_answered(endpoint, error.is_connect(), error));
            }
            Err(_) => {
                measured.failed("timeout");
                return Err(self.too_late(endpoint));
            }
        };
        let (head, body) = response.into_parts();
        let (status, headers) = (head.status, head.headers);
        measured.answered(status.as_u16());
        let success = status.is_success() || status == StatusCode::NOT_MODIFIED;
        if success && reading == Reading::Head {
            endpoint.report(Report::Answered);
            return Ok(Answer { status, headers, body: Body::Streaming(body) });
        }
        let max_bytes = self.call.client.shared.config.max_reply_bytes;
        let body = match within(self.deadline, read(body, max_bytes)).await {
            Ok(Ok(body)) => body,
            Ok(Err(ReadError::Broken(error))) => {
                return Err(self.not_answered(endpoint, false, error));
            }
            Ok(Err(ReadError::TooLarge)) => return Err(too_large(endpoint, max_bytes)),
            Err(_) => return Err(self.too_late(endpoint)),
        };
        if success {
            let waited = self.call.waits;
            endpoint.report(if waited { Report::Waited } else { Report::Answered });
            return Ok(Answer { status, headers, body: Body::Whole(body) });
        }
        Err(self.refused(endpoint, status, &headers, body))
    }

    fn request(&self, base: &Url, reading: Reading) -> Result<Request<Full<Bytes>>, AttemptError> {
        let call = self.call;
        let url = request_url(base, &call.path, &call.query);
        let mut headers = call.headers.clone();
        // A stream outlives the deadline of its head.
        if reading == Reading::Whole {
            let left = self.deadline.header(SystemClock.now()).ok_or_else(out_of_time)?;
            let left = HeaderValue::try_from(left).expect("digits");
            headers.insert(headers::DEADLINE_MS, left);
        }
        if 0 < self.retries {
            // The next hop sees that this is a repetition, and does not multiply it.
            headers.insert(headers::ATTEMPT, HeaderValue::from(self.retries + 1));
        }
        span::propagate(&mut headers, call.client.shared.dialect);
        let agent = HeaderValue::from_static(call.client.shared.config.user_agent);
        headers.entry(USER_AGENT).or_insert(agent);
        if let Some(authorization) = &call.client.shared.config.authorization {
            headers.entry(AUTHORIZATION).or_insert_with(|| authorization.clone());
        }
        headers.entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        let mut request = Request::new(Full::new(call.body.clone()));
        *request.method_mut() = call.method.clone();
        *request.uri_mut() = Uri::try_from(url).map_err(|error| {
            let detail = format!("cannot build a valid request URL for {base}");
            AttemptError::new(Error::invalid(detail).because(error), Failure::Final)
        })?;
        *request.headers_mut() = headers;
        Ok(request)
    }

    /// No answer, or half of one.
    fn not_answered(
        &self,
        endpoint: Endpoint,
        was_not_sent: bool,
        error: impl std::error::Error + Send + Sync + 'static,
    ) -> AttemptError {
        let url = &endpoint.endpoint.key;
        let (failure, error) = if was_not_sent {
            let detail = not_connected(url, &error);
            (
                Failure::NotSent,
                Error::local(Code::Unavailable, Outcome::NotDone, detail).because(error),
            )
        } else {
            let detail = format!(
                "the connection to {url} closed before the response was complete; the request \
                 may or may not have been executed"
            );
            let error = Error::local(Code::Indeterminate, Outcome::Unknown, detail).because(error);
            (Failure::NoResponse, error)
        };
        endpoint.report(Report::Failed { retry_after: None });
        AttemptError::new(error, failure)
    }

    fn too_late(&self, endpoint: Endpoint) -> AttemptError {
        let detail = format!("the request to {} timed out", endpoint.endpoint.key);
        endpoint.report(Report::Failed { retry_after: None });
        let error = Error::local(Code::Indeterminate, Outcome::Unknown, detail);
        AttemptError::new(error, Failure::NoResponse)
    }

    /// An answer that is no success.
    fn refused(
        &self,
        endpoint: Endpoint,
        status: StatusCode,
        headers: &HeaderMap,
        body: Bytes,
    ) -> AttemptError {
        let dialect = self.call.client.shared.dialect;
        let mut error = match dialect {
            Dialect::Problem => Error::from_answer(status, &body),
            Dialect::Etcd => crate::etcd::error_from_answer(status, &body),
        };
        error.retry_after = retry_after(headers);
        error.keep_answer(headers.clone(), body);
        if error.trace_id.is_none() {
            let trace_id = headers.get(headers::TRACE_ID).and_then(|id| id.to_str().ok());
            error.trace_id = trace_id.map(Into::into);
        }
        endpoint.report(report(status, &error));
        let failure = failure(status, headers, &error);
        AttemptError::new(error, failure)
    }
}

/// How far the attempt got. A 502 or 503 of ours that promises that nothing was done is like a
/// stream that HTTP/2 refuses: any method may go again.
fn failure(status: StatusCode, headers: &HeaderMap, error: &Error) -> Failure {
    if matches!(status.as_u16(), 502 | 503) && error.outcome == Outcome::NotDone {
        return Failure::Rejected { retry_after: error.retry_after.unwrap_or_default() };
    }
    Failure::from_response(status, headers).unwrap_or(Failure::Final)
}

/// What an answer that is no success says about who gave it.
fn report(status: StatusCode, error: &Error) -> Report {
    match status.as_u16() {
        502..=504 if is_its_own(error) => Report::Failed { retry_after: error.retry_after },
        429 | 502..=504 => Report::Refused,
        500.. => Report::Erred,
        _ => Report::Answered,
    }
}

/// Whether a 502, 503 or 504 says something about the endpoint itself. A gateway that finds no
/// healthy upstream is itself well, and still serves the others.
fn is_its_own(error: &Error) -> bool {
    match error.known_code() {
        Some(Code::Overloaded | Code::Unavailable) | None => true,
        Some(_) => error.etcd_code().is_some(),
    }
}

/// Why there is no connection, as far as the caller can do something about it.
fn not_connected(url: &Url, error: &(dyn StdError + 'static)) -> String {
    use rustls::{CertificateError::UnknownIssuer, Error::InvalidCertificate};
    match tls_error(error) {
        None => format!(
            "cannot connect to {url}: {}; check that the service is running at this address",
            root_cause(error)
        ),
        Some(InvalidCertificate(UnknownIssuer)) => format!(
            "TLS certificate verification failed for {url}: the issuing CA is not trusted; pass \
             its certificate with `--ca-file`, or set `ca_file` in the service's configuration"
        ),
        Some(error) => format!("the TLS handshake with {url} failed: {error}"),
    }
}

fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    // An `io::Error` names what it was made from only to those who ask for that.
    let made_from = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    error.downcast_ref().or_else(|| tls_error(made_from?)).or_else(|| tls_error(error.source()?))
}

/// The innermost cause of an error, such as `Connection refused`.
fn root_cause<'a>(error: &'a (dyn StdError + 'static)) -> &'a (dyn StdError + 'static) {
    error.source().map_or(error, root_cause)
}

fn not_picked(error: PickError, last_failure: &watch::Sender<Box<str>>) -> AttemptError {
    match error {
        PickError::Empty => {
            let detail = "no endpoint is available; check that the service is running and registered with the \
             coordinator";
            let error = Error::local(Code::NoEndpoint, Outcome::NotDone, detail).because(error);
            AttemptError::new(error, Failure::NotSent)
        }
        PickError::AllRejected { retry_after } => {
            let detail = match &**last_failure.borrow() {
                "" => "the circuit breaker of every endpoint is open".to_owned(),
                cause => format!("the circuit breaker of every endpoint is open after: {cause}"),
            };
            let mut error =
                Error::local(Code::BreakerOpen, Outcome::NotDone, detail).because(error);
            error.retry_after = Some(retry_after);
            AttemptError::new(error, Failure::Rejected { retry_after })
        }
    }
}

fn out_of_time() -> AttemptError {
    let detail = "the deadline expired before the request was sent";
    let error = Error::local(Code::DeadlineExceeded, Outcome::NotDone, detail);
    AttemptError::new(error, Failure::Final)
}

fn too_large(endpoint: Endpoint, max_bytes: usize) -> AttemptError {
    let url = &endpoint.endpoint.key;
    let detail = format!(
        "the response from {url} exceeds the limit of {max_bytes} bytes; request a smaller page"
    );
    endpoint.report(Report::Answered);
    AttemptError::new(Error::bad_answer(detail), Failure::Final)
}

/// `error.type` of an attempt without an answer: a closed set.
fn kind(error: &legacy::Error) -> &'static str {
    if error.is_connect() { "connect_failed" } else { "connection_lost" }
}

enum ReadError {
    Broken(hyper::Error),
    TooLarge,
}

/// Reads a body, but no more than this much.
async fn read(mut incoming: Incoming, max_bytes: usize) -> Result<Bytes, ReadError> {
    let mut body = BytesMut::new();
    while let Some(chunk) = piece(&mut incoming).await.map_err(ReadError::Broken)? {
        if max_bytes - body.len() < chunk.len() {
            return Err(ReadError::TooLarge);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body.freeze())
}

/// The next bytes; trailers are passed over.
async fn piece(incoming: &mut Incoming) -> Result<Option<Bytes>, hyper::Error> {
    while let Some(frame) = incoming.frame().await {
        if let Ok(data) = frame?.into_data() {
            return Ok(Some(data));
        }
    }
    Ok(None)
}

/// Waits no longer than this for one more piece of a stream.
pub(super) async fn chunk(incoming: &mut Incoming, idle: Duration) -> Result<Option<Bytes>, Error> {
    let broken = |detail: &str| Error::local(Code::BadGateway, Outcome::Unknown, detail);
    match tokio::time::timeout(idle, piece(incoming)).await {
        Ok(Ok(chunk)) => Ok(chunk),
        Ok(Err(error)) => {
            Err(broken("the connection closed in the middle of the response stream").because(error))
        }
        Err(_) => Err(broken("the response stream exceeded its idle timeout")),
    }
}
