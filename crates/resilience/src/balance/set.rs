//! A live set of endpoints: each with its load and its breaker, swapped as a whole.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;

use super::affinity::{self, Candidate};
use super::endpoint::{Endpoint, Member, Picked, Places, Tried};
use super::outlier::{self, Outliers};
use super::round_robin::Turns;
use super::{Load, LoadConfig, least_latency};
use crate::breaker::{self, BreakerHandle, State};
use crate::{Clock, Random, SystemClock, system_random};

/// How to choose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strategy {
    /// Everybody in turn.
    RoundRobin,
    /// The cheaper of two.
    #[default]
    LeastLatency,
    /// The same endpoint for the same key; this is the key's hash, equal for all callers.
    Affinity(u64),
}

/// How a set treats its endpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Config {
    /// How [`EndpointSet::pick`] chooses.
    pub strategy: Strategy,
    pub breaker: breaker::Config,
    pub load: LoadConfig,
    pub outliers: outlier::Config,
}

/// Nobody can be called.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PickError {
    /// The set is empty.
    #[error("no endpoint is available")]
    Empty,
    /// All are known, and all fail.
    #[error("all endpoints are unavailable after recent failures; retry in {} ms", retry_after.as_millis())]
    AllRejected {
        /// When the first of them may be asked again.
        retry_after: Duration,
    },
}

/// The endpoints of one service.
#[derive(Debug)]
pub struct EndpointSet<K, V, C = SystemClock> {
    endpoints: ArcSwap<Endpoints<K, V, C>>,
    config: Config,
    outliers: Outliers,
    clock: C,
    random: Random,
}

/// The endpoints as they were at one moment.
#[derive(Debug)]
pub struct Endpoints<K, V, C> {
    all: Vec<Entry<K, V, C>>,
    turns: Turns,
    /// Some are near and some are not.
    is_mixed: bool,
}

#[derive(Debug)]
struct Entry<K, V, C> {
    endpoint: Arc<Endpoint<K, V, C>>,
    weight: u32,
    is_near: bool,
    seed: u64,
}

impl<K, V, C> Endpoints<K, V, C> {
    fn new(all: Vec<Entry<K, V, C>>) -> Self {
        let weights: Vec<_> = all.iter().map(|entry| entry.weight).collect();
        let near = all.iter().filter(|entry| entry.is_near).count();
        Self { is_mixed: 0 < near && near < all.len(), turns: Turns::new(&weights), all }
    }

    /// All of them, in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Endpoint<K, V, C>>> + Clone {
        self.all.iter().map(|entry| &entry.endpoint)
    }
}

/// While this share of the near ones is well, in per mille, all calls go to them; below it the rest of
/// the calls goes where there is more room. Envoy's overprovisioning factor is the same: 1.4.
const NEAR_ENOUGH_PERMILLE: u64 = 714;

impl<K: Ord + Clone, V> EndpointSet<K, V> {
    /// An empty set of the running process.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self::with(config, SystemClock, system_random)
    }
}

impl<K: Ord + Clone, V, C: Clock> EndpointSet<K, V, C> {
    /// An empty set with its own clock and randomness.
    #[must_use]
    pub fn with(config: Config, clock: C, random: Random) -> Self {
        let endpoints = ArcSwap::from_pointee(Endpoints::new(Vec::new()));
        let outliers = Outliers::new(config.outliers, clock.now());
        Self { endpoints, config, outliers, clock, random }
    }

    /// Makes `members` the set. Who stays keeps load and breaker; who is new gets `value(key)`.
    /// Callers that hold an endpoint that left finish with it.
    pub fn replace<M: Into<Member<K>>>(
        &self,
        members: impl IntoIterator<Item = M>,
        mut value: impl FnMut(&K) -> V,
    ) {
        let known = self.endpoints.load();
        let known: BTreeMap<&K, _> = known.iter().map(|old| (&old.key, old)).collect();
        let mut next: BTreeMap<K, _> = BTreeMap::new();
        for member in members {
            let Member { key, weight, is_near, seed } = member.into();
            let endpoint = match known.get(&key) {
                Some(known) => Arc::clone(known),
                None => Arc::new(self.endpoint(key.clone(), value(&key))),
            };
            next.insert(key, Entry { endpoint, weight: weight.max(1), is_near, seed });
        }
        self.endpoints.store(Arc::new(Endpoints::new(next.into_values().collect())));
    }

