//! A single attempt: sends the request to one endpoint over a pooled connection.

use std::future::ready;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use api::headers::{ATTEMPT, DEADLINE_MS, EVENT_STREAM, GRPC_TIMEOUT, IDEMPOTENCY_KEY};
use chassis::problem::chain;
use chassis::sse::Endless;
use chassis::timer::{timeout_at, without_timer};
use client::http::NODE_STATE;
use futures_util::future::{BoxFuture, Either};
use h2::Reason;
use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName, TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use resilience::balance::{PickError, Report};
use resilience::retry::{BodyState, Failure, Repeat};
use resilience::{Clock, SystemClock};
use telemetry::trace::{inject_traceparent, is_recorded};

use crate::access_log::ServedBy;
use crate::call::attempt_span::{AttemptKind, AttemptSpan};
use crate::call::attribution::{self, Attribution};
use crate::call::error_span::record_error_response;
use crate::call::large_claims::{RequestForm, send_with_fallback};
use crate::call::response_body::{Exchange, Peeked, ResponseBody};
use crate::call::{AttemptResult, Call, abandon, upgrade};
use crate::limits::route_limits::ClientCaused;
use crate::message::headers::{text, to_client};
use crate::message::request_body::{InboundError, OutboundBody};
use crate::message::{claims, grpc};
use crate::spans::events::{Skipped, not_attempted};
use crate::upstream::exposure::{Audience, ExposureGuard, Rejection};
use crate::upstream::pool::http2::{self, Sharing};
use crate::upstream::pool::{CheckoutError, Connection, Freshness};
use crate::upstream::{InFlight, Pick};

const ATTEMPT_HEADER: HeaderName = HeaderName::from_static(ATTEMPT);
const FIRST_ATTEMPT: HeaderValue = HeaderValue::from_static("1");
const KEY_HEADER: HeaderName = HeaderName::from_static(IDEMPOTENCY_KEY);
const DEADLINE_HEADER: HeaderName = HeaderName::from_static(DEADLINE_MS);

/// Quartet's services are sent a long deadline this much earlier. Their own 504 then arrives before
/// the gateway's timer fires, which distinguishes a write that awaits a quorum from a hanging node.
const SERVICE_MARGIN_MS: u64 = 250;
/// The shortest deadline to which [`SERVICE_MARGIN_MS`] applies.
const LONG_DEADLINE_MS: u64 = 7_000;
/// An attempt watches for the end of the drain period only after this time, which most never reach.
const SLOW_ATTEMPT: Duration = Duration::from_millis(250);

/// The response headers of an attempt, with the connection that delivers the body.
pub(super) type SendResult = Result<(Response<Incoming>, Connection), AttemptError>;

/// Response extension: a starting node has rejected the request before any handler, so it can go to
/// another node whatever its method.
#[derive(Clone, Copy)]
pub(super) struct NotProcessed;

