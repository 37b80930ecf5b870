//! Whether this node is asking for promises.
//!
//! Each promise waits for a disk. Meanwhile the group has no primary, and members would run against
//! the one that is about to be it. This only spares them that: who may lead is decided by promises alone.

use std::time::{Duration, Instant};

use tokio::sync::watch;

/// How long others hold back for one candidacy: its disk may hang for good.
const PRECEDENCE: Duration = Duration::from_secs(5);

/// Since when this node asks. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Running(watch::Sender<Option<Instant>>);

/// One candidacy, until it is dropped.
pub(super) struct Run<'a>(&'a Running);

impl Running {
    pub(super) fn begin(&self, now: Instant) -> Run<'_> {
        self.0.send_replace(Some(now));
        Run(self)
    }

    pub(super) fn has_precedence(&self, now: Instant) -> bool {
        self.0.borrow().is_some_and(|since| now < since + PRECEDENCE)
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        self.0.0.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use chassis::clock::Clock;

    use super::*;

    #[test]
    fn a_candidacy_that_hangs_or_is_given_up_holds_nobody_back() {
        let (running, now) = (Running::default(), Clock::default().now());
        let run = running.begin(now);
        assert!(running.has_precedence(now + PRECEDENCE / 2));
        assert!(!running.has_precedence(now + PRECEDENCE));
        drop(run);
        assert!(!running.has_precedence(now));
    }
}
