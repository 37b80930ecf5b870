//! What the gateway may call: services, their endpoints, and how each of them is doing.
//!
//! An upstream is a service, or a route that names its own endpoints. Its endpoints come from the
//! configuration and from the coordinator; both together are the set. A change of the set keeps
//! the pool, load and breaker of every endpoint that stays.

pub(crate) mod address;
pub(crate) mod health_check;
pub(crate) mod pool;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::gateway::{
    BreakerSpec, BreakerState, EndpointHealth, EndpointSource, EndpointView, PoolView, Protocol,
};
use arc_swap::ArcSwap;
use client::Trust;
use client::etcd::ClusterIdentity;
use resilience::balance::{self, EndpointSet, Member, PickError, Picked, Strategy, Tried, hash_of};
use resilience::breaker::{self, State};
use resilience::budget::BudgetHandle;
use resilience::hedge::{self, HedgeHandle};
use resilience::limit::{Place, Places};
use resilience::{Clock, SystemClock};
use telemetry::client::Peer;

use crate::config::with_policy;
use crate::metrics::Calls;
use crate::upstream::address::{Address, host_and_port};
use crate::upstream::pool::dial::Dialer;
use crate::upstream::pool::{Pool, PoolConfig, Tasks};

/// One endpoint of an upstream.
pub(crate) type Endpoint = balance::Endpoint<EndpointKey, Remote>;
/// One endpoint with the right to call it once.
pub(crate) type Pick = Picked<EndpointKey, Remote>;

/// Which endpoint. One that registers anew after a crash is a new one: what its predecessor did
/// is not held against it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct EndpointKey {
    pub address: Address,
    pub protocol: Protocol,
    /// The revision of its registration; zero if it was configured.
    pub incarnation: i64,
}

/// What the gateway keeps for one endpoint besides its load and breaker.
pub(crate) struct Remote {
    pub pool: Pool,
    /// What is measured of the attempts at it.
    pub peer: Peer,
    /// Exchanges that have begun and whose response has not ended.
    pub in_flight: Arc<AtomicU64>,
    requests: AtomicU64,
    failures: AtomicU64,
    last_failure: Mutex<Option<String>>,
    /// Checks that failed in a row.
    unwell: AtomicU32,
}

impl Remote {
    fn new(key: &EndpointKey, parts: &Parts) -> Self {
        let (host, port) = host_and_port(&key.address.authority);
        Self {
            pool: parts.pool(key),
            peer: Peer::new(host, port),
            in_flight: Arc::default(),
            requests: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            last_failure: Mutex::new(None),
            unwell: AtomicU32::new(0),
        }
    }

    /// Counts an attempt.
    pub(crate) fn begin(&self) -> InFlight {
        self.requests.fetch_add(1, Relaxed);
        self.in_flight.fetch_add(1, Relaxed);
        InFlight(Arc::clone(&self.in_flight))
    }

    /// Counts a failure and remembers why, for whoever asks `/v1/upstreams`.
    pub(crate) fn failed(&self, reason: String) {
        self.failures.fetch_add(1, Relaxed);
        self.explain(reason);
    }

    /// A check passed.
    pub(crate) fn checked_well(&self) {
        self.unwell.store(0, Relaxed);
    }

    /// A check failed. How many did in a row.
    pub(crate) fn checked_unwell(&self) -> u32 {
        self.unwell.fetch_add(1, Relaxed).saturating_add(1)
    }

    pub(crate) fn explain(&self, reason: String) {
        *self.last_failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(reason);
    }
}

/// An exchange that has not ended; dropped, it has.
pub(crate) struct InFlight(Arc<AtomicU64>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// Where an endpoint is known from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub source: EndpointSource,
    pub instance: Option<String>,
    /// The path at which it says whether it is well.
    pub health_path: Option<String>,
    /// It is in another zone than this gateway.
    pub is_far: bool,
    /// Position among the static endpoints of its upstream.
    pub position: usize,
    /// Cluster identity in its registration.
    pub identity: ClusterIdentity,
}

/// A node that is listed with an upstream but receives no traffic.
#[derive(Clone, Debug)]
pub(crate) struct Excluded {
    pub endpoint: String,
    pub instance: Option<String>,
    pub source: EndpointSource,
    pub reason: String,
    /// False if the node has only not been identified yet.
    pub is_conflict: bool,
}

impl Excluded {
    fn view(&self) -> EndpointView {
        EndpointView {
            endpoint: self.endpoint.clone(),
            instance: self.instance.clone(),
            source: self.source,
            health: EndpointHealth::Ejected,
            breaker: BreakerState::Closed,
            retry_after_ms: None,
            in_flight: 0,
            latency_ewma_ms: None,
            requests: 0,
            failures: 0,
            last_failure: Some(self.reason.clone()),
            pool: PoolView::default(),
        }
    }
}