/// The reason why an attempt got no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttemptError {
    #[error(transparent)]
    Pick(#[from] PickError),
    #[error("cannot read the client's request")]
    Client(#[source] InboundError),
    #[error("the deadline has expired")]
    DeadlineExpired,
    #[error("the request body cannot be replayed")]
    BodyGone,
    #[error("{endpoint} cannot be reached")]
    Checkout { endpoint: String, source: CheckoutError },
    #[error("{endpoint} closed the connection before the request was written")]
    NotSent { endpoint: String, source: hyper::Error },
    #[error("{endpoint} refused the HTTP/2 stream")]
    Refused { endpoint: String, source: hyper::Error },
    #[error("{endpoint} sent no valid response")]
    Lost { endpoint: String, source: hyper::Error },
    #[error("{endpoint} did not respond within {after:?}")]
    Timeout { endpoint: String, after: Duration, sent: bool, is_hang: bool },
    #[error("{endpoint} was ejected: {reason}")]
    Abandoned { endpoint: String, reason: &'static str, sent: bool },
    #[error("{endpoint} switched to a protocol that the client did not request")]
    UnexpectedUpgrade { endpoint: String },
    #[error("{endpoint} has no authentication and relies on being on loopback")]
    NotExposed { endpoint: String },
    #[error("{endpoint} responded like a Quartet service, and cannot be probed")]
    Unverified { endpoint: String, source: CheckoutError },
    #[error("the gateway is shutting down")]
    ShuttingDown { sent: bool },
    #[error("an attempt had no definite result, and its retry got {status}")]
    RetryRejected { status: StatusCode },
}

impl AttemptError {
    /// Classifies the error for the retry policy by how far the request got.
    pub(crate) fn failure(&self) -> Failure {
        match self {
            Self::Checkout { .. }
            | Self::NotSent { .. }
            | Self::Refused { .. }
            | Self::Abandoned { sent: false, .. }
            | Self::Timeout { sent: false, .. } => Failure::NotSent,
            Self::Lost { .. }
            | Self::Unverified { .. }
            | Self::Abandoned { sent: true, .. }
            | Self::Timeout { sent: true, .. } => Failure::NoResponse,
            Self::Pick(_)
            | Self::Client(_)
            | Self::DeadlineExpired
            | Self::BodyGone
            | Self::ShuttingDown { .. }
            | Self::RetryRejected { .. }
            | Self::NotExposed { .. }
            | Self::UnexpectedUpgrade { .. } => Failure::Final,
        }
    }

    /// The cause as reported to the client. It omits endpoint addresses and certificate names,
    /// which are internal; the log and `/v1/upstreams` have them.
    pub(crate) fn public_cause(&self) -> String {
        match self {
            Self::Checkout { source: source @ CheckoutError::Tls(cause), .. } => {
                let cause = cause.to_string();
                format!("{source}: {}", cause.split(':').next().unwrap_or_default())
            }
            Self::Checkout { source, .. } => chain(source),
            Self::NotSent { source, .. }
            | Self::Refused { source, .. }
            | Self::Lost { source, .. } => chain(source),
            Self::Timeout { after, .. } => format!("no response within {after:.0?}"),
            Self::Abandoned { reason, .. } => (*reason).to_owned(),
            Self::Unverified { source, .. } => source.to_string(),
            Self::NotExposed { .. } => "no authentication".to_owned(),
            Self::UnexpectedUpgrade { .. } => "unexpected protocol switch".to_owned(),
            Self::Pick(_)
            | Self::Client(_)
            | Self::DeadlineExpired
            | Self::BodyGone
            | Self::ShuttingDown { .. }
            | Self::RetryRejected { .. } => self.to_string(),
        }
    }

    /// Returns true if the gateway's own connection pool was exhausted.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self, Self::Checkout { source: CheckoutError::Busy { .. }, .. })
    }

    /// Returns the span's `error.type`, from a closed set.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Pick(_) => "no_endpoint",
            Self::Client(_) => "request_cut_off",
            Self::DeadlineExpired => "deadline_exceeded",
            Self::BodyGone => "body_gone",
            Self::Checkout { .. } => "connect_failed",
            Self::Refused { .. } | Self::RetryRejected { .. } => "refused",
            Self::NotSent { .. } | Self::Lost { .. } => "connection_lost",
            Self::Timeout { .. } | Self::Abandoned { .. } => "timeout",
            Self::UnexpectedUpgrade { .. } => "wrong_protocol",
            Self::NotExposed { .. } | Self::Unverified { .. } => "not_exposed",
            Self::ShuttingDown { .. } => "shutting_down",
        }
    }
}

/// Makes one attempt and reports its outcome to the balancer. A cancelled attempt is not reported.
pub(crate) async fn attempt(call: &Call, pick: Pick, kind: AttemptKind) -> AttemptResult {
    let start = SystemClock.now();
    let upload = call.body.upload();
    let Some(remaining) = call.plan.timeouts.attempt_deadline(start, &upload).remaining(start)
    else {
        not_attempted(call.upstream.name(), Skipped::DeadlineExpired);
        return Err(AttemptError::DeadlineExpired);
    };
    let is_exclusive = upload.is_incomplete && !call.plan.is_service;
    let sharing = if is_exclusive { Sharing::Exclusive } else { Sharing::Shared };
    let started = Started {
        number: kind.number(),
        start,
        in_flight: pick.endpoint.value.start_attempt(),
        span: AttemptSpan::start(call, &pick.endpoint, kind),
        timer: pick.endpoint.value.peer.begin(&call.head.method),
    };
    let conclusion = {
        let sent = AtomicBool::new(false);
        let outcome = {
            let mut sending = pin!(started.span.enter(start_sending(
                call,
                &pick,
                started.number,
                sharing,
                start,
                &sent
            )));
            let untimed =
                if call.plan.is_service { remaining.min(abandon::MIN_WAIT) } else { remaining };
            match without_timer((start + untimed).into(), sending.as_mut()).await {
                Some(outcome) => outcome,
                None => Box::pin(with_timer(call, &pick, start, &sent, sending)).await,
            }
        };
        conclude(call, pick, started, outcome)
    };
    conclusion.await
}

