//! Upstream calls: retries, hedging and timeouts for one request to one upstream.
//!
//! Each [`attempt`](mod@attempt) picks its endpoint again, so a retry goes to another endpoint if
//! there is one. `resilience::retry` decides what may be retried: any request that was never
//! written, and an idempotent request (by method or `Idempotency-Key`) while its body can be
//! replayed. [`resend`] narrows that for writes to Quartet's services. A retry draws on the upstream's
//! retry budget, unless the request was never sent and another endpoint is available.
//!
//! [`attribution`] decides whether a failure counts against the endpoint. The response streams back
//! through [`response_body`], or becomes a tunnel in [`upgrade`].

mod abandon;
mod attempt;
mod attempt_span;
mod attribution;
mod error_span;
mod large_claims;
pub(crate) mod mirror;
mod resend;
mod response_body;
pub(crate) mod timeouts;
mod upgrade;

use std::sync::Arc;
use std::time::Duration;

use chassis::limit_overrides::is_grpc;
use chassis::proxy::DrainPeriod;
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use mutex::Mutex;
use resilience::balance::{PickError, Tried};
use resilience::retry::{self, BodyState, Decision, Failure, Repeat, Stop};
use resilience::{Clock, SystemClock, system_random};

pub(crate) use self::attempt::AttemptError;
use self::attempt::{NotProcessed, attempt};
use self::attempt_span::AttemptKind;
pub(crate) use self::attempt_span::UrlTemplate;
use self::resend::ResendState;
use self::timeouts::Timeouts;
use crate::message::body::BoxBody;
use crate::message::grpc;
use crate::message::request_body::{InboundError, RequestBody};
use crate::metrics::Metrics;
use crate::spans::events::{Skipped, not_attempted, not_retried};
use crate::upstream::exposure::Audience;
use crate::upstream::{EndpointKey, Pick, Selection, Upstream};

/// An upstream request, without the headers that differ between attempts.
pub(crate) struct Call {
    pub upstream: Arc<Upstream>,
    /// The URI is in origin form, and the headers are already sanitized.
    pub head: Box<Parts>,
    pub body: RequestBody,
    pub plan: Plan,
    /// Set if the client requested a protocol upgrade.
    pub upgrade: Option<Upgrade>,
    /// The endpoints that the attempts have used, and those whose failure has been counted.
    pub tried: Tried,
    pub resend: ResendState,
}

/// The timeouts and the retry, hedging and load balancing policy of a call.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub timeouts: Timeouts,
    pub retry: retry::Policy,
    pub repeat: Repeat,
    /// A downstream proxy or client retries on its own. Retries in two layers multiply, so the
    /// gateway then retries only requests that were never written.
    pub downstream_retries: bool,
    pub selection: Selection,
    /// The upstream is one of Quartet's services, and not a user's application.
    pub is_service: bool,
    pub audience: Audience,
    /// The statuses that count against a breaker, if the route lists them.
    pub failure_statuses: Option<Arc<[u16]>>,
    /// Send a hedged request if the first attempt is slow.
    pub hedge: bool,
    /// Send the remaining time to the upstream. This is off for an event stream without a client
    /// deadline, which would otherwise end at the gateway's timeout.
    pub send_deadline: bool,
    /// The latency of a long poll is not a health signal, and draining ends it.
    pub is_long_poll: bool,
    /// Idle timeout of the response body.
    pub idle_timeout: Duration,
    /// The access log or a session cookie needs the serving endpoint.
    pub reports_endpoint: bool,
    pub drain: Arc<DrainPeriod>,
}

/// A client's request to upgrade the protocol.
pub(crate) struct Upgrade {
    pub protocol: HeaderValue,
    /// The downstream connection, until the tunnel takes it.
    pub client: Mutex<Option<OnUpgrade>>,
}

impl Call {
    pub(crate) fn new(
        upstream: Arc<Upstream>,
        head: Box<Parts>,
        body: RequestBody,
        plan: Plan,
    ) -> Self {
        let resend = ResendState::default();
        Self { upstream, head, body, plan, upgrade: None, tried: Tried::default(), resend }
    }
}

