//! The load balancer: a set of endpoints that is replaced atomically when discovery reports a
//! change.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;

use super::affinity::{self, Candidate};
use super::endpoint::{Endpoint, Member, Picked, Tried, TriedEndpoints};
use super::outlier::{self, OutlierDetector, OutlierStats};
use super::round_robin::RoundRobin;
use super::{Load, LoadConfig, least_latency};
use crate::breaker::{self, BreakerHandle, State};
use crate::{Clock, Random, SystemClock, system_random};

/// Load-balancing algorithm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strategy {
    /// Weighted round robin.
    RoundRobin,
    /// The less loaded of two random endpoints (power of two choices with peak EWMA).
    #[default]
    LeastLatency,
    /// Consistent hashing. The value is the hash of the key and must be the same for all clients.
    Affinity(u64),
}

/// Session affinity: keeps a client on one endpoint whatever its load, as long as it is healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Sticky {
    /// Consistent hashing of this key, without a bound on the load.
    Key(u64),
    /// The endpoint with this [`Member::seed`], which also holds when endpoints are added.
    Endpoint(u64),
}

/// Settings of an [`EndpointSet`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Config {
    /// The strategy of [`EndpointSet::pick`].
    pub strategy: Strategy,
    pub breaker: breaker::Config,
    pub load: LoadConfig,
    pub outliers: outlier::Config,
}

/// Error for an attempt that no endpoint can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PickError {
    /// The set is empty.
    #[error("no endpoint is available")]
    Empty,
    /// The breaker of every endpoint is open.
    #[error("all endpoints are unavailable after recent failures; retry in {} ms", retry_after.as_millis())]
    AllRejected {
        /// Time until the first breaker admits a call again.
        retry_after: Duration,
    },
}

/// The endpoints of one service.
#[derive(Debug)]
pub struct EndpointSet<K, V, C = SystemClock> {
    endpoints: ArcSwap<Endpoints<K, V, C>>,
    config: Config,
    outliers: OutlierDetector,
    clock: C,
    random: Random,
}

/// An immutable snapshot of an [`EndpointSet`].
#[derive(Debug)]
pub struct Endpoints<K, V, C> {
    all: Vec<Entry<K, V, C>>,
    round_robin: RoundRobin,
    /// True if there are both local and remote endpoints.
    is_mixed: bool,
}

#[derive(Debug)]
struct Entry<K, V, C> {
    endpoint: Arc<Endpoint<K, V, C>>,
    weight: u32,
    is_near: bool,
    seed: u64,
}

impl<K, V, C> PartialEq for Entry<K, V, C> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.endpoint, &other.endpoint)
            && self.weight == other.weight
            && self.is_near == other.is_near
            && self.seed == other.seed
    }
}

impl<K, V, C> Endpoints<K, V, C> {
    fn new(all: Vec<Entry<K, V, C>>) -> Self {
        let weights: Vec<_> = all.iter().map(|entry| entry.weight).collect();
        let local = all.iter().filter(|entry| entry.is_near).count();
        let is_mixed = local > 0 && local < all.len();
        Self { all, round_robin: RoundRobin::new(&weights), is_mixed }
    }

    /// Iterates over the endpoints in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Endpoint<K, V, C>>> + Clone {
        self.all.iter().map(|entry| &entry.endpoint)
    }
}

/// Healthy share of the local endpoints, in per mille, below which calls spill over to other zones
/// in proportion. It corresponds to Envoy's overprovisioning factor of 1.4.
const LOCAL_HEALTHY_PERMILLE: u64 = 714;

impl<K: Ord + Clone, V> EndpointSet<K, V> {
    /// Creates an empty set that uses the system's clock and randomness.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self::with(config, SystemClock, system_random)
    }
}

impl<K: Ord + Clone, V, C: Clock> EndpointSet<K, V, C> {
    /// Creates an empty set with the given clock and randomness.
    #[must_use]
    pub fn with(config: Config, clock: C, random: Random) -> Self {
        let endpoints = ArcSwap::from_pointee(Endpoints::new(Vec::new()));
        let outliers = OutlierDetector::new(config.outliers, clock.now());
        Self { endpoints, config, outliers, clock, random }
    }

    /// Replaces the members. An existing endpoint keeps its load and breaker, and a new one gets
    /// `value(key)`. Calls in flight to a removed endpoint continue.
    pub fn replace<M: Into<Member<K>>>(
        &self,
        members: impl IntoIterator<Item = M>,
        value: impl FnMut(&K) -> V,
    ) {
        self.replace_with(members, value, |_| ());
    }

