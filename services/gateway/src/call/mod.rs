//! One request to one upstream: as many attempts as are safe, and one answer.
//!
//! Attempts choose their endpoint anew, so a retry goes elsewhere when there is an elsewhere.
//! What may be retried is judged by `resilience::retry`: anything that was never written; what is
//! idempotent or carries an `Idempotency-Key`, while its body is at hand. Each retry pays from the
//! upstream's budget, unless nobody has got the request yet and somebody else may.

pub(crate) mod attempt;
pub(crate) mod attempt_span;
pub(crate) mod attribution;
pub(crate) mod error_span;
pub(crate) mod mirror;
pub(crate) mod response_body;
pub(crate) mod timeouts;
pub(crate) mod upgrade;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chassis::bounds::is_grpc;
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use resilience::balance::{PickError, Strategy, Tried};
use resilience::retry::{self, BodyState, Decision, Failure, Repeat, Stop};
use resilience::{Clock, SystemClock, system_random};

use tokio_util::sync::CancellationToken;

use crate::call::attempt::{AttemptError, attempt};
use crate::call::timeouts::Timeouts;
use crate::message::body::BoxBody;
use crate::message::grpc;
use crate::message::request_body::{Content, InboundError};
use crate::metrics::Metrics;
use crate::spans::AttemptKind;
use crate::spans::events::{Skipped, not_attempted, not_retried};
use crate::upstream::{EndpointKey, Pick, Upstream};

/// A request as it will be sent, apart from what differs between attempts.
pub(crate) struct Call {
    pub upstream: Arc<Upstream>,
    /// Path and query in origin form; header already cleaned.
    pub head: Box<Parts>,
    pub body: Content,
    pub plan: Plan,
    /// Set when the client wants to change the protocol.
    pub upgrade: Option<Upgrade>,
    /// The endpoints that the attempts have used, and those whose failure has been counted.
    pub tried: Tried,
}

/// How a call is made.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub timeouts: Timeouts,
    pub retry: retry::Policy,
    pub repeat: Repeat,
    /// Someone before us repeats what was sent. Two layers that do so multiply; what was never
    /// written is still taken elsewhere.
    pub outer_retries: bool,
    pub strategy: Strategy,
    /// Whether a slow first attempt gets company.
    pub hedge: bool,
    /// Whether the upstream is told how much time is left. An event stream without a deadline of
    /// the client's own would otherwise end with ours.
    pub tell_deadline: bool,
    /// A long poll: how long its answer takes says nothing, and a drain ends it.
    pub waits: bool,
    /// Longest pause inside the response.
    pub idle: Duration,
    /// Whether somebody wants to know who answered.
    pub is_logged: bool,
    /// Ends event streams.
    pub draining: Arc<CancellationToken>,
}

/// A client that asked for another protocol.
pub(crate) struct Upgrade {
    pub protocol: HeaderValue,
    /// Until there is a tunnel.
    pub client: Mutex<Option<OnUpgrade>>,
}

impl Call {
    /// A call with `head` and `body` as the client sent them.
    pub(crate) fn new(
        upstream: Arc<Upstream>,
        head: Box<Parts>,
        body: Content,
        plan: Plan,
    ) -> Self {
        Self { upstream, head, body, plan, upgrade: None, tried: Tried::default() }
    }
}

