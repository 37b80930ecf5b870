//! The time limits of one call, from the arrival of the request to the response headers.

use std::time::{Duration, Instant};

use resilience::deadline::Deadline;

use crate::message::upload::Upload;

/// Lower bound of the period before a client's deadline in which an upstream may react to it.
const DEADLINE_SLACK: Duration = Duration::from_millis(5);

/// The timeouts and the client deadline of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub start: Instant,
    /// The gateway's timeout for all attempts together.
    pub total: Duration,
    /// Progress of the request body restarts `total`.
    pub restarts: bool,
    pub per_try: Option<Duration>,
    /// The client's own deadline.
    pub client: Option<Deadline>,
    /// The time within which a healthy endpoint responds. `None` for a long poll.
    pub expected: Option<Duration>,
}

impl Timeouts {
    /// The deadline of the call. It moves while an upload restarts the timeout.
    pub(crate) fn deadline(&self, upload: &Upload) -> Deadline {
        let own = self.own_deadline(upload);
        self.client.map_or(own, |client_deadline| client_deadline.sooner(own))
    }

    /// The deadline of an attempt that started at `start`.
    pub(crate) fn attempt_deadline(&self, start: Instant, upload: &Upload) -> Deadline {
        let call = self.deadline(upload);
        self.per_try.map_or(call, |per_try| call.sooner(Deadline::after(start, per_try)))
    }

    /// The deadline to send to the upstream, which cannot be extended later. While an upload may
    /// still restart the gateway's timeout, only the client's deadline is certain.
    pub(crate) fn announced(&self, upload: &Upload) -> Option<Deadline> {
        if self.restarts && upload.is_incomplete {
            self.client
        } else {
            Some(self.deadline(upload))
        }
    }

    /// Returns true if an endpoint that has been unresponsive for `idle` is hanging. An attempt
    /// that got only a small part of the expected time, such as a late retry, proves nothing.
    pub(crate) fn is_hang(&self, idle: Duration, now: Instant) -> bool {
        let Some(expected) = self.expected else { return false };
        let expected = self.per_try.map_or(expected, |per_try| per_try.min(expected));
        let client_expired = self.client.is_some_and(|client| client.remaining(now).is_none());
        // A client chooses its own deadline, so a short one must not let it open an endpoint's breaker.
        let min_idle = if client_expired { nearly(expected) } else { expected / 2 };
        idle >= min_idle
    }

    /// Returns true if the client allows less time than a healthy endpoint may need.
    pub(crate) fn is_client_deadline_short(&self) -> bool {
        let is_short = |allowed| self.expected.is_none_or(|expected| allowed < nearly(expected));
        self.allowed_by_client().is_some_and(is_short)
    }

    /// Returns true if at most 10% of a short client deadline is left. An upstream that enforces
    /// the deadline fails the request at that point, with any status or by closing the connection.
    pub(crate) fn is_client_deadline_due(&self, now: Instant) -> bool {
        let is_due = |allowed: Duration| {
            let left = allowed.saturating_sub(now.saturating_duration_since(self.start));
            left <= DEADLINE_SLACK.max(allowed / 10)
        };
        self.is_client_deadline_short() && self.allowed_by_client().is_some_and(is_due)
    }

    fn allowed_by_client(&self) -> Option<Duration> {
        self.client.map(|client| client.remaining(self.start).unwrap_or_default())
    }

    fn own_deadline(&self, upload: &Upload) -> Deadline {
        let start = match upload.last_step {
            Some(last_step) if self.restarts => last_step,
            _ => self.start,
        };
        Deadline::after(start, self.total)
    }
}

/// 90% of `duration`. A client with the same timeout as the route has slightly less left on arrival.
fn nearly(duration: Duration) -> Duration {
    duration * 9 / 10
}

#[cfg(test)]
mod tests {
    use resilience::{Clock, SystemClock};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn timeouts(client: Option<Duration>) -> Timeouts {
        let start = SystemClock.now();
        let total = SECOND * 15;
        let client = client.map(|allowed| Deadline::after(start, allowed));
        Timeouts { start, total, restarts: true, per_try: None, client, expected: Some(total) }
    }

    #[test]
    fn upload_moves_default_timeout_but_not_explicit_limits() {
        let deadline = |timeouts: Timeouts| {
            let last_step = Some(timeouts.start + SECOND * 10);
            timeouts.deadline(&Upload { last_step, ..Upload::default() }).at() - timeouts.start
        };
        assert_eq!(deadline(timeouts(None)), SECOND * 25);
        assert_eq!(deadline(timeouts(Some(SECOND * 20))), SECOND * 20);
        assert_eq!(deadline(Timeouts { restarts: false, ..timeouts(None) }), SECOND * 15);
    }

    #[test]
    fn timeout_is_hang_only_if_endpoint_had_expected_time() {
        let at_client_deadline = |allowed| {
            let timeouts = timeouts(Some(allowed));
            timeouts.is_hang(allowed, timeouts.start + allowed)
        };
        assert!(!at_client_deadline(SECOND * 13) && at_client_deadline(SECOND * 14));
        let route = timeouts(None);
        let end = route.start + route.total;
        assert!(route.is_hang(route.total, end) && !route.is_hang(SECOND, end));
        assert!(Timeouts { per_try: Some(SECOND), ..route }.is_hang(SECOND, end));
        assert!(!Timeouts { expected: None, ..route }.is_hang(route.total, end));
    }
}