    /// Like [`EndpointSet::replace`], and passes each new endpoint to `prepare` before it can be picked.
    pub fn replace_with<M: Into<Member<K>>>(
        &self,
        members: impl IntoIterator<Item = M>,
        mut value: impl FnMut(&K) -> V,
        mut prepare: impl FnMut(&Endpoint<K, V, C>),
    ) {
        let current = self.endpoints.load();
        let existing: BTreeMap<&K, _> = current.iter().map(|old| (&old.key, old)).collect();
        let mut next: BTreeMap<K, _> = BTreeMap::new();
        for member in members {
            let Member { key, weight, is_near, seed } = member.into();
            let endpoint = match existing.get(&key) {
                Some(endpoint) => Arc::clone(endpoint),
                None => {
                    let endpoint = self.endpoint(key.clone(), value(&key));
                    prepare(&endpoint);
                    Arc::new(endpoint)
                }
            };
            next.insert(key, Entry { endpoint, weight: weight.max(1), is_near, seed });
        }
        // A new snapshot restarts the round robin, so frequent updates would favor its first endpoints.
        if !next.values().eq(&current.all) {
            self.endpoints.store(Arc::new(Endpoints::new(next.into_values().collect())));
        }
    }

    fn endpoint(&self, key: K, value: V) -> Endpoint<K, V, C> {
        Endpoint {
            key,
            value,
            load: Arc::new(Load::new(self.config.load, self.clock.now())),
            breaker: BreakerHandle::with(self.config.breaker, self.clock.clone(), self.random),
            outlier_stats: OutlierStats::default(),
            unhealthy: false.into(),
            warming: false.into(),
        }
    }

    /// Returns the current endpoints.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Endpoints<K, V, C>> {
        self.endpoints.load_full()
    }

    /// Returns the remaining time for which outlier detection has ejected `endpoint`, or `None` if
    /// it is not ejected.
    #[must_use]
    pub fn ejected_for(&self, endpoint: &Endpoint<K, V, C>) -> Option<Duration> {
        self.outliers.ejected_for(&endpoint.outlier_stats, self.clock.now())
    }

    /// Picks the endpoint for the next attempt of a request, adds it to `tried` and acquires its
    /// breaker permit. An endpoint in `tried` is picked only if there is no other.
    ///
    /// # Errors
    ///
    /// Fails if the set is empty or every breaker is open.
    pub fn pick(&self, tried: &Tried) -> Result<Picked<K, V, C>, PickError> {
        self.pick_by(self.config.strategy, tried)
    }

    /// Like [`EndpointSet::pick`], but with an explicit strategy, because the users of one set may
    /// need different ones.
    ///
    /// # Errors
    ///
    /// See [`EndpointSet::pick`].
    pub fn pick_by(&self, strategy: Strategy, tried: &Tried) -> Result<Picked<K, V, C>, PickError> {
        self.pick_sticky(None, strategy, tried)
    }

    /// Picks the endpoint that `sticky` selects, or one by `strategy` if it selects no usable one.
    ///
    /// # Errors
    ///
    /// See [`EndpointSet::pick`].
    pub fn pick_sticky(
        &self,
        sticky: Option<Sticky>,
        strategy: Strategy,
        tried: &Tried,
    ) -> Result<Picked<K, V, C>, PickError> {
        let endpoints = self.endpoints.load();
        if endpoints.all.is_empty() {
            return Err(PickError::Empty);
        }
        let mut tried = tried.lock();
        // Another thread may take a half-open breaker's only probe between the choice and the
        // admission. In that case, choose again.
        for _ in 0..=endpoints.all.len() {
            let picker = Picker::new(self, &endpoints, &tried);
            let Some(index) = picker.choose(sticky, strategy, (self.random)()) else { break };
            let now = picker.now;
            let endpoint = &endpoints.all[index].endpoint;
            if let Ok(permit) = endpoint.breaker.try_admit_at(now) {
                tried.push(endpoint);
                return Ok(Picked::new(endpoint, Some(permit), &self.clock, now));
            }
        }
        let picker = Picker::new(self, &endpoints, &tried);
        let ramping = picker.choose_ramping(strategy, (self.random)());
        let now = picker.now;
        let Some(index) = ramping else { return Err(all_rejected(&endpoints)) };
        let endpoint = &endpoints.all[index].endpoint;
        tried.push(endpoint);
        Ok(Picked::new(endpoint, None, &self.clock, now))
    }
}

