//! Retry policy: decides whether a failed attempt is retried, and after which backoff.
//!
//! The decision depends on how far the attempt got:
//!
//! | Failure | Retried for | Request body |
//! | --- | --- | --- |
//! | Never sent (no connection, refused stream) | any method | unread, or buffered as far as it was read |
//! | Sent, no response | GET, HEAD, OPTIONS, TRACE, PUT, DELETE, or with `Idempotency-Key` | fully buffered |
//! | 502, 503, 504, or 429 with `Retry-After` | as above | as above |
//! | Any other response, or response already sent downstream | never | |
//!
//! A conditional write (`If-Match` or `If-None-Match`) is not idempotent unless it has an
//! idempotency key. Its retry could fail because of its own first attempt, and the client would
//! mistake that for a concurrent write.
//!
//! The exponential backoff has full jitter, so that clients that failed together do not retry
//! together.

mod buffered;
mod layer;
mod replay;

use std::time::Duration;

use http::header::{DATE, IF_MATCH, IF_NONE_MATCH, RETRY_AFTER};
use http::{HeaderMap, Method, StatusCode};

pub use buffered::{Buffered, BufferedAttempt};
pub use layer::{AttemptNumber, Failed, Plan, Retrier, Retry, RetryError, RetryLayer};
pub use replay::{REPLAY_BYTES_MAX, ReplayBody, ReplayError, ReplayHandle};

/// The header that makes a non-idempotent request safe to retry.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Maximum `Retry-After` that is honored. A longer one is probably an error and is clamped.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// Exponential backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// Maximum delay before the first retry.
    pub base: Duration,
    /// Maximum delay before any retry.
    pub cap: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { base: Duration::from_millis(25), cap: Duration::from_millis(250) }
    }
}

impl Backoff {
    /// Returns `min(cap, base * 2^n)`, the longest delay before retry `n`. Retries count from zero.
    #[must_use]
    pub fn ceiling(&self, n: u32) -> Duration {
        self.base.saturating_mul(1_u32.checked_shl(n).unwrap_or(u32::MAX)).min(self.cap)
    }

    /// Returns the delay before retry `n` with full jitter: uniform between zero and the ceiling.
    #[must_use]
    pub fn delay(&self, n: u32, random: u64) -> Duration {
        self.ceiling(n).mul_f64(crate::unit(random))
    }
}

/// The kind of a failed attempt, by how far it got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Not executed: the request was never written, or the server reported that it did not start to
    /// process it.
    NotSent,
    /// Not executed: a policy such as a circuit breaker rejected the request.
    Rejected {
        /// Time after which a retry may be admitted.
        retry_after: Duration,
    },
    /// The request was at least partly written and no response arrived. The outcome is unknown.
    NoResponse,
    /// The server responded with a retryable status, and nothing has been sent downstream.
    Status {
        status: StatusCode,
        /// The value of the `Retry-After` header, if any.
        retry_after: Option<Duration>,
    },
    /// Not retryable: part of the response has been sent downstream, or the server did not cause
    /// the failure.
    Final,
}

impl Failure {
    /// Classifies a response. Returns `None` if it is not a retryable failure.
    #[must_use]
    pub fn from_response(status: StatusCode, headers: &HeaderMap) -> Option<Self> {
        let retry_after = retry_after(headers);
        let failed = match status {
            StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => true,
            StatusCode::TOO_MANY_REQUESTS => retry_after.is_some(),
            _ => false,
        };
        failed.then_some(Self::Status { status, retry_after })
    }
}

/// Parses `Retry-After`, as seconds or as a date, and clamps it to [`RETRY_AFTER_MAX`]. A date is
/// compared with the response's `Date` header, so clock skew has no effect; without that header it
/// is ignored.
#[must_use]
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok().map(str::trim);
    let value = text(RETRY_AFTER)?;
    let wait = if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        // A value that overflows `u64` is clamped like any other large value.
        Duration::from_secs(value.parse().unwrap_or(u64::MAX))
    } else {
        let until = httpdate::parse_http_date(value).ok()?;
        let now = httpdate::parse_http_date(text(DATE)?).ok()?;
        until.duration_since(now).unwrap_or_default()
    };
    Some(wait.min(RETRY_AFTER_MAX))
}