    fn endpoint(&self, key: K, value: V) -> Endpoint<K, V, C> {
        let load = Arc::new(Load::new(self.config.load, self.clock.now()));
        let breaker = BreakerHandle::with(self.config.breaker, self.clock.clone(), self.random);
        let (record, unwell) = Default::default();
        Endpoint { key, value, load, breaker, record, unwell }
    }

    /// All of them, as they are now.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Endpoints<K, V, C>> {
        self.endpoints.load_full()
    }

    /// How long an endpoint is still left out because it does worse than the others, for display;
    /// `None` if it is not.
    #[must_use]
    pub fn ejected_for(&self, endpoint: &Endpoint<K, V, C>) -> Option<Duration> {
        self.outliers.ejected_for(&endpoint.record, self.clock.now())
    }

    /// Chooses one for the next attempt of a request, marks it as tried and takes its permit.
    /// One that was tried before is taken only when there is no other.
    ///
    /// # Errors
    ///
    /// When there is none, or every breaker rejects.
    pub fn pick(&self, tried: &Tried) -> Result<Picked<K, V, C>, PickError> {
        self.pick_by(self.config.strategy, tried)
    }

    /// Like [`EndpointSet::pick`], by a strategy of the caller: users of one set may differ.
    ///
    /// # Errors
    ///
    /// See [`EndpointSet::pick`].
    pub fn pick_by(&self, strategy: Strategy, tried: &Tried) -> Result<Picked<K, V, C>, PickError> {
        let endpoints = self.endpoints.load();
        if endpoints.all.is_empty() {
            return Err(PickError::Empty);
        }
        let mut tried = tried.lock();
        // Between the look and the admission another caller may take the probe: look again.
        for _ in 0..=endpoints.all.len() {
            let look = Look::new(self, &endpoints, &tried);
            let Some(index) = look.choose(strategy, (self.random)()) else { break };
            let endpoint = &endpoints.all[index].endpoint;
            if let Ok(permit) = endpoint.breaker.try_admit() {
                tried.push(endpoint);
                return Ok(Picked::new(endpoint, Some(permit), &self.clock));
            }
        }
        let look = Look::new(self, &endpoints, &tried);
        let ramping = look.choose_ramping(strategy, (self.random)());
        let endpoint = match ramping {
            Some(index) => &endpoints.all[index].endpoint,
            None => return Err(all_rejected(&endpoints)),
        };
        tried.push(endpoint);
        Ok(Picked::new(endpoint, None, &self.clock))
    }
}

/// Nobody admits: the caller hears when to come back.
fn all_rejected<K, V, C: Clock>(endpoints: &Endpoints<K, V, C>) -> PickError {
    let rejected = endpoints.iter().filter_map(|one| one.breaker.try_admit().err());
    let retry_after = rejected.map(|rejected| rejected.retry_after).min().unwrap_or_default();
    PickError::AllRejected { retry_after }
}

/// One look at a set, for one attempt.
struct Look<'a, K, V, C> {
    set: &'a EndpointSet<K, V, C>,
    endpoints: &'a Endpoints<K, V, C>,
    tried: &'a Places,
    now: Instant,
    /// Fewer than half. Known once somebody is met who is not: mostly nobody has to count.
    few_are_well: OnceCell<bool>,
}

impl<'a, K: Ord + Clone, V, C: Clock> Look<'a, K, V, C> {
    fn new(
        set: &'a EndpointSet<K, V, C>,
        endpoints: &'a Endpoints<K, V, C>,
        tried: &'a Places,
    ) -> Self {
        let (now, few_are_well) = (set.clock.now(), OnceCell::new());
        Self { set, endpoints, tried, now, few_are_well }
    }

    /// From the best ones that there are.
    fn choose(&self, strategy: Strategy, random: u64) -> Option<usize> {
        self.set.outliers.sweep(self.endpoints.iter().map(|one| &one.record), self.now);
        let near = self.endpoints.is_mixed && self.stays_near(random);
        let all = &self.endpoints.all;
        let admits = |index: usize| all[index].endpoint.breaker.would_admit_at(self.now);
        let is_fresh = |index: usize| !self.tried.has(&all[index].endpoint) && admits(index);
        let is_usable = |index: usize| {
            (!self.is_ejected(&all[index]) || self.few_are_well()) && is_fresh(index)
        };
        let is_near = |index: usize| all[index].is_near && is_usable(index);
        let first = if near { self.choose_from(is_near, strategy, random) } else { None };
        first
            .or_else(|| self.choose_from(is_usable, strategy, random))
            .or_else(|| self.choose_from(is_fresh, strategy, random))
            .or_else(|| self.choose_from(admits, strategy, random))
    }