/// Builds the error for a set whose breakers all reject, with the shortest retry delay.
fn all_rejected<K, V, C: Clock>(endpoints: &Endpoints<K, V, C>) -> PickError {
    let rejected = endpoints.iter().filter_map(|endpoint| endpoint.breaker.try_admit().err());
    let retry_after = rejected.map(|rejected| rejected.retry_after).min().unwrap_or_default();
    PickError::AllRejected { retry_after }
}

/// Chooses the endpoint for one attempt from a snapshot of the set.
struct Picker<'a, K, V, C> {
    set: &'a EndpointSet<K, V, C>,
    endpoints: &'a Endpoints<K, V, C>,
    tried: &'a TriedEndpoints,
    now: Instant,
    /// Cache of [`Self::is_panic_mode`]. It is filled only if a candidate is ejected, which is
    /// rare.
    panic_mode: OnceCell<bool>,
    /// Cache of [`Self::has_healthy`].
    has_healthy: OnceCell<bool>,
}

impl<'a, K: Ord + Clone, V, C: Clock> Picker<'a, K, V, C> {
    fn new(
        set: &'a EndpointSet<K, V, C>,
        endpoints: &'a Endpoints<K, V, C>,
        tried: &'a TriedEndpoints,
    ) -> Self {
        Self {
            set,
            endpoints,
            tried,
            now: set.clock.now(),
            panic_mode: OnceCell::new(),
            has_healthy: OnceCell::new(),
        }
    }

    /// Chooses from the best non-empty tier: local, then not ejected, then untried, then any
    /// endpoint whose breaker admits the call.
    fn choose(&self, sticky: Option<Sticky>, strategy: Strategy, random: u64) -> Option<usize> {
        let stats = self.endpoints.iter().map(|endpoint| &endpoint.outlier_stats);
        self.set.outliers.sweep(stats, self.now);
        let local = self.endpoints.is_mixed && self.stays_local(random);
        let all = &self.endpoints.all;
        let admits = |index: usize| all[index].endpoint.breaker.would_admit_at(self.now);
        let is_untried = |index: usize| !self.tried.contains(&all[index].endpoint) && admits(index);
        let is_usable = |index: usize| self.is_in_rotation(&all[index]) && is_untried(index);
        // A client that names a warming endpoint was served by it before, so only a failure moves it.
        let is_usable_by_name =
            |index: usize| is_usable(index) || (!self.is_ejected(&all[index]) && is_untried(index));
        let kept = sticky.and_then(|sticky| match sticky {
            Sticky::Endpoint(_) => self.choose_sticky(sticky, &is_usable_by_name),
            Sticky::Key(_) => self.choose_sticky(sticky, &is_usable),
        });
        if let Some(index) = kept {
            return Some(index);
        }
        let is_near = |index: usize| all[index].is_near && is_usable(index);
        let first = if local { self.choose_from(is_near, strategy, random) } else { None };
        first
            .or_else(|| self.choose_from(is_usable, strategy, random))
            .or_else(|| self.choose_from(is_untried, strategy, random))
            .or_else(|| self.choose_from(admits, strategy, random))
    }

    /// Ignores zones, so that the gateways of all zones make the same choice.
    fn choose_sticky(&self, sticky: Sticky, is_usable: &dyn Fn(usize) -> bool) -> Option<usize> {
        let mut usable = self.endpoints.all.iter().enumerate().filter(|(at, _)| is_usable(*at));
        match sticky {
            Sticky::Endpoint(seed) => {
                usable.find(|(_, entry)| entry.seed == seed).map(|(at, _)| at)
            }
            Sticky::Key(key) => {
                let idle = |(at, entry): (usize, &Entry<K, V, C>)| {
                    (at, Candidate { seed: entry.seed, weight: entry.weight, pending: 0 })
                };
                affinity::pick(key, usable.map(idle).collect::<Vec<_>>().into_iter())
            }
        }
    }

    /// Chooses among the endpoints that are ramping up, for a call that no breaker admits.
    /// Rejecting the call would turn the ramp-up into an outage, and sending all such calls to one
    /// endpoint would overload it again.
    fn choose_ramping(&self, strategy: Strategy, random: u64) -> Option<usize> {
        let all = &self.endpoints.all;
        let is_ramping = |index: usize| all[index].endpoint.state() == State::Ramping;
        let is_untried =
            |index: usize| !self.tried.contains(&all[index].endpoint) && is_ramping(index);
        self.choose_from(is_untried, strategy, random)
            .or_else(|| self.choose_from(is_ramping, strategy, random))
    }