/// The idempotency of a request: whether it may be retried after an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// Idempotent: executing it twice has the same effect as executing it once.
    Safe,
    /// Not idempotent.
    Unsafe,
}

impl Repeat {
    /// Classifies a request by its method and headers.
    #[must_use]
    pub fn of(method: &Method, headers: &HeaderMap) -> Self {
        let is_conditional =
            || headers.contains_key(IF_MATCH) || headers.contains_key(IF_NONE_MATCH);
        match *method {
            Method::GET | Method::HEAD | Method::OPTIONS | Method::TRACE => Self::Safe,
            _ if headers.contains_key(IDEMPOTENCY_KEY) => Self::Safe,
            Method::PUT | Method::DELETE if !is_conditional() => Self::Safe,
            _ => Self::Unsafe,
        }
    }
}

/// The buffering state of a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyState {
    /// Nothing has been read yet.
    Untouched,
    /// Part of the body has been read and buffered.
    Partial,
    /// The whole body has been read and buffered.
    Complete,
    /// The body exceeded the buffer limit. It continues to stream but cannot be replayed.
    Truncated,
}

/// The state of a request after a failed attempt: the input to [`Policy::decide`].
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub repeat: Repeat,
    pub body: BodyState,
    /// Number of attempts before the failed one.
    pub retries: u32,
    /// Time until the deadline.
    pub remaining: Duration,
    /// Typical duration of an attempt. No retry starts if less time would remain after the backoff.
    pub typical: Duration,
}

/// The decision about a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Retry after this delay if the budget allows it, preferably on another endpoint.
    RetryAfter(Duration),
    Stop(Stop),
}

/// The reason for not retrying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The request is not idempotent, or the failure is not retryable.
    NotRepeatable,
    /// The request body cannot be replayed.
    BodyGone,
    /// The maximum number of retries is reached.
    Attempts,
    /// The deadline would expire first.
    Deadline,
    /// The retry budget is exhausted.
    Budget,
}

/// Retry limit and backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Maximum number of attempts after the first.
    pub retries_max: u32,
    pub backoff: Backoff,
}

impl Default for Policy {
    fn default() -> Self {
        Self { retries_max: 2, backoff: Backoff::default() }
    }
}

impl Policy {
    /// Decides whether to retry a failed attempt. The caller checks the retry budget afterwards:
    /// see [`Stop::Budget`].
    #[must_use]
    pub fn decide(&self, call: Call, failure: Failure, random: u64) -> Decision {
        if let Err(stop) = check_retryable(call, failure) {
            return Decision::Stop(stop);
        }
        if call.retries >= self.retries_max {
            return Decision::Stop(Stop::Attempts);
        }
        let backoff = self.backoff.delay(call.retries, random);
        let wait = match failure {
            // Add jitter to `Retry-After`, because all clients received the same value.
            Failure::Status { retry_after: Some(delay), .. }
            | Failure::Rejected { retry_after: delay } => delay + backoff,
            _ => backoff,
        };
        if call.remaining <= wait + call.typical {
            return Decision::Stop(Stop::Deadline);
        }
        Decision::RetryAfter(wait)
    }
}

