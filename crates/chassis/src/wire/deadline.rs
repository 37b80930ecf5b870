//! The timeouts of a connection, which share one timer.

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use super::CloseReason;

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
}

impl Timer {
    /// Waits for `deadline`, or forever without one.
    pub(super) async fn expired(&mut self, deadline: Option<Deadline>) -> CloseReason {
        let Some(Deadline { at, reason }) = deadline else { return pending().await };
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(at)));
        if sleep.deadline() != at {
            sleep.as_mut().reset(at);
        }
        sleep.await;
        reason
    }
}
