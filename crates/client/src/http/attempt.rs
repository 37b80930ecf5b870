//! The innermost service of the client: picks an endpoint, sends one attempt with reqwest, reads
//! the response and reports the result to the load balancer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Instant;

use api::headers;
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use reqwest::Response;
use resilience::balance::{Picked, Report, Tried};
use resilience::deadline::{Deadline, of_caller, within};
use resilience::retry::BufferedAttempt;
use resilience::{Clock, SystemClock};
use telemetry::client::Peer;
use telemetry::trace::InSpan as _;
use tower::Service;
use url::Url;

use super::failure::{AttemptError, Feedback};
use super::path::request_url;
use super::{Call, ErrorFormat, SpanPolicy, span};
use crate::Outcome;
use crate::transport::{error_type, is_certificate_error};

/// The part of the response that an attempt reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadMode {
    Buffered,
    HeadersOnly,
}

pub(super) struct AttemptResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Body,
}

pub(super) enum Body {
    Buffered(Bytes),
    Streaming(Box<Response>),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct AttemptService;

impl Service<BufferedAttempt<Arc<ActiveCall>>> for AttemptService {
    type Response = AttemptResponse;
    type Error = AttemptError;
    type Future = BoxFuture<'static, Result<AttemptResponse, AttemptError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), AttemptError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, attempt: BufferedAttempt<Arc<ActiveCall>>) -> Self::Future {
        let BufferedAttempt { request: call, number } = attempt;
        Box::pin(async move {
            call.attempt(number.0).await.map_err(|mut failed| {
                failed.error.outcome = call.outcome_after(failed.error.outcome);
                failed
            })
        })
    }
}

/// A call in progress: the state that its attempts share.
pub(super) struct ActiveCall {
    call: Call,
    read_mode: ReadMode,
    deadline: Deadline,
    tried: Tried,
    /// An attempt has failed with an unknown outcome.
    may_be_applied: AtomicBool,
}

impl ActiveCall {
    pub(super) fn new(call: Call, read_mode: ReadMode, deadline: Deadline) -> Self {
        Self { call, read_mode, deadline, tried: Tried::default(), may_be_applied: false.into() }
    }

    /// Returns the outcome of the call after a failed attempt. An earlier attempt may have been
    /// applied, whatever the latest one reports. A read has no effect.
    fn outcome_after(&self, attempt: Outcome) -> Outcome {
        let is_unknown = attempt == Outcome::Unknown;
        let was_unknown = self.may_be_applied.fetch_or(is_unknown, Relaxed);
        let is_read = matches!(self.call.method, Method::GET | Method::HEAD);
        if (is_unknown || was_unknown) && !is_read { Outcome::Unknown } else { Outcome::NotDone }
    }

    async fn attempt(&self, retries: u32) -> Result<AttemptResponse, AttemptError> {
        let shared = &self.call.client.shared;
        let picked = shared.endpoints.pick(&self.tried);
        let picked = picked
            .map_err(|error| AttemptError::no_endpoint(error, &shared.last_failure.borrow()))?;
        let base = &picked.endpoint.key;
        let url = request_url(base, &self.call.path, &self.call.query)
            .map_err(AttemptError::not_retryable)?;
        let has_span = SpanPolicy::current().has_span(retries);
        let mut span = if has_span { span::start(&self.call, &url, retries) } else { None };
        let exchange = self.exchange(&picked, url, retries);
        let mut result = match &span {
            Some(span) => exchange.in_span(span).await,
            None => exchange.await,
        };
        // Only the first attempt, so that an outage adds one span per call.
        if !has_span
            && retries == 0
            && let Err(failed) = &result
        {
            span = span::start_after_failure(&self.call, base, &failed.error);
        }
        let feedback = match &mut result {
            Ok(_) if self.call.is_long_poll && self.read_mode == ReadMode::Buffered => {
                Some(Feedback::Report(Report::Waited))
            }
            Ok(_) => Some(Feedback::Report(Report::Answered)),
            Err(AttemptError { error, feedback, .. }) => {
                if error.trace_id.is_none()
                    && let Some(span) = span.as_ref()
                {
                    error.trace_id = Some(span.context().trace_id.to_string().into());
                }
                // Only failures of the endpoint itself: other details describe one caller's
                // request.
                if matches!(feedback, Some(Feedback::Report(Report::Failed { .. }))) {
                    shared.last_failure.send_replace(error.detail.clone());
                }
                *feedback
            }
        };
        span::finish(span, base, &result);
        match feedback {
            Some(Feedback::Report(report)) => picked.report_once(report, &self.tried),
            Some(Feedback::Penalize { retry_after }) => picked.penalize(retry_after),
            Some(Feedback::Abandon) => picked.abandon(),
            None => (),
        }
        result
    }