    /// Where nobody else admits, those that merely ramp up share all calls: to refuse in their place would
    /// make the ramp an outage, and all to one of them would break it again.
    fn choose_ramping(&self, strategy: Strategy, random: u64) -> Option<usize> {
        let all = &self.endpoints.all;
        let is_ramping = |index: usize| all[index].endpoint.state() == State::Ramping;
        let is_fresh = |index: usize| !self.tried.has(&all[index].endpoint) && is_ramping(index);
        self.choose_from(is_fresh, strategy, random)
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
            Strategy::RoundRobin => self.endpoints.turns.pick(eligible),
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

    /// Whether this call stays near. All do while enough of the near ones are well.
    fn stays_near(&self, random: u64) -> bool {
        let near = || self.endpoints.all.iter().filter(|entry| entry.is_near);
        let well = near().filter(|entry| self.is_well(entry)).count() as u64;
        let total = near().count() as u64;
        let enough = (total * NEAR_ENOUGH_PERMILLE) as f64 / 1000.0;
        // Other bits than those that choose between the near ones.
        enough <= well as f64 || crate::unit(affinity::mix(random)) < well as f64 / enough
    }

    fn few_are_well(&self) -> bool {
        *self.few_are_well.get_or_init(|| {
            let all = &self.endpoints.all;
            all.iter().filter(|entry| self.is_well(entry)).count() * 2 < all.len()
        })
    }

    fn is_well(&self, entry: &Entry<K, V, C>) -> bool {
        !self.is_ejected(entry) && entry.endpoint.breaker.would_admit_at(self.now)
    }

    fn is_ejected(&self, entry: &Entry<K, V, C>) -> bool {
        !entry.endpoint.is_well()
            || self.set.outliers.ejected_for(&entry.endpoint.record, self.now).is_some()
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
    fn weights_count_for_every_strategy() {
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
    fn near_ones_are_preferred_until_too_few_are_well() {
        let far = |key| Member { is_near: false, ..Member::from(key) };
        let members = vec![Member::from(1), Member::from(2), far(3), far(4)];
        let set = set(Config::default(), members);
        let before = counts(&set, Strategy::RoundRobin);
        assert!(before[&1] > 400 && before[&2] > 400 && before.len() == 2, "{before:?}");
        // The breaker of one of the two trips.
        while set.snapshot().iter().any(|one| one.key == 1 && one.state() == State::Closed) {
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
    fn who_is_unwell_is_called_only_when_most_are() {
        let set = set(Config::default(), (1..=4).map(Member::from).collect());
        let called = |unwell: usize| {
            let endpoints = set.snapshot();
            endpoints.iter().take(unwell).for_each(|endpoint| endpoint.set_well(false));
            counts(&set, Strategy::RoundRobin).into_iter().collect::<Vec<_>>()
        };
        assert!(matches!(called(2)[..], [(3, _), (4, _)]));
        for unwell in [3, 4] {
            assert_eq!(called(unwell), [(1, 250), (2, 250), (3, 250), (4, 250)]);
        }
    }

    #[test]
    fn an_open_breaker_counts_also_when_most_are_unwell() {
        let set = set(Config::default(), (1..=4).map(Member::from).collect());
        let endpoints = set.snapshot();
        let broken = endpoints.iter().next().unwrap();
        while broken.state() == State::Closed {
            let picked = set.pick_by(Strategy::RoundRobin, &Tried::default()).unwrap();
            let failed = picked.endpoint.key == broken.key;
            let failure = Report::Failed { retry_after: None };
            picked.report(if failed { failure } else { Report::Answered });
        }
        endpoints.iter().skip(1).take(2).for_each(|endpoint| endpoint.set_well(false));
        let called = counts(&set, Strategy::RoundRobin);
        assert_eq!(called.into_keys().collect::<Vec<_>>(), [2, 3, 4]);
    }

    #[test]
    fn what_was_tried_is_taken_only_when_there_is_no_other() {
        let set = set(Config::default(), vec![Member::from(1), Member::from(2)]);
        let tried = Tried::default();
        let picks: Vec<_> = (0..2).map(|_| set.pick(&tried).unwrap().endpoint.key).collect();
        assert_ne!(picks[0], picks[1]);
        assert!(set.pick(&tried).is_ok());
    }
}