/// The measurements of an attempt that has no response yet.
struct Started {
    number: u32,
    start: Instant,
    in_flight: InFlight,
    span: AttemptSpan,
    timer: telemetry::client::Attempt,
}

/// Reports the outcome of an attempt. Only a recorded error response has to wait, for its first frame.
/// An `async fn` would reserve space for the response in the future of every attempt.
fn conclude(
    call: &Call,
    pick: Pick,
    Started { number, start, in_flight, span, timer }: Started,
    outcome: SendResult,
) -> impl Future<Output = AttemptResult> {
    let (mut response, connection) = match outcome {
        Ok(responded) => responded,
        Err(error) => {
            timer.failed(error.kind());
            span.fail(call.upstream.name(), &error);
            tracing::debug!(endpoint = %pick.endpoint.key.address.authority, %error, "attempt failed");
            Attribution::of_error(call, start, &error).record(call, pick, || chain(&error));
            return Either::Left(ready(Err(error)));
        }
    };
    let status = response.status();
    let span = span.responded();
    timer.answered(status.as_u16());
    let endpoint = Arc::clone(&pick.endpoint);
    let mut exchange = Exchange { connection, endpoint, in_flight, span };
    let responded = Responded { pick, number, start };
    if !exchange.span.is_recorded() || status.as_u16() < 400 {
        return Either::Left(ready(finish_attempt(call, responded, response, None, exchange)));
    }
    Either::Right(Box::pin(async move {
        let peeked =
            record_error_response(call.upstream.name(), &mut response, &mut exchange).await;
        finish_attempt(call, responded, response, peeked, exchange)
    }))
}

/// Waits for an attempt until its deadline, the ejection of its node, or the end of the drain period.
async fn with_timer<T>(
    call: &Call,
    pick: &Pick,
    start: Instant,
    sent: &AtomicBool,
    mut sending: Pin<&mut impl Future<Output = Result<T, AttemptError>>>,
) -> Result<T, AttemptError> {
    let deadline = || call.plan.timeouts.attempt_deadline(start, &call.body.upload());
    let slow_at = deadline().at().min(start + SLOW_ATTEMPT);
    if let Some(outcome) = timeout_at(slow_at.into(), sending.as_mut()).await {
        return outcome;
    }
    let timed = async {
        loop {
            let until = deadline();
            match timeout_at(until.at().into(), sending.as_mut()).await {
                Some(outcome) => return outcome,
                // The upload has restarted the timeout.
                None if deadline() > until => (),
                None => {
                    pick.endpoint.value.pool.on_timeout(SystemClock.now());
                    return Err(timed_out(call, pick, start, sent.load(Relaxed)));
                }
            }
        }
    };
    tokio::select! {
        biased;
        outcome = call.plan.drain.expired().run_until_cancelled(timed) => {
            outcome.unwrap_or_else(|| Err(AttemptError::ShuttingDown { sent: sent.load(Relaxed) }))
        }
        reason = Box::pin(abandon::due(call, &pick.endpoint, start)) => {
            let endpoint = pick.endpoint.key.address.authority.clone();
            Err(AttemptError::Abandoned { endpoint, reason, sent: sent.load(Relaxed) })
        }
    }
}

/// Returns the error for an attempt that started at `start` and has reached its deadline.
fn timed_out(call: &Call, pick: &Pick, start: Instant, sent: bool) -> AttemptError {
    let timeouts = &call.plan.timeouts;
    let upload = call.body.upload();
    AttemptError::Timeout {
        endpoint: pick.endpoint.key.address.authority.clone(),
        after: timeouts.attempt_deadline(start, &upload).remaining(start).unwrap_or_default(),
        sent,
        is_hang: attribution::is_hang(call, pick, start, sent),
    }
}