    fn choose_from(
        &self,
        eligible: impl Fn(usize) -> bool,
        strategy: Strategy,
        random: u64,
    ) -> Option<usize> {
        let all = &self.endpoints.all;
        match strategy {
            Strategy::RoundRobin => self.endpoints.round_robin.pick(eligible),
            Strategy::LeastLatency => {
                let cost = |index: usize| {
                    all[index].endpoint.load.cost(self.now) / f64::from(all[index].weight)
                };
                least_latency(all.len(), eligible, cost, random)
            }
            Strategy::Affinity(key) => {
                let candidate = |index: usize| {
                    let Entry { endpoint, weight, seed, .. } = &all[index];
                    let pending = endpoint.pending();
                    (index, Candidate { seed: *seed, weight: *weight, pending })
                };
                let eligible: Vec<_> =
                    (0..all.len()).filter(|index| eligible(*index)).map(candidate).collect();
                affinity::pick(key, eligible.into_iter())
            }
        }
    }

    /// Returns true if this call stays in the local zone, as all do while enough local endpoints
    /// are healthy.
    fn stays_local(&self, random: u64) -> bool {
        let local = || self.warmed().filter(|entry| entry.is_near);
        let healthy = local().filter(|entry| self.is_healthy(entry)).count() as u64;
        let total = local().count() as u64;
        let required = (total * LOCAL_HEALTHY_PERMILLE) as f64 / 1000.0;
        // Remix the bits, so that this decision is independent of the choice of an endpoint.
        healthy as f64 >= required || crate::unit(affinity::mix(random)) < healthy as f64 / required
    }

    /// Returns true if health checks and outlier detection allow calls to the endpoint.
    fn is_in_rotation(&self, entry: &Entry<K, V, C>) -> bool {
        if entry.endpoint.is_warming() {
            return !self.has_healthy();
        }
        !self.is_ejected(entry) || self.is_panic_mode()
    }

    /// Iterates over the endpoints that are not warming.
    fn warmed(&self) -> impl Iterator<Item = &Entry<K, V, C>> {
        self.endpoints.all.iter().filter(|entry| !entry.endpoint.is_warming())
    }

    fn has_healthy(&self) -> bool {
        *self.has_healthy.get_or_init(|| self.warmed().any(|entry| self.is_healthy(entry)))
    }

    /// Returns true if fewer than half of the endpoints are healthy, so that ejections are ignored.
    fn is_panic_mode(&self) -> bool {
        *self.panic_mode.get_or_init(|| {
            let healthy = self.warmed().filter(|entry| self.is_healthy(entry)).count();
            healthy * 2 < self.warmed().count()
        })
    }

    fn is_healthy(&self, entry: &Entry<K, V, C>) -> bool {
        !self.is_ejected(entry) && entry.endpoint.breaker.would_admit_at(self.now)
    }

