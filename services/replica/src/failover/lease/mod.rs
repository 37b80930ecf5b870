//! With `failover = "lease"`: when a group gets another primary, and which member tries.
//!
//! The primary holds a lease in a coordinator, and renews it. When it is gone, one of the members
//! that have everything takes it and asks for the others' promises ([`crate::failover::promotion`]). Those
//! decide who may lead; the lease decides who asks for them, so that nobody is in another's way.
//!
//! Besides, a lease that is certain is what lets a primary answer writes that wait for no quorum.
//! Without one it goes on, as long as a quorum confirms what it writes: so a group outlives its
//! coordinator. `docs/design/promotion.md` has the reasons.
//!
//! **Invariant:** nothing that a quorum acknowledged depends on a clock or on the coordinator.
//! **Invariant:** only `/v3` is spoken, so that an etcd does as well.

mod key;
mod task;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

pub(crate) use key::name as key_name;
pub(crate) use task::Keeper;

/// What this node knows of the lease. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    known: watch::Receiver<Known>,
}

/// What the coordinator said last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    /// Who had it.
    pub(crate) holder: Option<Arc<str>>,
    /// When nobody but this node can have it.
    pub(crate) certain: Option<Certain>,
    /// Why the coordinator could not be asked, if it could not.
    pub(crate) problem: Option<Arc<str>>,
}

/// From when to when a lease is nobody else's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Certain {
    from: Instant,
    until: Instant,
}

impl Lease {
    pub(crate) fn known(&self) -> Known {
        self.known.borrow().clone()
    }

    /// For how long nobody else can have it. None: somebody may.
    pub(crate) fn certain_for(&self, now: Instant) -> Option<Duration> {
        let Certain { from, until } = self.known.borrow().certain?;
        let left = until.checked_duration_since(now)?;
        (from <= now && !left.is_zero()).then_some(left)
    }
}

/// The times that follow from how long a lease lasts: two renewals may fail before it is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Terms {
    ttl: Duration,
}

impl Terms {
    /// Between two renewals.
    fn renew_every(self) -> Duration {
        self.ttl / 4
    }

    /// How long one may take.
    fn patience(self) -> Duration {
        self.ttl / 4
    }

    /// When a lease is over here that was asked for at `asked`: before it is in the coordinator, whose
    /// clock may be faster.
    fn certain_until(asked: Instant, granted: Duration) -> Instant {
        asked + granted - granted / 8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_renewals_may_fail_before_the_lease_is_over() {
        let terms = Terms { ttl: Duration::from_secs(2) };
        let now = chassis::clock::Clock::manual(0).now();
        let needed = terms.renew_every() + 2 * terms.patience();
        assert!(now + needed < Terms::certain_until(now, terms.ttl));
    }

    #[test]
    fn a_lease_that_has_run_out_is_worth_nothing() {
        let clock = chassis::clock::Clock::manual(0);
        let from = clock.now() + Duration::from_secs(1);
        let certain = Some(Certain { from, until: from + Duration::from_secs(1) });
        let lease = Lease { known: watch::channel(Known { certain, ..Known::default() }).1 };
        assert_eq!(lease.certain_for(clock.now()), None, "another one may still count on it");
        clock.advance(Duration::from_secs(1));
        assert_eq!(lease.certain_for(clock.now()), Some(Duration::from_secs(1)));
        clock.advance(Duration::from_secs(1));
        assert_eq!(lease.certain_for(clock.now()), None);
    }
}