/// Returns the future that sends the request. That of a request with large claims is boxed, to keep the
/// future of every other request small.
fn start_sending<'a>(
    call: &'a Call,
    pick: &'a Pick,
    number: u32,
    sharing: Sharing,
    now: Instant,
    sent: &'a AtomicBool,
) -> impl Future<Output = SendResult> {
    let send = move |form| send(call, pick, number, sharing, form, now, sent);
    match claims::optional(&call.head) {
        None => Either::Left(send(RequestForm::Unchanged)),
        Some(claims) => Either::Right(Box::pin(send_with_fallback(call, pick, claims, send))),
    }
}

/// Sends the request on a pooled connection. If that connection turns out to have been closed while
/// it was idle, the request is resent on a newer one, provided that this is safe.
async fn send(
    call: &Call,
    pick: &Pick,
    number: u32,
    sharing: Sharing,
    form: RequestForm,
    mut now: Instant,
    sent: &AtomicBool,
) -> SendResult {
    let endpoint = &pick.endpoint.key.address.authority;
    let mut freshness = Freshness::Any;
    // An application that serves one connection at a time could not respond to a probe after the
    // checkout.
    if let Some(check) = exposure_check(call, pick, now) {
        check.await?;
        now = SystemClock.now();
    }
    let verified = loop {
        let checkout = pick.endpoint.value.pool.checkout(freshness, sharing, now).await;
        let mut connection = checkout
            .map_err(|source| AttemptError::Checkout { endpoint: endpoint.clone(), source })?;
        // A new connection may lead to a process that has other settings.
        if let Some(check) = exposure_check(call, pick, now) {
            check.await?;
        }
        if call.plan.timeouts.restarts
            && call.plan.send_deadline
            && call.body.state() == BodyState::Untouched
        {
            // Boxed to keep the future of every other request small.
            Box::pin(call.body.prefetch()).await;
        }
        let body_error =
            || call.body.client_error().map_or(AttemptError::BodyGone, AttemptError::Client);
        let body = call.body.attempt().ok_or_else(body_error)?;
        let is_http2 = connection.is_http2();
        sent.store(true, Relaxed);
        let response = connection.send(request(call, pick, is_http2, number, &form, body));
        let mut failed = match response.await {
            Ok(response) => match exposure_guard(call, pick) {
                Some(guard) if guard.delays_response(&response, now) => {
                    break Box::pin(verify_response(guard, endpoint, response, connection));
                }
                _ => return Ok((response, connection)),
            },
            Err(failed) => failed,
        };
        if let Some(fault) = call.body.client_error() {
            return Err(AttemptError::Client(fault));
        }
        // hyper returns the request if it has written none of it.
        let was_returned = failed.take_message().is_some();
        let cause =
            std::error::Error::source(failed.error()).and_then(|cause| cause.downcast_ref());
        let refused = cause.and_then(unprocessed_reason);
        let unsent = was_returned || refused.is_some();
        sent.store(!unsent, Relaxed);
        let hit_header_limit =
            failed.error().is_parse_too_large() && connection.raise_header_limit();
        // A reset of one stream does not mean that its connection is dead.
        let needs_new_connection =
            hit_header_limit || (connection.reused && !cause.is_some_and(h2::Error::is_reset));
        if needs_new_connection && may_resend(call, unsent, freshness) {
            if !unsent {
                call.resend.record_unknown_outcome();
            }
            freshness = connection.replacement();
            now = SystemClock.now();
            continue;
        }
        let endpoint = endpoint.clone();
        let source = failed.into_error();
        return Err(match refused {
            Some(Reason::REFUSED_STREAM | Reason::NO_ERROR) => {
                AttemptError::Refused { endpoint, source }
            }
            _ if unsent => AttemptError::NotSent { endpoint, source },
            _ => AttemptError::Lost { endpoint, source },
        });
    };
    verified.await
}

/// Returns the endpoint's guard if the request is public.
fn exposure_guard<'a>(call: &Call, pick: &'a Pick) -> Option<&'a Arc<ExposureGuard>> {
    pick.endpoint.value.exposure.as_ref().filter(|_| call.plan.audience == Audience::Public)
}

