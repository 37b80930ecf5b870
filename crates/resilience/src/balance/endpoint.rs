//! One endpoint of a set, what is known about it, and the right to call it.

use std::hash::Hash;
use std::sync::atomic::{
    AtomicBool,
    Ordering::{Acquire, Release},
};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::affinity::hash_of;
use super::outlier::Record;
use super::{InFlight, Load, Sample};
use crate::breaker::{BreakerHandle, Guard, Outcome, State};
use crate::{Clock, SystemClock};

/// What a set is told about an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member<K> {
    pub key: K,
    /// How many calls it gets next to the others. Zero counts as one.
    pub weight: u32,
    /// Whether it is where the caller is: those are preferred while enough of them are well.
    pub is_near: bool,
    /// What [`Strategy::Affinity`](super::Strategy::Affinity) knows it by: equal for all callers, and
    /// for as long as it is the same endpoint.
    pub seed: u64,
}

impl<K: Hash> From<K> for Member<K> {
    fn from(key: K) -> Self {
        let seed = hash_of(&key);
        Self { key, weight: 1, is_near: true, seed }
    }
}

/// One address of a service, with what is known about it. `K` names it, `V` is what the caller
/// needs to call it (a URL, a connection pool).
#[derive(Debug)]
pub struct Endpoint<K, V, C = SystemClock> {
    pub key: K,
    pub value: V,
    pub(super) load: Arc<Load>,
    pub(super) breaker: BreakerHandle<C>,
    pub(super) record: Record,
    pub(super) unwell: AtomicBool,
}

impl<K, V, C: Clock> Endpoint<K, V, C> {
    /// Its breaker's state, for display.
    #[must_use]
    pub fn state(&self) -> State {
        self.breaker.state()
    }

    /// How long its breaker still rejects calls, for display; `None` when it does not.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.breaker.retry_after()
    }

    /// What somebody found out who asked it how it is. An unwell one gets no calls as long as half of its
    /// set is well.
    pub fn set_well(&self, is_well: bool) {
        self.unwell.store(!is_well, Release);
    }

    /// What [`Endpoint::set_well`] said last.
    #[must_use]
    pub fn is_well(&self) -> bool {
        !self.unwell.load(Acquire)
    }

    /// Calls in flight, for display.
    #[must_use]
    pub fn pending(&self) -> u32 {
        self.load.pending()
    }

    /// The estimate of its latency, for display.
    #[must_use]
    pub fn latency(&self, now: Instant) -> Duration {
        self.load.latency(now)
    }
}

/// The endpoints that one request has tried. Shared by its attempts.
#[derive(Debug, Default)]
pub struct Tried(Mutex<Places>);

impl Tried {
    pub(super) fn lock(&self) -> MutexGuard<'_, Places> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

/// The last so many. More attempts are rare, and then the first may have its turn again.
const PLACES: usize = 8;

/// Where endpoints are in memory: nothing has to be kept alive or compared for the one attempt that is
/// enough. One that has left and given its place to another makes that look as if it had been tried,
/// which matters only while there are more.
#[derive(Debug, Default)]
pub(super) struct Places {
    last: [usize; PLACES],
    count: usize,
    /// Bit `i` is set once a failure of the endpoint in `last[i]` has been counted.
    counted: u8,
}

impl Places {
    pub(super) fn has<K, V, C>(&self, endpoint: &Arc<Endpoint<K, V, C>>) -> bool {
        self.last[..self.count.min(PLACES)].contains(&Arc::as_ptr(endpoint).addr())
    }

    pub(super) fn push<K, V, C>(&mut self, endpoint: &Arc<Endpoint<K, V, C>>) {
        self.last[self.count % PLACES] = Arc::as_ptr(endpoint).addr();
        self.counted &= !(1 << (self.count % PLACES));
        self.count += 1;
    }

