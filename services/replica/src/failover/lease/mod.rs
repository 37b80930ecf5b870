//! The primary lease, which triggers automatic failover with `failover = "lease"`.
//!
//! The primary holds and renews a lease in a coordinator. When it expires, an up-to-date member
//! acquires it and campaigns ([`super::promotion`]). The promises decide which node may lead; the
//! lease only selects the candidate, to avoid competing elections.
//!
//! A valid lease also lets the primary acknowledge `async` and `semi` writes. Without one, all
//! writes wait for a quorum, so the group survives the loss of its coordinator. See
//! `docs/design/promotion.md`.
//!
//! **Invariant:** nothing that a quorum acknowledged depends on a clock or on the coordinator.
//! **Invariant:** only the `/v3` API is used, so etcd works as the coordinator.

mod holder;
mod key;
mod task;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

pub(crate) use task::LeaseTask;

/// Read access to the state of the lease. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    state: watch::Receiver<LeaseState>,
}

/// The lease, as the coordinator last reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseState {
    pub(crate) holder: Option<Arc<str>>,
    /// The period in which this node holds the lease exclusively.
    pub(crate) validity: Option<Validity>,
    /// The error of the last request to the coordinator, if it failed.
    pub(crate) problem: Option<Arc<str>>,
}

/// A period in which no other node can hold the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    from: Instant,
    until: Instant,
}

impl Lease {
    pub(crate) fn state(&self) -> LeaseState {
        self.state.borrow().clone()
    }

    /// Returns the time for which this node still holds the lease exclusively, if it does.
    pub(crate) fn valid_for(&self, now: Instant) -> Option<Duration> {
        let Validity { from, until } = self.state.borrow().validity?;
        let left = until.checked_duration_since(now)?;
        (from <= now && !left.is_zero()).then_some(left)
    }
}

/// Intervals derived from the TTL, such that two renewals may fail before the lease expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LeaseTiming {
    ttl: Duration,
}

impl LeaseTiming {
    fn renew_interval(self) -> Duration {
        self.ttl / 4
    }

    /// A request runs until the lease that it would yield ends, because any earlier response helps.
    fn request_timeout(self) -> Duration {
        Self::validity(self.ttl)
    }

    /// The time limit of a request that only shortens a failover: a revocation, or the probe of a
    /// holder's process.
    fn shortcut_timeout(self) -> Duration {
        self.ttl / 4
    }

    /// Returns the local expiry of a lease. It precedes the coordinator's, whose clock may run
    /// faster.
    fn valid_until(requested_at: Instant, granted: Duration) -> Instant {
        requested_at + Self::validity(granted)
    }

    fn validity(granted: Duration) -> Duration {
        granted - granted / 8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_survives_two_failed_renewals() {
        let timing = LeaseTiming { ttl: Duration::from_secs(2) };
        let now = chassis::clock::Clock::manual(0).now();
        let third_renewal = now + 3 * timing.renew_interval();
        assert!(third_renewal < LeaseTiming::valid_until(now, timing.ttl));
    }

    #[test]
    fn lease_is_valid_only_within_its_period() {
        let clock = chassis::clock::Clock::manual(0);
        let from = clock.now() + Duration::from_secs(1);
        let validity = Some(Validity { from, until: from + Duration::from_secs(1) });
        let lease =
            Lease { state: watch::channel(LeaseState { validity, ..LeaseState::default() }).1 };
        assert_eq!(lease.valid_for(clock.now()), None, "the previous holder may still rely on it");
        clock.advance(Duration::from_secs(1));
        assert_eq!(lease.valid_for(clock.now()), Some(Duration::from_secs(1)));
        clock.advance(Duration::from_secs(1));
        assert_eq!(lease.valid_for(clock.now()), None);
    }
}