/// Withholds the response of an endpoint that turns out to be a service without authentication.
async fn verify_response(
    guard: &Arc<ExposureGuard>,
    endpoint: &str,
    response: Response<Incoming>,
    connection: Connection,
) -> SendResult {
    let endpoint = endpoint.to_owned();
    match guard.check().await {
        Ok(()) => Ok((response, connection)),
        Err(Rejection::Unauthenticated) => Err(AttemptError::NotExposed { endpoint }),
        Err(Rejection::Unreachable(source)) => Err(AttemptError::Unverified { endpoint, source }),
    }
}

/// Returns the check that the endpoint may receive a public request, if one is due. It is boxed to keep
/// the future of every other request small.
fn exposure_check<'a>(
    call: &Call,
    pick: &'a Pick,
    now: Instant,
) -> Option<BoxFuture<'a, Result<(), AttemptError>>> {
    let guard = exposure_guard(call, pick)?;
    if !guard.delays_request(&call.head, now) {
        return None;
    }
    Some(Box::pin(async move {
        let endpoint = || pick.endpoint.key.address.authority.clone();
        guard.check().await.map_err(|rejection| match rejection {
            Rejection::Unauthenticated => AttemptError::NotExposed { endpoint: endpoint() },
            Rejection::Unreachable(source) => {
                AttemptError::Checkout { endpoint: endpoint(), source }
            }
        })
    }))
}

/// Returns the HTTP/2 error code if it guarantees that the endpoint did not process the request. A
/// remote `GOAWAY` fails only the streams above the last stream ID that it names (RFC 9113 §6.8).
fn unprocessed_reason(error: &h2::Error) -> Option<Reason> {
    let is_unprocessed = |reason: &Reason| error.is_go_away() || *reason == Reason::REFUSED_STREAM;
    error.reason().filter(|reason| error.is_remote() && is_unprocessed(reason))
}

/// Returns true if a request may be sent on a newer connection within the same attempt. One that the
/// endpoint may have received is resent only once, and only if it is safe to repeat.
fn may_resend(call: &Call, unsent: bool, freshness: Freshness) -> bool {
    if unsent {
        call.body.state() != BodyState::Truncated
    } else {
        freshness == Freshness::Any && may_replay(call)
    }
}

fn may_replay(call: &Call) -> bool {
    call.repeat() == Repeat::Safe
        && call.body.state() == BodyState::Complete
        && call.upgrade.is_none()
}

/// Builds the request of one attempt: the call's headers plus framing, attempt number, added key,
/// deadline and trace context.
fn request(
    call: &Call,
    pick: &Pick,
    is_http2: bool,
    number: u32,
    form: &RequestForm,
    body: OutboundBody,
) -> Request<OutboundBody> {
    let address = &pick.endpoint.key.address;
    let mut request = Request::new(body);
    *request.method_mut() = call.head.method.clone();
    *request.uri_mut() = call.head.uri.clone();
    *request.version_mut() = Version::HTTP_11;
    let mut headers = call.head.headers.clone();
    if !headers.contains_key(HOST) {
        headers.insert(HOST, text(&address.authority));
    }
    set_framing(&mut headers, &request, is_http2);
    let attempt = if number == 0 { FIRST_ATTEMPT } else { HeaderValue::from(number + 1) };
    headers.insert(ATTEMPT_HEADER, attempt);
    if let Some(key) = call.resend.key() {
        headers.insert(KEY_HEADER, key.clone());
    }
    if call.plan.send_deadline
        && let Some(deadline) = call.plan.timeouts.announced(&call.body.upload())
    {
        let mut remaining_ms = deadline.left_ms(SystemClock.now());
        if remaining_ms > LONG_DEADLINE_MS && call.plan.is_service {
            remaining_ms -= SERVICE_MARGIN_MS;
        }
        headers.insert(DEADLINE_HEADER, HeaderValue::from(remaining_ms));
        if is_http2 && let Some(timeout) = headers.get_mut(GRPC_TIMEOUT) {
            *timeout = grpc::timeout(remaining_ms);
        }
    }
    if !is_http2 && let Some(upgrade) = &call.upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, upgrade.protocol.clone());
    }
    // An application samples by its parent, so it must not get one that the gateway does not record.
    if call.plan.is_service || is_recorded() {
        inject_traceparent(&mut headers);
    }
    if let Some(guard) = exposure_guard(call, pick) {
        guard.mark(&mut headers);
    }
    *request.headers_mut() = headers;
    if is_http2 {
        request = http2::to_http2(request, address);
    }
    form.apply(&mut request);
    request
}