/// Why a call has no answer.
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
    #[error(
        "the gateway is shutting down and ended the long poll to `{service}`; retry the request"
    )]
    Draining { service: String },
    #[error(
        "too many requests to `{service}` are in flight (max_in_flight_per_service); nothing was \
         sent, retry shortly"
    )]
    Full { service: String },
    #[error("the deadline expired before the request was sent to `{service}`")]
    DeadlineExceeded { service: String },
    /// The client's own body failed.
    #[error(transparent)]
    Client(InboundError),
    #[error("cannot reach `{service}` ({}); nothing was sent, retry the request", .source.public_cause())]
    Unreachable {
        service: String,
        #[source]
        source: AttemptError,
    },
    #[error("all connections to `{service}` are in use; nothing was sent, retry shortly")]
    Busy {
        service: String,
        #[source]
        source: AttemptError,
    },
    #[error("`{service}` sent no valid response ({}); retry the request", .source.public_cause())]
    BadAnswer {
        service: String,
        #[source]
        source: AttemptError,
    },
    #[error("the request to `{service}` timed out ({}); retry or raise the timeout", .source.public_cause())]
    Timeout {
        service: String,
        #[source]
        source: AttemptError,
    },
    #[error(
        "the outcome of the request to `{service}` is unknown ({}); retry with the same \
         Idempotency-Key, or check whether it was applied",
        .source.public_cause()
    )]
    Indeterminate {
        service: String,
        #[source]
        source: AttemptError,
    },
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
            | Self::Client(_) => false,
            Self::Unreachable { source, .. }
            | Self::BadAnswer { source, .. }
            | Self::Timeout { source, .. }
            | Self::Indeterminate { source, .. } => {
                !matches!(source, AttemptError::Timeout { is_hang: false, .. })
            }
        }
    }
}

/// What one attempt came to.
pub(crate) type Attempted = Result<Response<BoxBody>, AttemptError>;

/// Makes the call.
///
/// # Errors
///
/// When no upstream's answer can be given to the client.
pub(crate) async fn call(
    call: Box<Call>,
    metrics: &Metrics,
) -> Result<Response<BoxBody>, CallError> {
    // A service that hangs must leave room for the others. Those who ask to wait are no sign of that.
    let _place = match call.plan.waits {
        true => None,
        false => Some(call.upstream.enter().ok_or_else(|| {
            not_attempted(call.upstream.name(), Skipped::ConcurrencyLimit);
            let service = call.upstream.name().to_owned();
            CallError::Full { service }
        })?),
    };
    call.upstream.budget().record_request();
    let mut kind = AttemptKind::First;
    let mut last: Option<Attempted> = None;
    // Whether some attempt may have been carried out.
    let mut unknown = false;
    loop {
        let pick = match call.upstream.pick(&call.tried, call.plan.strategy) {
            Ok(pick) => pick,
            Err(error) => {
                not_attempted(call.upstream.name(), Skipped::from(&error));
                return finish(&call, last.unwrap_or(Err(error.into())), unknown);
            }
        };
        let endpoint = Arc::clone(&pick.endpoint);
        drop(last.take());
        let retries = kind.number();
        let attempted = match retries {
            0 if may_hedge(&call) => hedged(&call, pick, metrics).await,
            _ => attempt(&call, pick, kind).await,
        };
        let Some(failure) = failure_of(&attempted) else {
            return finish(&call, attempted, unknown);
        };
        unknown |= may_be_done(failure);
        metrics.attempt_failed(&call.upstream);
        let latency = endpoint.latency(SystemClock.now());
        // What reached nobody is no extra load for who gets it next.
        let is_free = failure == Failure::NotSent && call.upstream.has_other_than(&endpoint.key);
        match decide(&call, failure, retries, (&endpoint.key, latency)) {
            Decision::RetryAfter(wait) if is_free || call.upstream.budget().try_take() => {
                metrics.retried(&call.upstream);
                last = Some(attempted);
                tokio::time::sleep(wait).await;
            }
            Decision::RetryAfter(_) => {
                not_retried(call.upstream.name(), Stop::Budget);
                return finish(&call, attempted, unknown);
            }
            Decision::Stop(reason) => {
                not_retried(call.upstream.name(), reason);
                return finish(&call, attempted, unknown);
            }
        }
        kind = AttemptKind::Retry { number: retries + 1, cause: failure };
    }
}

/// Whether the request may be under way twice.
fn may_hedge(call: &Call) -> bool {
    call.plan.hedge && call.plan.repeat == Repeat::Safe && call.upgrade.is_none()
}