/// Implements the table in the module documentation.
fn check_retryable(call: Call, failure: Failure) -> Result<(), Stop> {
    let safe = call.repeat == Repeat::Safe;
    match (failure, call.body) {
        (Failure::Final, _) => Err(Stop::NotRepeatable),
        (_, BodyState::Truncated) => Err(Stop::BodyGone),
        (Failure::NotSent | Failure::Rejected { .. }, _) => Ok(()),
        (Failure::NoResponse | Failure::Status { .. }, _) if !safe => Err(Stop::NotRepeatable),
        // The attempt failed before the whole body was read, so the body is not fully buffered.
        (_, BodyState::Partial | BodyState::Untouched) => Err(Stop::BodyGone),
        (_, BodyState::Complete) => Ok(()),
    }
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn call(repeat: Repeat, body: BodyState) -> Call {
        Call { repeat, body, retries: 0, remaining: 60 * SECOND, typical: Duration::ZERO }
    }

    fn status(status: StatusCode, retry_after: Option<Duration>) -> Failure {
        Failure::Status { status, retry_after }
    }

    fn is_retried(repeat: Repeat, body: BodyState, failure: Failure) -> bool {
        let decision = Policy::default().decide(call(repeat, body), failure, 0);
        matches!(decision, Decision::RetryAfter(_))
    }

    #[test]
    fn unsent_request_is_retried_unless_body_is_truncated() {
        use BodyState::{Complete, Partial, Truncated, Untouched};
        let rejected = Failure::Rejected { retry_after: SECOND };
        for failure in [Failure::NotSent, rejected] {
            for repeat in [Repeat::Safe, Repeat::Unsafe] {
                assert!(
                    [Untouched, Partial, Complete].iter().all(|b| is_retried(repeat, *b, failure))
                );
                assert!(!is_retried(repeat, Truncated, failure));
            }
        }
    }

    #[test]
    fn sent_request_is_retried_only_if_idempotent_and_buffered() {
        let unavailable = status(StatusCode::SERVICE_UNAVAILABLE, None);
        for failure in [Failure::NoResponse, unavailable] {
            assert!(is_retried(Repeat::Safe, BodyState::Complete, failure));
            assert!(!is_retried(Repeat::Safe, BodyState::Partial, failure));
            assert!(!is_retried(Repeat::Safe, BodyState::Truncated, failure));
            assert!(!is_retried(Repeat::Unsafe, BodyState::Complete, failure));
        }
        assert!(!is_retried(Repeat::Safe, BodyState::Complete, Failure::Final));
    }

    #[test]
    fn only_502_to_504_and_429_with_retry_after_are_retryable() {
        let headers = HeaderMap::new();
        let mut with_delay = HeaderMap::new();
        with_delay.insert(RETRY_AFTER, HeaderValue::from_static("7"));
        for code in 100..=599 {
            let code = StatusCode::from_u16(code).unwrap();
            let failed = Failure::from_response(code, &headers).is_some();
            assert_eq!(failed, matches!(code.as_u16(), 502..=504), "{code}");
        }
        let limited = Failure::from_response(StatusCode::TOO_MANY_REQUESTS, &with_delay);
        assert_eq!(limited, Some(status(StatusCode::TOO_MANY_REQUESTS, Some(7 * SECOND))));
    }

    #[track_caller]
    fn assert_retry_after(retry_after: &str, date: Option<&str>, wait: Option<Duration>) {
        let mut headers = HeaderMap::new();
        headers.insert(RETRY_AFTER, HeaderValue::from_bytes(retry_after.as_bytes()).unwrap());
        if let Some(date) = date {
            headers.insert(DATE, HeaderValue::from_bytes(date.as_bytes()).unwrap());
        }
        assert_eq!(super::retry_after(&headers), wait, "{retry_after}");
    }

    #[test]
    fn retry_after_parses_seconds_or_date_relative_to_date_header() {
        let date = Some("Sun, 06 Nov 1994 08:49:37 GMT");
        assert_retry_after("7", None, Some(7 * SECOND));
        assert_retry_after("Sun, 06 Nov 1994 08:49:57 GMT", date, Some(20 * SECOND));
        assert_retry_after("Sunday, 06-Nov-94 08:50:37 GMT", date, Some(60 * SECOND));
        assert_retry_after("Sun Nov  6 08:49:38 1994", date, Some(SECOND));
        assert_retry_after("Sun, 06 Nov 1994 08:00:00 GMT", date, Some(Duration::ZERO));
        assert_retry_after("Sun, 06 Nov 1994 08:49:57 GMT", None, None);
        assert_retry_after("Sun, 06 Nov 1994 08:49:57 GMT", Some("soon"), None);
        for malformed in ["", "soon", "-1", "1.5"] {
            assert_retry_after(malformed, date, None);
        }
    }

    #[test]
    fn retry_after_is_clamped() {
        let date = Some("Sun, 06 Nov 1994 08:49:37 GMT");
        for large in ["86400", "18446744073709551615", "99999999999999999999999"] {
            assert_retry_after(large, None, Some(RETRY_AFTER_MAX));
        }
        assert_retry_after("Fri, 31 Dec 9999 23:59:59 GMT", date, Some(RETRY_AFTER_MAX));
        let busy = status(StatusCode::SERVICE_UNAVAILABLE, Some(RETRY_AFTER_MAX));
        let call = call(Repeat::Safe, BodyState::Complete);
        let decision = Policy::default().decide(call, busy, u64::MAX);
        assert_eq!(decision, Decision::Stop(Stop::Deadline));
    }

    #[test]
    fn conditional_write_is_idempotent_only_with_key() {
        let mut headers = HeaderMap::new();
        let of = |method: &str, headers: &HeaderMap| Repeat::of(&method.parse().unwrap(), headers);
        for method in ["GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"] {
            assert_eq!(of(method, &headers), Repeat::Safe, "{method}");
        }
        for method in ["POST", "PATCH", "BREW"] {
            assert_eq!(of(method, &headers), Repeat::Unsafe, "{method}");
        }
        headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
        assert_eq!(of("GET", &headers), Repeat::Safe);
        assert_eq!(of("PUT", &headers), Repeat::Unsafe);
        headers.insert(IDEMPOTENCY_KEY, HeaderValue::from_static("k"));
        assert_eq!(of("PUT", &headers), Repeat::Safe);
        assert_eq!(of("POST", &headers), Repeat::Safe);
    }

    #[test]
    fn delay_is_retry_after_plus_jitter() {
        let busy = status(StatusCode::SERVICE_UNAVAILABLE, Some(2 * SECOND));
        let wait = |random| {
            let call = call(Repeat::Safe, BodyState::Complete);
            match Policy::default().decide(call, busy, random) {
                Decision::RetryAfter(wait) => wait,
                Decision::Stop(stop) => panic!("{stop:?}"),
            }
        };
        assert_eq!(wait(0), 2 * SECOND);
        assert!(wait(u64::MAX) > 2 * SECOND);
    }

    #[test]
    fn retry_that_would_miss_deadline_is_skipped() {
        let busy = status(StatusCode::SERVICE_UNAVAILABLE, Some(2 * SECOND));
        let decide = |remaining, typical| {
            let call = Call { remaining, typical, ..call(Repeat::Safe, BodyState::Complete) };
            Policy::default().decide(call, busy, 0)
        };
        assert_eq!(decide(2 * SECOND, Duration::ZERO), Decision::Stop(Stop::Deadline));
        assert_eq!(decide(3 * SECOND, SECOND), Decision::Stop(Stop::Deadline));
        assert_eq!(decide(4 * SECOND, SECOND), Decision::RetryAfter(2 * SECOND));
    }

    #[test]
    fn retries_stop_at_limit() {
        let used = Call { retries: 2, ..call(Repeat::Safe, BodyState::Complete) };
        let decision = Policy::default().decide(used, Failure::NotSent, 0);
        assert_eq!(decision, Decision::Stop(Stop::Attempts));
    }

    proptest! {
        #[test]
        fn backoff_is_uniform_below_exponential_ceiling(n in 0_u32..100, random: u64) {
            let backoff = Backoff::default();
            let limit = 25.0 * 2_f64.powi(n.min(20) as i32);
            let limit = Duration::from_secs_f64(limit.min(250.0) / 1000.0);
            let delay = backoff.delay(n, random);
            prop_assert!(delay <= limit);
            // Halving the random value halves the delay, so the whole interval is used.
            let half = backoff.delay(n, random / 2);
            let error = (delay.as_secs_f64() / 2.0 - half.as_secs_f64()).abs();
            prop_assert!(error < 1e-6, "{:?} {:?}", delay, half);
        }
    }
}