/// Sets the framing headers where hyper's default is wrong: it drops the body of a GET of unknown
/// length, and some servers reject a POST without `Content-Length` even if it has no body.
fn set_framing(headers: &mut HeaderMap, request: &Request<OutboundBody>, is_http2: bool) {
    let takes_body = matches!(*request.method(), Method::POST | Method::PUT | Method::PATCH);
    match request.body().size_hint().exact() {
        Some(0) if takes_body => {
            headers.insert(CONTENT_LENGTH, HeaderValue::from(0));
        }
        None if !is_http2 => {
            headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        _ => (),
    }
}

/// An attempt that has received response headers.
struct Responded {
    pick: Pick,
    number: u32,
    start: Instant,
}

/// Reports the outcome to the load balancer and builds the downstream response.
fn finish_attempt(
    call: &Call,
    Responded { pick, number, start }: Responded,
    response: Response<Incoming>,
    peeked: Option<Peeked>,
    mut exchange: Exchange,
) -> AttemptResult {
    let status = response.status();
    exchange.span.set("http.response.status_code", status.as_u16());
    let served_by = call.plan.reports_endpoint.then(|| ServedBy {
        service: call.upstream.name().to_owned(),
        endpoint: pick.endpoint.key.address.authority.clone(),
        retries: number,
    });
    if status == StatusCode::SWITCHING_PROTOCOLS {
        let endpoint = pick.endpoint.key.address.authority.clone();
        let switched = upgrade::switch(call, response, exchange);
        // An unrequested protocol switch counts as a failure, like a closed connection.
        let report = match &switched {
            Some(_) => Report::Answered,
            None => Report::Failed { retry_after: None },
        };
        pick.report_once(report, &call.tried);
        let mut response = switched.ok_or(AttemptError::UnexpectedUpgrade { endpoint })?;
        if let Some(served_by) = served_by {
            response.extensions_mut().insert(served_by);
        }
        return Ok(response);
    }
    exchange.record_grpc_status(response.headers());
    let (mut head, body) = response.into_parts();
    if call.plan.is_service && status.is_success() {
        pick.endpoint.value.record_node_header(&head.headers);
        pick.endpoint.value.node_health.record_response();
    } else if status.is_success() {
        call.upstream.record_node_header(&head.headers);
    }
    let attribution = Attribution::of_response(call, start, status, &head.headers);
    attribution.record(call, pick, || describe(status, &head.headers));
    if attribution.is_client_caused(call) {
        head.extensions.insert(ClientCaused);
    }
    if status == StatusCode::SERVICE_UNAVAILABLE {
        let is_starting = head.headers.remove(NODE_STATE).is_some();
        if is_starting
            && call.plan.is_service
            && call.upstream.has_other_than(&exchange.endpoint.key)
        {
            head.extensions.insert(NotProcessed);
        }
    }
    to_client(&mut head.headers);
    head.version = Version::HTTP_11;
    let is_sse = head.headers.get(CONTENT_TYPE).is_some_and(is_event_stream);
    if is_sse && (call.plan.is_service || call.head.method == Method::GET) {
        head.extensions.insert(Endless);
    }
    // Only Quartet's event streams are known to be resumable. Others get the drain period.
    let draining = (is_sse && call.plan.is_service).then(|| call.plan.drain.started().clone());
    if let Some(served_by) = served_by {
        head.extensions.insert(served_by);
    }
    let response_body = ResponseBody::new(call, body, peeked, exchange);
    Ok(Response::from_parts(head, response_body.into_body(draining)))
}

/// Describes an error response for `/v1/upstreams`.
fn describe(status: StatusCode, headers: &HeaderMap) -> String {
    match chassis::grpc::status(headers) {
        Some(code) => format!("the endpoint returned grpc-status {code}"),
        None => format!("the endpoint returned {status}"),
    }
}

fn is_event_stream(content_type: &HeaderValue) -> bool {
    content_type.as_bytes().starts_with(EVENT_STREAM.as_bytes())
}