/// A first attempt, and a second one elsewhere if the first takes unusually long.
async fn hedged(call: &Call, pick: Pick, metrics: &Metrics) -> Attempted {
    let judged = |attempted: Attempted| match failure_of(&attempted) {
        None => Ok(attempted),
        Some(_) => Err(Box::new(attempted)),
    };
    // In boxes: they are large, and would be moved from hand to hand.
    let first = Box::pin(async { judged(attempt(call, pick, AttemptKind::First).await) });
    let second = || {
        Box::pin(async {
            // What is still being sent cannot be sent twice at a time.
            if call.body.state() != BodyState::Complete {
                return Err(Box::new(Err(AttemptError::BodyGone)));
            }
            metrics.hedged(&call.upstream);
            match call.upstream.pick(&call.tried, call.plan.strategy) {
                Ok(pick) => judged(attempt(call, pick, AttemptKind::Hedge).await),
                Err(error) => {
                    not_attempted(call.upstream.name(), Skipped::from(&error));
                    Err(Box::new(Err(error.into())))
                }
            }
        })
    };
    match call.upstream.hedges().race(first, second).await.result {
        Ok(attempted) => attempted,
        Err(failed) => *failed,
    }
}

/// How an attempt failed; `None` when its answer is one for the client.
fn failure_of(attempted: &Attempted) -> Option<Failure> {
    match attempted {
        Ok(response) => grpc::failure(response.headers())
            .or_else(|| Failure::from_response(response.status(), response.headers())),
        Err(error) => Some(error.failure()),
    }
}

fn decide(
    call: &Call,
    failure: Failure,
    retries: u32,
    (endpoint, latency): (&EndpointKey, Duration),
) -> Decision {
    if call.plan.outer_retries && failure != Failure::NotSent {
        return Decision::Stop(Stop::NotRepeatable);
    }
    // What an endpoint asks to wait concerns that endpoint: another one may be asked at once.
    let failure = match failure {
        Failure::Status { status, .. } if call.upstream.has_other_than(endpoint) => {
            Failure::Status { status, retry_after: None }
        }
        other => other,
    };
    let deadline = call.plan.timeouts.deadline(&call.body.upload());
    let remaining = deadline.remaining(SystemClock.now()).unwrap_or_default();
    // The estimate of an endpoint that just failed is its penalty, which says nothing about how
    // long the next one takes.
    let typical = latency.min(Duration::from_millis(50));
    let known = retry::Call {
        repeat: call.plan.repeat,
        body: call.body.state(),
        retries,
        remaining,
        typical,
    };
    call.plan.retry.decide(known, failure, system_random())
}

/// Whether the request may have been carried out. With 503 a server says that it was not; 502 and
/// 504 come from something in between, which does not know.
fn may_be_done(failure: Failure) -> bool {
    match failure {
        Failure::NotSent | Failure::Rejected { .. } | Failure::Final => false,
        Failure::NoResponse => true,
        Failure::Status { status, .. } => {
            matches!(status, StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT)
        }
    }
}

/// Turns the last attempt into the call's outcome.
fn finish(
    call: &Call,
    attempted: Attempted,
    unknown: bool,
) -> Result<Response<BoxBody>, CallError> {
    let source = match attempted {
        Ok(response) => return Ok(response),
        Err(source) => source,
    };
    let service = call.upstream.name().to_owned();
    // gRPC has a code for calls that took too long, which says that they may be done all the same.
    let is_late =
        matches!(source, AttemptError::Timeout { sent: true, .. }) && is_grpc(&call.head.headers);
    // An unsafe request has an unknown outcome as soon as one attempt was written, however that
    // attempt or a later one ended.
    if unknown && !call.head.method.is_safe() && !is_late {
        return Err(CallError::Indeterminate { service, source });
    }
    Err(match source {
        AttemptError::Client(error) => CallError::Client(error),
        AttemptError::Pick(PickError::Empty) => CallError::NoEndpoint { service },
        AttemptError::Pick(PickError::AllRejected { retry_after }) => {
            CallError::AllEjected { service, retry_after }
        }
        AttemptError::TooLate => CallError::DeadlineExceeded { service },
        source if source.is_busy() => CallError::Busy { service, source },
        source if source.failure() == Failure::NotSent => {
            CallError::Unreachable { service, source }
        }
        source @ AttemptError::Timeout { .. } => CallError::Timeout { service, source },
        source => CallError::BadAnswer { service, source },
    })
}