/// The reason why a call produced no upstream response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(
        "service `{service}` has no endpoints; start an instance that registers in the coordinator \
         under quartet/services/{service}/, or set `endpoints` in [upstreams.{service}]"
    )]
    NoEndpoint { service: String },
    #[error(
        "the circuit breakers of all endpoints of `{service}` are open; see GET /v1/upstreams for \
         the cause"
    )]
    AllEjected { service: String, retry_after: Duration },
    #[error("the gateway is shutting down and ended the {kind} to `{service}`; retry the request")]
    Draining { service: String, kind: &'static str },
    #[error(
        "too many requests to `{service}` are in flight (max_in_flight_per_service); nothing was \
         sent, retry shortly"
    )]
    Full { service: String },
    #[error("the deadline expired before the request was sent to `{service}`")]
    DeadlineExceeded { service: String },
    #[error(
        "`{service}` has no authentication and relies on being on loopback, so the gateway does not \
         expose it on a public address; set auth.tokens_file in that service, or start it or the \
         gateway with --insecure"
    )]
    NotExposed { service: String },
    /// Reading the client's request body failed.
    #[error(transparent)]
    Client(InboundError),
    #[error("cannot reach `{service}` ({}); nothing was sent, retry the request", .source.public_cause())]
    Unreachable { service: String, source: AttemptError },
    #[error("all connections to `{service}` are in use; nothing was sent, retry shortly")]
    Busy { service: String, source: AttemptError },
    #[error("`{service}` sent no valid response ({}); retry the request", .source.public_cause())]
    InvalidResponse { service: String, source: AttemptError },
    #[error("the request to `{service}` timed out ({}); retry or raise the timeout", .source.public_cause())]
    Timeout { service: String, source: AttemptError },
    #[error(
        "the outcome of the request to `{service}` is unknown ({}); retry with the same \
         Idempotency-Key, or check whether it was applied",
        .source.public_cause()
    )]
    Indeterminate { service: String, source: AttemptError },
}

impl CallError {
    /// Returns true if the upstream caused the error, and not the client or a limit of the gateway.
    pub(crate) fn is_upstream_failure(&self) -> bool {
        match self {
            Self::NoEndpoint { .. } | Self::AllEjected { .. } => true,
            Self::Draining { .. }
            | Self::Full { .. }
            | Self::Busy { .. }
            | Self::DeadlineExceeded { .. }
            | Self::NotExposed { .. }
            | Self::Client(_) => false,
            Self::Unreachable { source, .. }
            | Self::InvalidResponse { source, .. }
            | Self::Timeout { source, .. }
            | Self::Indeterminate { source, .. } => !matches!(
                source,
                AttemptError::Timeout { is_hang: false, .. } | AttemptError::ShuttingDown { .. }
            ),
        }
    }
}

pub(crate) type AttemptResult = Result<Response<BoxBody>, AttemptError>;

