//! An endpoint with its load, breaker and health, and the guard for one call to it.

use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool,
    Ordering::{Acquire, Release},
};
use std::time::{Duration, Instant};

use mutex::{Mutex, MutexGuard};

use super::affinity::hash_of;
use super::outlier::OutlierStats;
use super::{InFlight, Load, Sample};
use crate::breaker::{BreakerHandle, Guard, Outcome, State};
use crate::{Clock, SystemClock};

/// The description of an endpoint that is passed to
/// [`EndpointSet::replace`](super::EndpointSet::replace).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member<K> {
    pub key: K,
    /// Relative weight. 0 is treated as 1.
    pub weight: u32,
    /// True if the endpoint is in the client's zone. Local endpoints are preferred while enough of
    /// them are healthy.
    pub is_near: bool,
    /// Identity for [`Strategy::Affinity`](super::Strategy::Affinity). It must be the same for all
    /// clients and stable for the lifetime of the endpoint.
    pub seed: u64,
}

impl<K: Hash> From<K> for Member<K> {
    fn from(key: K) -> Self {
        let seed = hash_of(&key);
        Self { key, weight: 1, is_near: true, seed }
    }
}

/// One address of a service, with its load and health. `K` identifies it, and `V` is the data
/// needed to call it, such as a URL or a connection pool.
#[derive(Debug)]
pub struct Endpoint<K, V, C = SystemClock> {
    pub key: K,
    pub value: V,
    pub(super) load: Arc<Load>,
    pub(super) breaker: BreakerHandle<C>,
    pub(super) outlier_stats: OutlierStats,
    pub(super) unhealthy: AtomicBool,
    pub(super) warming: AtomicBool,
}

impl<K, V, C: Clock> Endpoint<K, V, C> {
    /// Returns the state of the endpoint's breaker.
    #[must_use]
    pub fn state(&self) -> State {
        self.breaker.state()
    }

    /// Returns the time for which the breaker will reject calls, or `None` if it admits them.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.breaker.retry_after()
    }

    /// Records the result of an active health check. An unhealthy endpoint receives no calls as
    /// long as at least half of its set is healthy.
    pub fn set_healthy(&self, is_healthy: bool) {
        self.unhealthy.store(!is_healthy, Release);
    }

    /// Returns the result of the last health check, initially true.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        !self.unhealthy.load(Acquire)
    }

    /// Marks an endpoint that has yet to pass its first health check. A warming endpoint receives no
    /// calls while another one is healthy, and does not count towards the panic threshold.
    pub fn set_warming(&self, is_warming: bool) {
        self.warming.store(is_warming, Release);
    }

    /// Returns the value of [`Self::set_warming`], initially false.
    #[must_use]
    pub fn is_warming(&self) -> bool {
        self.warming.load(Acquire)
    }

    /// Returns the number of calls in flight.
    #[must_use]
    pub fn pending(&self) -> u32 {
        self.load.pending()
    }

    /// Returns the latency estimate.
    #[must_use]
    pub fn latency(&self, now: Instant) -> Duration {
        self.load.latency(now)
    }
}

/// The endpoints that one request has tried. All its attempts share this value.
#[derive(Debug, Default)]
pub struct Tried(Mutex<TriedEndpoints>);

impl Tried {
    pub(super) fn lock(&self) -> MutexGuard<'_, TriedEndpoints> {
        self.0.lock()
    }
}

/// Number of attempts that are remembered. More are rare, and then the oldest endpoint counts as
/// untried again.
const TRIED_MAX: usize = 8;

/// A ring of the memory addresses of the tried endpoints. Using addresses avoids reference counting
/// and key comparisons in the common case of one attempt. A new endpoint that reuses the address of
/// a removed one wrongly counts as tried, which only makes the others preferred.
#[derive(Debug, Default)]
pub(super) struct TriedEndpoints {
    addresses: [usize; TRIED_MAX],
    count: usize,
    /// Bit `i` is set once a failure of the endpoint in `addresses[i]` has been counted.
    counted: u8,
}

impl TriedEndpoints {
    pub(super) fn contains<K, V, C>(&self, endpoint: &Arc<Endpoint<K, V, C>>) -> bool {
        self.addresses[..self.count.min(TRIED_MAX)].contains(&Arc::as_ptr(endpoint).addr())
    }

    pub(super) fn push<K, V, C>(&mut self, endpoint: &Arc<Endpoint<K, V, C>>) {
        self.addresses[self.count % TRIED_MAX] = Arc::as_ptr(endpoint).addr();
        self.counted &= !(1 << (self.count % TRIED_MAX));
        self.count += 1;
    }

    /// Marks an endpoint as failed. Returns false if it was already marked.
    fn mark_failed<K, V, C>(&mut self, endpoint: &Arc<Endpoint<K, V, C>>) -> bool {
        let address = Arc::as_ptr(endpoint).addr();
        let slots = (0..TRIED_MAX).filter(|slot| self.addresses[*slot] == address);
        let mask = slots.fold(0_u8, |mask, slot| mask | 1 << slot);
        let is_first = self.counted & mask == 0;
        self.counted |= mask;
        is_first
    }
}

/// The result of a call to a picked endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// The endpoint responded normally, including with a client error.
    Answered,
    /// The endpoint responded after an intentional wait, such as a long poll. The latency is not
    /// recorded.
    Waited,
    /// The endpoint rejected this call, for example with 429. It counts as healthy, but the quick
    /// rejection does not count as a fast response.
    Refused,
    /// The endpoint responded with a server error such as 500. Its breaker stays closed, because it
    /// may serve other calls, but outlier detection ejects it if it fails more often than its
    /// peers.
    Erred,
    /// The endpoint did not respond, or reported that it is unavailable.
    Failed { retry_after: Option<Duration> },
}

/// An endpoint with permission for one call. If it is dropped without a report, the call counts as
/// cancelled: no failure and no latency are recorded.
#[derive(Debug)]
pub struct Picked<K, V, C: Clock = SystemClock> {
    pub endpoint: Arc<Endpoint<K, V, C>>,
    in_flight: InFlight,
    permit: Option<Guard<C>>,
    started_at: Instant,
    clock: C,
}

impl<K, V, C: Clock> Picked<K, V, C> {
    pub(super) fn new(
        endpoint: &Arc<Endpoint<K, V, C>>,
        permit: Option<Guard<C>>,
        clock: &C,
        now: Instant,
    ) -> Self {
        Self {
            endpoint: Arc::clone(endpoint),
            in_flight: endpoint.load.begin(),
            permit,
            started_at: now,
            clock: clock.clone(),
        }
    }

    /// Ends the call. Call it when the response headers arrive or the call fails.
    pub fn report(self, report: Report) {
        let now = self.clock.now();
        let (sample, outcome) = match report {
            Report::Answered => {
                (Sample::Answered(now.saturating_duration_since(self.started_at)), Outcome::Success)
            }
            Report::Waited => (Sample::Cancelled, Outcome::Waited),
            Report::Refused | Report::Erred => (Sample::Refused, Outcome::Waited),
            Report::Failed { retry_after } => (Sample::Failed { retry_after }, Outcome::Failure),
        };
        self.in_flight.finish(sample, now);
        self.endpoint.outlier_stats.count(matches!(report, Report::Erred | Report::Failed { .. }));
        if let Some(permit) = self.permit {
            permit.record_at(outcome, now);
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
        let elapsed = now.saturating_duration_since(self.started_at);
        if elapsed > self.endpoint.latency(now) {
            self.in_flight.finish(Sample::Answered(elapsed), now);
        }
    }
}