/// One service, or one route with its own endpoints.
pub(crate) struct Upstream {
    name: String,
    /// What its route says of breakers.
    breaker: BreakerSpec,
    endpoints: EndpointSet<EndpointKey, Remote>,
    origins: ArcSwap<BTreeMap<EndpointKey, Origin>>,
    excluded: ArcSwap<Vec<Excluded>>,
    budget: BudgetHandle,
    hedges: HedgeHandle,
    /// For requests that have no answer yet.
    places: Places,
    pub(crate) calls: Arc<Calls>,
}

/// What every upstream is made with.
#[derive(Clone)]
pub(crate) struct Parts {
    pub pool: PoolConfig,
    /// Whose word counts for who an endpoint on `https` is.
    pub trust: Arc<Trust>,
    pub breaker: breaker::Config,
    pub budget: resilience::budget::Config,
    /// Requests to each upstream that may be without an answer.
    pub max_in_flight: usize,
    pub tasks: Tasks,
}

impl Parts {
    fn pool(&self, key: &EndpointKey) -> Pool {
        let dialer = Dialer {
            address: key.address.clone(),
            protocol: key.protocol,
            trust: Arc::clone(&self.trust),
        };
        Pool::new(dialer, self.pool.clone(), self.tasks.clone())
    }
}