    fn is_ejected(&self, entry: &Entry<K, V, C>) -> bool {
        !entry.endpoint.is_healthy()
            || self.set.outliers.ejected_for(&entry.endpoint.outlier_stats, self.now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Report;
    use super::*;

    fn set(config: Config, members: Vec<Member<u32>>) -> EndpointSet<u32, ()> {
        let set = EndpointSet::new(config);
        set.replace(members, |_| ());
        set
    }

    fn counts(set: &EndpointSet<u32, ()>, strategy: Strategy) -> BTreeMap<u32, usize> {
        let mut counts = BTreeMap::new();
        for _ in 0..1_000 {
            let picked = set.pick_by(strategy, &Tried::default()).unwrap();
            *counts.entry(picked.endpoint.key).or_default() += 1;
            picked.report(Report::Answered);
        }
        counts
    }

    #[test]
    fn weights_apply_to_round_robin_and_affinity() {
        let members = vec![Member { weight: 9, ..Member::from(1) }, Member::from(2)];
        let set = set(Config::default(), members);
        assert_eq!(counts(&set, Strategy::RoundRobin), BTreeMap::from([(1, 900), (2, 100)]));
        let same = counts(&set, Strategy::Affinity(7));
        assert_eq!(same.len(), 1, "{same:?}");
        let keys = (0..1_000).filter(|key| {
            let picked = set.pick_by(Strategy::Affinity(*key), &Tried::default()).unwrap();
            picked.endpoint.key == 2
        });
        assert!((50..150).contains(&keys.count()));
    }

    #[test]
    fn local_endpoints_are_preferred_until_too_few_are_healthy() {
        let remote = |key| Member { is_near: false, ..Member::from(key) };
        let members = vec![Member::from(1), Member::from(2), remote(3), remote(4)];
        let set = set(Config::default(), members);
        let before = counts(&set, Strategy::RoundRobin);
        assert!(before[&1] > 400 && before[&2] > 400 && before.len() == 2, "{before:?}");
        // Open the breaker of one of the two local endpoints.
        while set
            .snapshot()
            .iter()
            .any(|endpoint| endpoint.key == 1 && endpoint.state() == State::Closed)
        {
            let picked = set.pick_by(Strategy::RoundRobin, &Tried::default()).unwrap();
            let failed = picked.endpoint.key == 1;
            picked.report(if failed {
                Report::Failed { retry_after: None }
            } else {
                Report::Answered
            });
        }
        let after = counts(&set, Strategy::RoundRobin);
        assert!(after[&3] > 50 && after[&4] > 50 && after[&2] > 500, "{after:?}");
    }

    #[test]
    fn unhealthy_endpoints_are_picked_only_in_panic_mode() {
        let set = set(Config::default(), (1..=4).map(Member::from).collect());
        let called = |unhealthy_count: usize| {
            let endpoints = set.snapshot();
            for endpoint in endpoints.iter().take(unhealthy_count) {
                endpoint.set_healthy(false);
            }
            counts(&set, Strategy::RoundRobin).into_iter().collect::<Vec<_>>()
        };
        assert!(matches!(called(2)[..], [(3, _), (4, _)]));
        for unhealthy_count in [3, 4] {
            assert_eq!(called(unhealthy_count), [(1, 250), (2, 250), (3, 250), (4, 250)]);
        }
    }

    #[test]
    fn open_breaker_is_respected_in_panic_mode() {
        let set = set(Config::default(), (1..=4).map(Member::from).collect());
        let endpoints = set.snapshot();
        let broken = endpoints.iter().next().unwrap();
        while broken.state() == State::Closed {
            let picked = set.pick_by(Strategy::RoundRobin, &Tried::default()).unwrap();
            let failed = picked.endpoint.key == broken.key;
            let failure = Report::Failed { retry_after: None };
            picked.report(if failed { failure } else { Report::Answered });
        }
        for endpoint in endpoints.iter().skip(1).take(2) {
            endpoint.set_healthy(false);
        }
        let called = counts(&set, Strategy::RoundRobin);
        assert_eq!(called.into_keys().collect::<Vec<_>>(), [2, 3, 4]);
    }

    #[test]
    fn tried_endpoint_is_picked_only_as_last_resort() {
        let set = set(Config::default(), vec![Member::from(1), Member::from(2)]);
        let tried = Tried::default();
        let picks: Vec<_> = (0..2).map(|_| set.pick(&tried).unwrap().endpoint.key).collect();
        assert_ne!(picks[0], picks[1]);
        assert!(set.pick(&tried).is_ok());
    }

    fn picked_keys(set: &EndpointSet<u32, ()>, sticky: Option<Sticky>, count: usize) -> Vec<u32> {
        let pick = |_| set.pick_sticky(sticky, Strategy::RoundRobin, &Tried::default()).unwrap();
        (0..count).map(pick).map(|picked| picked.endpoint.key).collect()
    }

    #[test]
    fn warming_majority_gets_calls_only_without_healthy_endpoint() {
        let set = set(Config::default(), vec![0.into()]);
        set.replace_with(0..4_u32, |_| (), |added| added.set_warming(true));
        assert_eq!(picked_keys(&set, None, 8), [0; 8]);
        let cookie = Some(Sticky::Endpoint(Member::from(2_u32).seed));
        assert_eq!(picked_keys(&set, cookie, 2), [2, 2]);

        let endpoints = set.snapshot();
        for added in endpoints.iter().skip(1) {
            added.set_healthy(false);
        }
        assert_eq!(picked_keys(&set, None, 8), [0; 8]);
        assert_eq!(picked_keys(&set, cookie, 2), [0, 0]);

        for endpoint in endpoints.iter() {
            endpoint.set_healthy(false);
        }
        let mut keys = picked_keys(&set, None, 4);
        keys.sort_unstable();
        assert_eq!(keys, [0, 1, 2, 3]);
    }

    #[test]
    fn update_without_change_keeps_position_of_round_robin() {
        let set = set(Config::default(), Vec::new());
        for expected in [0, 1, 2, 0] {
            set.replace(0..3_u32, |_| ());
            assert_eq!(picked_keys(&set, None, 1), [expected]);
        }
    }
}
