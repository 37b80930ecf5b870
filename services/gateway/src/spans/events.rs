//! Span events that explain why the gateway made no attempt, or no further one.

use api::problem::Code;
use resilience::balance::PickError;
use resilience::retry::Stop;
use telemetry::trace::add_event;

/// The reason why a request was not sent to its upstream.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Skipped {
    NoEndpoint,
    BreakerOpen,
    ConcurrencyLimit,
    DeadlineExpired,
}

impl From<&PickError> for Skipped {
    fn from(error: &PickError) -> Self {
        match error {
            PickError::Empty => Self::NoEndpoint,
            PickError::AllRejected { .. } => Self::BreakerOpen,
        }
    }
}

/// Records that an attempt was not made.
pub(crate) fn not_attempted(upstream: &str, reason: Skipped) {
    let name = match reason {
        Skipped::NoEndpoint => "not attempted: the upstream has no endpoint",
        Skipped::BreakerOpen => "not attempted: all circuit breakers are open",
        Skipped::ConcurrencyLimit => "not attempted: the upstream's concurrency limit is reached",
        Skipped::DeadlineExpired => "not attempted: the deadline has expired",
    };
    add_event(name, || [("quartet.upstream", upstream.into())]);
}

/// Records that the limits of a route rejected a request with `code`.
pub(crate) fn not_admitted(route: &str, code: Code) {
    let name = match code {
        Code::RateLimited => "not attempted: the route's rate limit is exceeded",
        _ => "not attempted: the route is overloaded",
    };
    add_event(name, || [("quartet.route", route.into())]);
}

/// Records that a failed attempt is the last one.
pub(crate) fn not_retried(upstream: &str, reason: Stop) {
    let name = match reason {
        Stop::NotRepeatable => "not retried: the request is not safe to retry here",
        Stop::BodyGone => "not retried: the request body cannot be replayed",
        Stop::Attempts => "not retried: the retry limit is reached",
        Stop::Deadline => "not retried: the deadline is too close",
        Stop::Budget => "not retried: the retry budget is exhausted",
    };
    add_event(name, || [("quartet.upstream", upstream.into())]);
}