/// Makes attempts until one yields a response for the client or no retry is allowed.
pub(crate) async fn call(call: &Call, metrics: &Metrics) -> Result<Response<BoxBody>, CallError> {
    // Bulkhead: a hanging upstream must not use up the capacity of the others. Long polls are
    // exempt, because they are slow by design.
    let _permit = if call.plan.is_long_poll {
        None
    } else {
        Some(call.upstream.try_acquire().ok_or_else(|| {
            not_attempted(call.upstream.name(), Skipped::ConcurrencyLimit);
            let service = call.upstream.name().to_owned();
            CallError::Full { service }
        })?)
    };
    call.upstream.budget().record_request();
    let mut kind = AttemptKind::First;
    // Boxed, like the other state of retries and hedging, so that it costs the first attempt nothing.
    let mut last: Option<Box<AttemptResult>> = None;
    loop {
        let pick = match pick_endpoint(call, kind, metrics) {
            Ok(pick) => pick,
            Err(error) => {
                not_attempted(call.upstream.name(), Skipped::from(&error));
                let result = last.map_or_else(|| Err(error.into()), |last| *last);
                return finish(call, result);
            }
        };
        let endpoint = Arc::clone(&pick.endpoint);
        // An abandoned write may still be applied, so the rejection of its retry is not the outcome.
        last = last.filter(|last| is_abandoned(last) && !call.head.method.is_safe());
        let retries = kind.number();
        let result = match retries {
            0 if may_hedge(call) => Box::pin(hedged(call, pick, metrics)).await,
            // Boxed, because the allocator is ten times faster for futures of up to 1 KiB.
            _ => Box::pin(attempt(call, pick, kind)).await,
        };
        let failure = failure_of(&result);
        if failure != Some(Failure::NotSent) && call.withdraw_key_after(&result) {
            last = Some(Box::new(result));
            continue;
        }
        let Some(failure) = failure else { return finish(call, result) };
        if may_have_executed(call, failure, &result) {
            call.resend.record_unknown_outcome();
        }
        let repeat = call.repeat_after(&result);
        metrics.attempt_failed(call.upstream.name(), &call.upstream.calls);
        let was_abandoned = is_abandoned(&result);
        let result = last.take().map_or(result, |abandoned| *abandoned);
        if was_abandoned && !abandon::may_resend(call) {
            not_retried(call.upstream.name(), Stop::NotRepeatable);
            return finish(call, result);
        }
        let latency = endpoint.latency(SystemClock.now());
        // A request that was never sent, or only to an ejected node, adds no load to the service.
        let is_free = (failure == Failure::NotSent || was_abandoned)
            && call.upstream.has_other_than(&endpoint.key);
        let wait = match decide(call, failure, repeat, retries, &endpoint.key, latency) {
            Decision::RetryAfter(wait) if is_free || call.upstream.budget().try_take() => wait,
            Decision::RetryAfter(_) => {
                not_retried(call.upstream.name(), Stop::Budget);
                return finish(call, result);
            }
            Decision::Stop(reason) => {
                not_retried(call.upstream.name(), reason);
                return finish(call, result);
            }
        };
        metrics.retried(call.upstream.name(), &call.upstream.calls);
        last = Some(Box::new(result));
        tokio::time::sleep(wait).await;
        kind = AttemptKind::Retry { number: retries + 1, cause: failure };
    }
}

/// Returns true if an ejected node may still execute the attempt.
const fn is_abandoned(result: &AttemptResult) -> bool {
    matches!(result, Err(AttemptError::Abandoned { sent: true, .. }))
}

/// Chooses the endpoint of the next attempt, and counts a failover.
fn pick_endpoint(call: &Call, kind: AttemptKind, metrics: &Metrics) -> Result<Pick, PickError> {
    let tried = &call.tried;
    let selection = call.plan.selection;
    let pick = match kind {
        AttemptKind::First => call.upstream.pick(tried, selection)?,
        AttemptKind::Hedge | AttemptKind::Retry { .. } => {
            call.upstream.pick_again(tried, selection)?
        }
    };
    if let Some(datacenter) = &pick.endpoint.value.datacenter {
        metrics.failed_over(call.upstream.name(), &call.upstream.calls, datacenter);
    }
    Ok(pick)
}

/// Returns true if two attempts may be in flight concurrently.
fn may_hedge(call: &Call) -> bool {
    call.plan.hedge && call.plan.repeat == Repeat::Safe && call.upgrade.is_none()
}

/// Makes the first attempt, and races it against a second endpoint if it is unusually slow.
async fn hedged(call: &Call, pick: Pick, metrics: &Metrics) -> AttemptResult {
    let classify = |result: AttemptResult| match failure_of(&result) {
        None => Ok(result),
        Some(_) => Err(Box::new(result)),
    };
    // Boxed because these futures are large and are moved several times.
    let first = Box::pin(async { classify(attempt(call, pick, AttemptKind::First).await) });
    let second = || {
        Box::pin(async {
            // A body that is still streaming cannot feed two attempts.
            if call.body.state() != BodyState::Complete {
                return Err(Box::new(Err(AttemptError::BodyGone)));
            }
            metrics.hedged(call.upstream.name(), &call.upstream.calls);
            match pick_endpoint(call, AttemptKind::Hedge, metrics) {
                Ok(pick) => classify(attempt(call, pick, AttemptKind::Hedge).await),
                Err(error) => {
                    not_attempted(call.upstream.name(), Skipped::from(&error));
                    Err(Box::new(Err(error.into())))
                }
            }
        })
    };
    match call.upstream.hedges().race(first, second).await.result {
        Ok(result) => result,
        Err(failed) => *failed,
    }
}