impl Upstream {
    fn new(name: String, breaker: BreakerSpec, calls: Arc<Calls>, parts: &Parts) -> Self {
        let budget = BudgetHandle::new(parts.budget, SystemClock);
        Self {
            name,
            breaker,
            endpoints: EndpointSet::new(balance::Config {
                breaker: with_policy(parts.breaker, breaker),
                ..balance::Config::default()
            }),
            origins: ArcSwap::default(),
            excluded: ArcSwap::default(),
            hedges: HedgeHandle::new(hedge::Config::default(), budget.clone(), SystemClock),
            places: Places::new(parts.max_in_flight),
            calls,
            budget,
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn budget(&self) -> &BudgetHandle {
        &self.budget
    }

    pub(crate) fn hedges(&self) -> &HedgeHandle {
        &self.hedges
    }

    /// A place for one more request, until its answer begins; `None` when all are taken.
    pub(crate) fn enter(&self) -> Option<Place<'_>> {
        self.places.try_enter()
    }

    /// Whether one is known that was not tried and would be called.
    pub(crate) fn has_other_than(&self, key: &EndpointKey) -> bool {
        let set = self.endpoints.snapshot();
        set.iter().any(|one| one.key != *key && one.state() != State::Open)
    }

    /// Chooses an endpoint for the next attempt.
    pub(crate) fn pick(&self, tried: &Tried, by: Strategy) -> Result<Pick, PickError> {
        self.endpoints.pick_by(by, tried)
    }

    /// Whether there are endpoints, and whether one of them is well.
    pub(crate) fn is_available(&self) -> (bool, bool) {
        let endpoints = self.endpoints.snapshot();
        let is_up = |endpoint: &Arc<Endpoint>| {
            matches!(endpoint.state(), State::Closed | State::Ramping)
                && endpoint.is_well()
                && self.endpoints.ejected_for(endpoint).is_none()
        };
        (endpoints.iter().next().is_some(), endpoints.iter().any(is_up))
    }

    /// The endpoints that can be asked how they are, and where.
    pub(crate) fn checked(&self) -> Vec<(Arc<Endpoint>, String)> {
        let (origins, endpoints) = (self.origins.load(), self.endpoints.snapshot());
        let path = |endpoint: &Arc<Endpoint>| {
            let path = origins.get(&endpoint.key)?.health_path.clone()?;
            Some((Arc::clone(endpoint), path))
        };
        endpoints.iter().filter_map(path).collect()
    }

    fn replace(&self, endpoints: &BTreeMap<EndpointKey, Origin>, parts: &Parts) {
        self.origins.store(Arc::new(endpoints.clone()));
        let remote = |key: &EndpointKey| Remote::new(key, parts);
        // The same keys go to an endpoint that has started anew.
        let seed = |key: &EndpointKey| hash_of(&key.address.authority);
        let member = |(key, origin): (&EndpointKey, &Origin)| {
            let (seed, is_near) = (seed(key), !origin.is_far);
            Member { seed, is_near, ..Member::from(key.clone()) }
        };
        self.endpoints.replace(endpoints.iter().map(member), remote);
    }

    fn sweep(&self) {
        let now = SystemClock.now();
        for endpoint in self.endpoints.snapshot().iter() {
            endpoint.value.pool.sweep(now);
            if endpoint.state() == State::Closed && endpoint.is_well() {
                endpoint.value.pool.warm();
            }
        }
    }

    fn clear(&self) {
        self.endpoints.snapshot().iter().for_each(|endpoint| endpoint.value.pool.clear());
    }

    /// For `/v1/upstreams`.
    pub(crate) fn view(&self) -> api::gateway::UpstreamView {
        let origins = self.origins.load();
        let endpoints = self.endpoints.snapshot();
        let view = |endpoint: &Arc<Endpoint>| {
            let ejected_for = self.endpoints.ejected_for(endpoint);
            view(endpoint, origins.get(&endpoint.key), ejected_for)
        };
        let mut views: Vec<_> = endpoints.iter().map(view).collect();
        views.extend(self.excluded.load().iter().map(Excluded::view));
        api::gateway::UpstreamView {
            service: self.name.clone(),
            budget_left: self.budget.left(),
            hedge_after_ms: self.hedges.delay().map(|delay| delay.as_secs_f64() * 1000.0),
            endpoints: views,
        }
    }
}

fn view(
    endpoint: &Endpoint,
    origin: Option<&Origin>,
    ejected_for: Option<Duration>,
) -> EndpointView {
    let remote = &endpoint.value;
    let breaker = match endpoint.state() {
        State::Closed => BreakerState::Closed,
        State::Open => BreakerState::Open,
        State::HalfOpen => BreakerState::HalfOpen,
        State::Ramping => BreakerState::Recovering,
    };
    let health = match breaker {
        BreakerState::Closed | BreakerState::Recovering
            if ejected_for.is_none() && endpoint.is_well() =>
        {
            EndpointHealth::Healthy
        }
        _ => EndpointHealth::Ejected,
    };
    let requests = remote.requests.load(Relaxed);
    let latency = endpoint.latency(SystemClock.now()).as_secs_f64() * 1000.0;
    let pool = remote.pool.stats();
    EndpointView {
        endpoint: endpoint.key.address.to_string(),
        instance: origin.and_then(|origin| origin.instance.clone()),
        source: origin.map_or(EndpointSource::Static, |origin| origin.source),
        health,
        breaker,
        retry_after_ms: endpoint.retry_after().or(ejected_for).map(|wait| wait.as_millis() as u64),
        in_flight: remote.in_flight.load(Relaxed),
        latency_ewma_ms: (requests > 0).then_some((latency * 1000.0).round() / 1000.0),
        requests,
        failures: remote.failures.load(Relaxed),
        last_failure: remote.last_failure.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        pool: PoolView {
            open: pool.open as u64,
            idle: pool.idle as u64,
            max: pool.max as u64,
            waiting: pool.waiting as u64,
        },
    }
}

/// All upstreams, by name. Read on every request, changed rarely and as a whole.
pub(crate) struct Upstreams {
    parts: Parts,
    by_name: ArcSwap<BTreeMap<String, Arc<Upstream>>>,
}

/// What an upstream should be.
#[derive(Debug, Default)]
pub(crate) struct Members {
    pub endpoints: BTreeMap<EndpointKey, Origin>,
    pub excluded: Vec<Excluded>,
    pub breaker: BreakerSpec,
}

/// What the upstreams should be, by name.
pub(crate) type Wanted = BTreeMap<String, Members>;

impl Upstreams {
    pub(crate) fn new(parts: Parts) -> Self {
        Self { parts, by_name: ArcSwap::default() }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Upstream>> {
        self.by_name.load().get(name).cloned()
    }

    /// Where work goes that no request waits for.
    pub(crate) fn tasks(&self) -> &Tasks {
        &self.parts.tasks
    }

    /// Creates a connection pool that belongs to no upstream.
    pub(crate) fn new_pool(&self, key: &EndpointKey) -> Pool {
        self.parts.pool(key)
    }

    pub(crate) fn all(&self) -> Vec<Arc<Upstream>> {
        self.by_name.load().values().cloned().collect()
    }

    /// Makes `wanted` the upstreams. Requests on their way finish with what they hold.
    ///
    /// One task calls this (`discovery`), so that two changes never race.
    pub(crate) fn replace(&self, wanted: &Wanted) {
        let known = self.by_name.load_full();
        let mut next = BTreeMap::new();
        for (name, Members { endpoints, excluded, breaker }) in wanted {
            let upstream = match known.get(name) {
                Some(known) if known.breaker == *breaker => Arc::clone(known),
                // New breaker settings reset everything but the metrics.
                known => {
                    let calls = known.map(|known| Arc::clone(&known.calls)).unwrap_or_default();
                    Arc::new(Upstream::new(name.clone(), *breaker, calls, &self.parts))
                }
            };
            upstream.replace(endpoints, &self.parts);
            upstream.excluded.store(Arc::new(excluded.clone()));
            next.insert(name.clone(), upstream);
        }
        for deleted in known.values().filter(|known| !next.contains_key(known.name())) {
            deleted.calls.retire();
        }
        self.by_name.store(Arc::new(next));
    }

    /// Closes connections that nobody has used for a while.
    pub(crate) fn sweep(&self) {
        self.by_name.load().values().for_each(|upstream| upstream.sweep());
    }

    /// Closes every connection that is not in use.
    pub(crate) fn clear(&self) {
        self.by_name.load().values().for_each(|upstream| upstream.clear());
    }
}