    /// Builds the error for an attempt that reached the deadline. It counts as a failure of the
    /// endpoint only if the attempt had at least half of the client's configured timeout, and
    /// the delay cannot be that of an application behind the gateway.
    fn timed_out(&self, base: &Url, started_at: Instant) -> AttemptError {
        let allowed = self.deadline.remaining(started_at).unwrap_or_default();
        let shared = &self.call.client.shared;
        let may_be_upstream = shared.error_format == ErrorFormat::Application;
        let feedback = if of_caller() == Some(self.deadline) {
            Feedback::Abandon
        } else if allowed < shared.config.timeout / 2 || may_be_upstream {
            Feedback::Penalize { retry_after: None }
        } else {
            Feedback::Report(Report::Failed { retry_after: None })
        };
        AttemptError::timed_out(base, feedback)
    }

    async fn exchange(
        &self,
        picked: &Picked<Url, Peer>,
        url: Url,
        retries: u32,
    ) -> Result<AttemptResponse, AttemptError> {
        let call = &self.call;
        let base = &picked.endpoint.key;
        let shared = &call.client.shared;
        let started_at = SystemClock.now();
        let headers = self.headers(retries)?;
        let measurement = picked.endpoint.value.begin(&call.method);
        let sent = shared.transport.send(call.method.clone(), url, headers, call.body.clone());
        let mut response = match within(self.deadline, sent).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                if !error.is_invalid_url() {
                    measurement.failed(error_type(&error));
                }
                let has_tried_all =
                    retries as usize + 1 >= shared.endpoints.snapshot().iter().count();
                let is_final = has_tried_all && is_certificate_error(error.cause());
                let error = AttemptError::transport(base, &shared.transport, error);
                return Err(if is_final { error.without_retry() } else { error });
            }
            Err(_) => {
                measurement.failed("timeout");
                return Err(self.timed_out(base, started_at));
            }
        };
        let status = response.status();
        let headers = std::mem::take(response.headers_mut());
        measurement.answered(status.as_u16());
        let success = status.is_success() || status == StatusCode::NOT_MODIFIED;
        if success && self.read_mode == ReadMode::HeadersOnly {
            let body = Body::Streaming(Box::new(response));
            return Ok(AttemptResponse { status, headers, body });
        }
        let body = within(self.deadline, self.read_body(base, &mut response)).await;
        let body = body.map_err(|_| self.timed_out(base, started_at))??;
        if success {
            return Ok(AttemptResponse { status, headers, body: Body::Buffered(body) });
        }
        let error = AttemptError::response(shared.error_format, status, headers, body);
        // A forwarding node relays a 429. Waiting would occupy permits that all its clients share.
        let is_relayed = status == StatusCode::TOO_MANY_REQUESTS
            && call.headers.contains_key(headers::FORWARDED_BY);
        // The call continues without the key, which is faster than waiting for other keys to expire.
        let is_key_dropped = status == StatusCode::TOO_MANY_REQUESTS
            && call.has_generated_key
            && !self.may_be_applied.load(Relaxed);
        Err(if is_relayed || is_key_dropped { error.without_retry() } else { error })
    }

    fn headers(&self, retries: u32) -> Result<HeaderMap, AttemptError> {
        let shared = &self.call.client.shared;
        let mut headers = self.call.headers.clone();
        // A stream outlives the deadline of its response headers.
        if self.read_mode == ReadMode::Buffered {
            match self.deadline.left_ms(SystemClock.now()) {
                0 => return Err(AttemptError::deadline_expired()),
                left_ms => headers.insert(headers::DEADLINE_MS, HeaderValue::from(left_ms)),
            };
        }
        if retries > 0 {
            // The next hop does not retry a retry, so attempts do not multiply.
            headers.insert(headers::ATTEMPT, HeaderValue::from(retries + 1));
        }
        span::propagate(&mut headers, shared.error_format);
        if self.call.stores_messages {
            span::store_baggage(&mut headers);
        }
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(shared.config.user_agent));
        if let Some(file) = shared.token_file.get() {
            headers.entry(AUTHORIZATION).or_insert_with(|| file.current());
        } else if let Some(authorization) = &shared.config.authorization {
            headers.entry(AUTHORIZATION).or_insert_with(|| authorization.clone());
        }
        Ok(headers)
    }

    /// Reads a body of at most `max_reply_bytes`.
    async fn read_body(&self, base: &Url, response: &mut Response) -> Result<Bytes, AttemptError> {
        let max_bytes = self.call.client.shared.config.max_reply_bytes;
        let mut body = BytesMut::new();
        let transport = &self.call.client.shared.transport;
        let failed = |error: reqwest::Error| AttemptError::transport(base, transport, error.into());
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if chunk.len() > max_bytes - body.len() {
                return Err(AttemptError::too_large(base, max_bytes));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body.freeze())
    }
}