/// Classifies a failed attempt. Returns `None` if its response is final.
fn failure_of(result: &AttemptResult) -> Option<Failure> {
    match result {
        Ok(response)
            if response.status() == StatusCode::SERVICE_UNAVAILABLE
                && response.extensions().get::<NotProcessed>().is_some() =>
        {
            Some(Failure::NotSent)
        }
        Ok(response) => grpc::failure(response.headers())
            .or_else(|| Failure::from_response(response.status(), response.headers())),
        Err(error) => Some(error.failure()),
    }
}

fn decide(
    call: &Call,
    failure: Failure,
    repeat: Repeat,
    retries: u32,
    endpoint: &EndpointKey,
    latency: Duration,
) -> Decision {
    if call.plan.downstream_retries && failure != Failure::NotSent {
        return Decision::Stop(Stop::NotRepeatable);
    }
    // `Retry-After` applies only to the endpoint that sent it. Another one can be tried
    // immediately.
    let failure = match failure {
        Failure::Status { status, .. } if call.upstream.has_other_than(endpoint) => {
            Failure::Status { status, retry_after: None }
        }
        other => other,
    };
    let deadline = call.plan.timeouts.deadline(&call.body.upload());
    let remaining = deadline.remaining(SystemClock.now()).unwrap_or_default();
    // The latency estimate of a failed endpoint includes its penalty, so it is capped.
    let typical = latency.min(Duration::from_millis(50));
    let state = retry::Call { repeat, body: call.body.state(), retries, remaining, typical };
    call.plan.retry.decide(state, failure, system_random())
}

/// Returns true if the request may have been executed. A 503 states that it was not, unless it comes
/// from a proxy in front of a Quartet node. The sender of a 502 or 504 cannot know.
fn may_have_executed(call: &Call, failure: Failure, result: &AttemptResult) -> bool {
    match failure {
        Failure::NotSent | Failure::Rejected { .. } | Failure::Final => false,
        Failure::NoResponse
        | Failure::Status {
            status: StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT, ..
        } => true,
        Failure::Status { .. } => call.plan.is_service && !call.is_rejected(result),
    }
}

/// Converts the last attempt into the result of the call.
fn finish(call: &Call, result: AttemptResult) -> Result<Response<BoxBody>, CallError> {
    let outcome_unknown = call.resend.may_be_executed();
    let hides_write = outcome_unknown && !call.head.method.is_safe() && call.is_rejected(&result);
    let source = match result {
        // The client would conclude that the write was not applied.
        Ok(response) if hides_write => AttemptError::RetryRejected { status: response.status() },
        Ok(response) => return Ok(response),
        Err(source) => source,
    };
    let service = call.upstream.name().to_owned();
    // gRPC's `DEADLINE_EXCEEDED` already means that the call may have been executed.
    let is_grpc_timeout =
        matches!(source, AttemptError::Timeout { sent: true, .. }) && is_grpc(&call.head.headers);
    // An unsafe request has an unknown outcome as soon as one attempt was written, however that
    // attempt or a later one ended.
    let outcome_unknown =
        outcome_unknown || matches!(source, AttemptError::ShuttingDown { sent: true });
    if outcome_unknown && !call.head.method.is_safe() && !is_grpc_timeout {
        return Err(CallError::Indeterminate { service, source });
    }
    Err(match source {
        AttemptError::Client(error) => CallError::Client(error),
        AttemptError::Pick(PickError::Empty) => CallError::NoEndpoint { service },
        AttemptError::Pick(PickError::AllRejected { retry_after }) => {
            CallError::AllEjected { service, retry_after }
        }
        AttemptError::NotExposed { .. } => CallError::NotExposed { service },
        AttemptError::DeadlineExpired => CallError::DeadlineExceeded { service },
        AttemptError::ShuttingDown { .. } => CallError::Draining { service, kind: "request" },
        source if source.is_busy() => CallError::Busy { service, source },
        source if source.failure() == Failure::NotSent => {
            CallError::Unreachable { service, source }
        }
        source @ AttemptError::Timeout { .. } => CallError::Timeout { service, source },
        source => CallError::InvalidResponse { service, source },
    })
}
