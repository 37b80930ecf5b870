//! Decides whether an endpoint caused the result of an attempt.
//!
//! All clients of an upstream share its breakers, so a failure that one client can provoke must not
//! count: a short deadline, a slow or broken upload, a limit of the gateway, or a 503 with which one
//! of Quartet's services reports the state of a single resource.

use std::time::{Duration, Instant};

use client::http::is_from_running_node;
use http::{HeaderMap, StatusCode};
use resilience::balance::Report;
use resilience::retry::retry_after;
use resilience::{Clock, SystemClock};

use crate::call::Call;
use crate::call::attempt::AttemptError;
use crate::message::grpc;
use crate::upstream::Pick;
use crate::upstream::pool::CheckoutError;

/// `ENFILE` and `EMFILE`: the gateway's host or process has run out of file descriptors.
const OUT_OF_DESCRIPTORS: [i32; 2] = [23, 24];

/// The effect of an attempt on its endpoint's breaker, outlier statistics and latency estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attribution {
    /// The endpoint caused the result.
    Endpoint(Report),
    /// The failure may concern only this request. Other endpoints are preferred for a while.
    Penalize { retry_after: Option<Duration> },
    /// The attempt ran out of time too early. Its duration is a lower bound of the latency.
    CutShort,
    /// The client or the gateway caused the failure.
    Unrelated,
}

impl Attribution {
    const FAILED: Self = Self::Endpoint(Report::Failed { retry_after: None });

    /// Classifies a response to an attempt that started at `start`.
    pub(crate) fn of_response(
        call: &Call,
        start: Instant,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> Self {
        let upload = call.body.upload();
        let is_slow_upload = upload.is_slow(start);
        let success = if call.plan.is_long_poll || is_slow_upload {
            Report::Waited
        } else {
            Report::Answered
        };
        let listed =
            call.plan.failure_statuses.as_ref().map(|statuses| statuses.contains(&status.as_u16()));
        let report = match status.as_u16() {
            _ if listed == Some(true) => Report::Failed { retry_after: retry_after(headers) },
            500..=599 if listed == Some(false) => Report::Refused,
            502..=504 => Report::Failed { retry_after: retry_after(headers) },
            // The client chose the rate, the method or the HTTP version.
            429 | 501 | 505 => Report::Refused,
            500..=599 => Report::Erred,
            _ => grpc::report(headers).unwrap_or(success),
        };
        if !Self::Endpoint(report).is_failure() {
            return Self::Endpoint(report);
        }
        let timeouts = &call.plan.timeouts;
        let is_timeout = status == StatusCode::GATEWAY_TIMEOUT || grpc::is_timeout(headers);
        if call.body.client_error().is_some()
            || (is_slow_upload && (upload.is_incomplete || is_timeout))
        {
            Self::Unrelated
        } else if timeouts.is_client_deadline_due(SystemClock.now()) {
            Self::CutShort
        } else if is_timeout && timeouts.is_client_deadline_short() {
            Self::Endpoint(Report::Refused)
        } else if let Report::Failed { retry_after } = report
            && is_from_running_node(headers)
        {
            Self::Penalize { retry_after }
        } else {
            Self::Endpoint(report)
        }
    }

    /// Classifies an attempt that started at `start` and got no response.
    pub(crate) fn of_error(call: &Call, start: Instant, error: &AttemptError) -> Self {
        let upload = call.body.upload();
        match error {
            AttemptError::Pick(_)
            | AttemptError::Client(_)
            | AttemptError::DeadlineExpired
            | AttemptError::BodyGone
            | AttemptError::NotExposed { .. }
            | AttemptError::Unverified { .. }
            | AttemptError::ShuttingDown { .. }
            | AttemptError::RetryRejected { .. }
            | AttemptError::Checkout { source: CheckoutError::Busy { .. }, .. } => Self::Unrelated,
            AttemptError::Checkout { source: CheckoutError::Connect(cause), .. }
                if cause.raw_os_error().is_some_and(|code| OUT_OF_DESCRIPTORS.contains(&code)) =>
            {
                Self::Unrelated
            }
            AttemptError::Refused { .. } => Self::Endpoint(Report::Refused),
            AttemptError::Timeout { is_hang: true, .. } => Self::FAILED,
            AttemptError::Timeout { .. } if call.plan.is_long_poll || upload.is_slow(start) => {
                Self::Unrelated
            }
            AttemptError::Timeout { .. } => Self::CutShort,
            // The monitor restores the node sooner than a breaker would.
            AttemptError::Abandoned { .. } => Self::Penalize { retry_after: None },
            // Servers close the connection of an upload that is too slow or too large.
            AttemptError::Lost { .. } if upload.is_incomplete => {
                if upload.is_slow(start) {
                    Self::Unrelated
                } else {
                    Self::Penalize { retry_after: None }
                }
            }
            AttemptError::Lost { .. }
                if call.plan.timeouts.is_client_deadline_due(SystemClock.now()) =>
            {
                Self::CutShort
            }
            AttemptError::Checkout { .. }
            | AttemptError::NotSent { .. }
            | AttemptError::Lost { .. }
            | AttemptError::UnexpectedUpgrade { .. } => Self::FAILED,
        }
    }

    /// Returns true if the attempt counts as a failure of the endpoint.
    pub(crate) fn is_failure(self) -> bool {
        matches!(self, Self::Endpoint(Report::Erred | Report::Failed { .. }))
    }

    /// Returns true if the response needs the `ClientCaused` extension.
    pub(crate) fn is_client_caused(self, call: &Call) -> bool {
        match self {
            Self::CutShort | Self::Unrelated => true,
            Self::Endpoint(Report::Waited) => !call.plan.is_long_poll,
            Self::Endpoint(_) | Self::Penalize { .. } => false,
        }
    }

    /// Reports the attempt to the load balancer. `describe` gives the cause of a failure for
    /// `/v1/upstreams`.
    pub(crate) fn record(self, call: &Call, pick: Pick, describe: impl Fn() -> String) {
        if self.is_failure() {
            pick.endpoint.value.record_failure(describe());
        }
        match self {
            Self::Endpoint(report) => pick.report_once(report, &call.tried),
            Self::Penalize { retry_after } => {
                pick.endpoint.value.set_last_failure(describe());
                pick.penalize(retry_after);
            }
            Self::CutShort => pick.abandon(),
            Self::Unrelated => (),
        }
    }
}

/// Returns true if an attempt that started at `start` timed out because its endpoint hangs. `sent`
/// is false if the attempt never got a connection.
pub(crate) fn is_hang(call: &Call, pick: &Pick, start: Instant, sent: bool) -> bool {
    let upload = call.body.upload();
    let now = SystemClock.now();
    let awaits_others =
        if sent { upload.awaits_client } else { pick.endpoint.value.pool.is_exhausted() };
    let idle_since = upload.last_data.map_or(start, |last| last.max(start));
    !awaits_others && call.plan.timeouts.is_hang(now.saturating_duration_since(idle_since), now)
}