    /// Marks an endpoint as failed. Returns false if it was already marked.
    fn mark_failed<K, V, C>(&mut self, endpoint: &Arc<Endpoint<K, V, C>>) -> bool {
        let address = Arc::as_ptr(endpoint).addr();
        let slots = (0..PLACES).filter(|slot| self.last[*slot] == address);
        let mask = slots.fold(0_u8, |mask, slot| mask | 1 << slot);
        let is_first = self.counted & mask == 0;
        self.counted |= mask;
        is_first
    }
}

/// How a call to a picked endpoint ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// It answered, with whatever status that is the caller's concern.
    Answered,
    /// It answered after a wait that was asked for, as in a long poll: how long that took says
    /// nothing about it.
    Waited,
    /// It answered that it does not take this call, as with 429: it is well, but what is refused at once
    /// does not make it fast.
    Refused,
    /// It answered with an error of its own, as with 500. Its breaker stays closed, for it may serve other
    /// calls; if it does this more often than the others, it is left out.
    Erred,
    /// It did not answer, or said that it cannot serve.
    Failed { retry_after: Option<Duration> },
}

/// An endpoint with the right to call it once. Dropped without a report, the call counts as
/// cancelled: no failure, no measurement.
#[derive(Debug)]
pub struct Picked<K, V, C: Clock = SystemClock> {
    pub endpoint: Arc<Endpoint<K, V, C>>,
    in_flight: InFlight,
    permit: Option<Guard<C>>,
    began: Instant,
    clock: C,
}

impl<K, V, C: Clock> Picked<K, V, C> {
    pub(super) fn new(
        endpoint: &Arc<Endpoint<K, V, C>>,
        permit: Option<Guard<C>>,
        clock: &C,
    ) -> Self {
        let in_flight = endpoint.load.begin();
        let (endpoint, began) = (Arc::clone(endpoint), clock.now());
        Self { endpoint, in_flight, permit, began, clock: clock.clone() }
    }

    /// Ends the call: at the head of its answer, or when it failed.
    pub fn report(self, report: Report) {
        let now = self.clock.now();
        let (sample, outcome) = match report {
            Report::Answered => {
                (Sample::Answered(now.saturating_duration_since(self.began)), Outcome::Success)
            }
            Report::Waited => (Sample::Cancelled, Outcome::Waited),
            Report::Refused | Report::Erred => (Sample::Refused, Outcome::Waited),
            Report::Failed { retry_after } => (Sample::Failed { retry_after }, Outcome::Failure),
        };
        self.in_flight.finish(sample, now);
        self.endpoint.record.count(matches!(report, Report::Erred | Report::Failed { .. }));
        if let Some(permit) = self.permit {
            permit.record(outcome);
        }
    }

    /// Like [`Picked::report`], for an attempt of a request that may be retried or hedged. The
    /// breaker and outlier detection count at most one failure per request and endpoint.
    pub fn report_once(self, report: Report, tried: &Tried) {
        let is_failure = matches!(report, Report::Erred | Report::Failed { .. });
        if !is_failure || tried.lock().mark_failed(&self.endpoint) {
            self.report(report);
        } else if let Report::Failed { retry_after } = report {
            self.penalize(retry_after);
        }
    }

    /// Ends a call whose failure may concern only this request or one resource. The load balancer
    /// prefers other endpoints for a while, but the breaker and outlier detection count nothing.
    pub fn penalize(self, retry_after: Option<Duration>) {
        self.in_flight.finish(Sample::Failed { retry_after }, self.clock.now());
    }

    /// Ends a call that was cut short by its caller's deadline. This is not a failure, but the
    /// elapsed time is a lower bound of the endpoint's latency, so it may raise the estimate.
    pub fn abandon(self) {
        let now = self.clock.now();
        let elapsed = now.saturating_duration_since(self.began);
        if elapsed > self.endpoint.latency(now) {
            self.in_flight.finish(Sample::Answered(elapsed), now);
        }
    }
}
