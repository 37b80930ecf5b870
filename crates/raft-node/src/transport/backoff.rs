//! Reconnect delays: an immediate first retry, then exponential backoff with full jitter.

use std::time::Duration;

/// Counts consecutive failures. The jitter keeps nodes that lost the same peer from reconnecting in
/// lockstep.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Restarts the sequence after a success.
    pub(super) fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns the delay after a failure. The first retry is immediate, because a refused
    /// connection shows at once that the peer's process has exited.
    pub(super) fn next(&mut self, first: Duration, max: Duration) -> Duration {
        let failures = self.failures;
        self.failures = failures.saturating_add(1);
        let Some(retry) = failures.checked_sub(1) else { return Duration::ZERO };
        resilience::retry::Backoff { base: first, cap: max }.delay(retry, rand::random())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Duration = Duration::from_millis(10);
    const MAX: Duration = Duration::from_secs(1);

    #[test]
    fn first_retry_is_immediate_and_later_delays_are_bounded() {
        let mut backoff = Backoff::default();
        assert_eq!(backoff.next(FIRST, MAX), Duration::ZERO);
        for attempt in 0..100 {
            let bound = FIRST.saturating_mul(1 << attempt.min(20)).min(MAX);
            assert!(backoff.next(FIRST, MAX) <= bound, "attempt {attempt}");
        }
        backoff.reset();
        assert_eq!(backoff.next(FIRST, MAX), Duration::ZERO);
    }

    #[test]
    fn delays_are_jittered() {
        let mut backoff = Backoff { failures: 20 };
        let delays: Vec<_> = (0..20).map(|_| backoff.next(FIRST, MAX)).collect();
        assert!(delays.iter().any(|delay| *delay != delays[0]));
    }
}
