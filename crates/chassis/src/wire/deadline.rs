//! The timeouts of a connection, which share one timer.

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use super::CloseReason;

/// A timer that fires later than this shows that the process was paused. The runtime may not have polled
/// the socket since, so the client gets this much time again.
const PAUSE_GRACE: Duration = Duration::from_secs(1);

/// The time at which a connection is closed, unless it makes progress before.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    pub(super) at: Instant,
    pub(super) reason: CloseReason,
}

impl Deadline {
    /// Returns the earliest one, and the first of those that are equal.
    pub(super) fn earliest<const N: usize>(deadlines: [Option<Self>; N]) -> Option<Self> {
        deadlines.into_iter().flatten().min_by_key(|deadline| deadline.at)
    }
}

/// Measures a wait. It starts when its deadline is first needed, so that a request that never waits
/// does not read the clock.
#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    started: Option<Instant>,
}

impl Stopwatch {
    /// Returns `None` if `limit` is too long to be represented.
    pub(super) fn deadline(&mut self, limit: Duration, reason: CloseReason) -> Option<Deadline> {
        let started = *self.started.get_or_insert_with(Instant::now);
        Some(Deadline { at: started.checked_add(limit)?, reason })
    }

    pub(super) const fn reset(&mut self) {
        self.started = None;
    }
}

/// A timer that is reused, because moving it to a later time costs much less than registering a new one.
#[derive(Debug, Default)]
pub(super) struct Timer {
    sleep: Option<Pin<Box<Sleep>>>,
    /// The end of the grace period after the last pause.
    not_before: Option<Instant>,
}

impl Timer {
    /// Waits for `deadline`, or forever without one.
    pub(super) async fn expired(&mut self, deadline: Option<Deadline>) -> CloseReason {
        let Some(Deadline { at, reason }) = deadline else { return pending().await };
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(at)));
        loop {
            let at = self.not_before.map_or(at, |not_before| not_before.max(at));
            if sleep.deadline() != at {
                sleep.as_mut().reset(at);
            }
            sleep.as_mut().await;
            if at.elapsed() <= PAUSE_GRACE {
                return reason;
            }
            self.not_before = Some(Instant::now() + PAUSE_GRACE);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deadline_that_passes_during_pause_is_extended_once() {
        let mut timer = Timer::default();
        let deadline =
            Stopwatch::default().deadline(Duration::from_secs(2), CloseReason::IdleTimeout);
        assert_eq!(timer.expired(deadline).now_or_never(), None);
        tokio::time::advance(Duration::from_secs(8)).await;
        let resumed = Instant::now();
        assert_eq!(timer.expired(deadline).now_or_never(), None);
        assert_eq!(timer.expired(deadline).await, CloseReason::IdleTimeout);
        assert!((PAUSE_GRACE..PAUSE_GRACE * 2).contains(&resumed.elapsed()));
    }
}
