//! The request timeout.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use api::problem::Code;
use tokio::time::Instant;

use crate::deadline::Deadline;
use crate::problem::Problem;
use crate::timer::Timer;

/// A request timeout that restarts as the request body arrives, so that it does not cut off an
/// upload that keeps flowing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    pub(super) limit: Duration,
    /// The client's deadline, which is never extended.
    pub(super) deadline: Option<Deadline>,
}

impl Restart {
    /// The deadline if the body last made progress at `last_data`, unless it has passed.
    fn deadline(self, last_data: Instant) -> Option<Instant> {
        let own = last_data + self.limit;
        let deadline = self.deadline.map_or(own, |Deadline(client)| own.min(client.into()));
        (deadline > Instant::now()).then_some(deadline)
    }
}

/// The time limit of a request.
#[derive(Debug)]
pub(super) struct Timeout {
    timer: Timer,
    /// `None` if the client's deadline is the shorter one.
    restart: Option<Restart>,
}

impl Timeout {
    pub(super) const fn new(deadline: Instant, restart: Option<Restart>) -> Self {
        Self { timer: Timer::new(deadline), restart }
    }

    /// Is ready once the time is up. `last_data` returns the last progress of the request body or the handler.
    pub(super) fn poll(
        &mut self,
        last_data: impl Fn() -> Option<Instant>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        loop {
            ready!(self.timer.poll(cx));
            match self.restart.and_then(|restart| restart.deadline(last_data()?)) {
                Some(later) => self.timer = Timer::new(later),
                None => return Poll::Ready(()),
            }
        }
    }
}

/// The effect that a request may have had when its deadline expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PossibleEffect {
    /// The request is a read, or its handler has not started.
    None,
    /// The request may have been applied.
    Write,
}

/// The problem for an expired deadline.
pub(super) fn expired(effect: PossibleEffect) -> Problem {
    if effect == PossibleEffect::None {
        let detail =
            "the deadline expired before the response was ready; retry with a longer timeout";
        return Problem::new(Code::DeadlineExceeded, detail);
    }
    let detail = "the request timed out and may or may not have been applied; retry with the same \
         Idempotency-Key, or check the current state";
    Problem::new(Code::Indeterminate, detail)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn body_data_restarts_timeout_but_not_client_deadline() {
        let limit = Duration::from_secs(10);
        let start = Instant::now();
        let deadline = Deadline((start + limit * 3).into_std());
        for (deadline, expected) in [(Some(deadline), limit * 3), (None, limit * 6)] {
            // The body flows for 50 s.
            let last_data = || Instant::now().min(start + limit * 5);
            let restart = Some(Restart { limit, deadline });
            let mut timeout = Timeout::new(Instant::now() + limit, restart);
            poll_fn(|cx| timeout.poll(|| Some(last_data()), cx)).await;
            assert_eq!(start.elapsed(), expected);
        }
    }
}
