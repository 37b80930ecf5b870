//! Upstreams and their endpoints, with load balancing, circuit breakers and outlier ejection.
//!
//! An upstream (a cluster, in Envoy's terms) is a service, or a route that defines its own
//! endpoints. Its endpoints are the union of the static and the registered ones. An update keeps
//! the connection [`pool`], load statistics and breaker of every endpoint that remains. A service
//! can also have endpoints in other datacenters, for [`failover`].

pub(crate) mod address;
pub(crate) mod exposure;
pub(crate) mod failover;
pub(crate) mod fetch;
mod header_capacity;
pub(crate) mod health_check;
mod health_state;
pub(crate) mod node_monitor;
pub(crate) mod pool;
pub(crate) mod static_endpoints;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use api::gateway::latest::UpstreamTls;
use api::gateway::{
    BreakerSpec, BreakerState, EndpointHealth, EndpointSource, EndpointView, PoolView, Protocol,
    UpstreamList, UpstreamView,
};
use arc_swap::ArcSwap;
use client::TlsConfig;
use client::etcd::ClusterIdentity;
use client::resend::KeyGenerator;
use mutex::Mutex;
use resilience::balance::{self, EndpointSet, Member, Picked, Sticky, Strategy, hash_of};
use resilience::breaker::{self, State};
use resilience::budget::BudgetHandle;
use resilience::hedge::{self, HedgeHandle};
use resilience::limit::{CountedPermit, PermitCounter};
use resilience::{Clock, SystemClock};
use telemetry::client::Peer;
use tokio::sync::Notify;

use self::address::{Address, host_and_port};
use self::exposure::ExposureGuard;
use self::header_capacity::HeaderCapacity;
use self::health_check::HealthCheck;
use self::health_state::{HealthState, is_serving};
use self::node_monitor::NodeHealth;
use self::pool::dial::Dialer;
use self::pool::trust::{RouteTrusts, Trust};
use self::pool::{Pool, PoolConfig, Tasks};
use crate::metrics::{Metrics, RequestSeries, Truncations};
use crate::operations::{OperationCatalog, ServiceOperations};

/// The service under which the coordinator lists its Consul-compatible API.
const CONSUL_SERVICE: &str = "consul";
/// The paths of Quartet's APIs, on a node and through a gateway.
const API_PREFIXES: [&str; 6] =
    ["/v1/", "/v3", "/streams/", "/coordinator/", "/broker/", "/replica/"];

/// One endpoint of an upstream.
pub(crate) type Endpoint = balance::Endpoint<EndpointKey, EndpointData>;
/// An endpoint that the load balancer selected for one attempt.
pub(crate) type Pick = Picked<EndpointKey, EndpointData>;

/// The way in which the load balancer chooses the endpoint of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Selection {
    pub strategy: Strategy,
    /// Takes precedence over `strategy` if it selects a usable endpoint.
    pub sticky: Option<Sticky>,
}

/// The identity of an endpoint. An instance that registers again after a crash gets a new key, and
/// therefore a fresh breaker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct EndpointKey {
    pub address: Address,
    pub protocol: Protocol,
    /// The revision of the registration; zero for a static endpoint.
    pub incarnation: i64,
    /// The registry reports the instance as failing. It is in use because of the panic threshold.
    pub is_failing: bool,
    /// The TLS settings of the endpoint's route, if it has its own.
    pub tls: Option<Arc<UpstreamTls>>,
}

impl EndpointKey {
    /// The key of an endpoint that is not registered.
    pub(crate) const fn new(address: Address, protocol: Protocol) -> Self {
        Self { address, protocol, incarnation: 0, is_failing: false, tls: None }
    }
}

/// Identifies an endpoint in consistent hashing and in cookies. It depends only on the address, so that
/// a restarted endpoint keeps its clients.
pub(crate) fn seed_of(authority: &str) -> u64 {
    hash_of(authority)
}

/// The pool and statistics of an endpoint. The load balancer holds its latency and breaker.
pub(crate) struct EndpointData {
    pub pool: Pool,
    /// `None` if the endpoint authenticates the gateway by its client certificate.
    pub exposure: Option<Arc<ExposureGuard>>,
    pub header_capacity: HeaderCapacity,
    /// Client metrics of the attempts.
    pub peer: Peer,
    /// `None` for the local datacenter.
    pub datacenter: Option<Arc<str>>,
    /// Number of attempts whose response has not ended.
    pub in_flight: Arc<AtomicU64>,
    requests: AtomicU64,
    failures: AtomicU64,
    last_failure: Mutex<Option<String>>,
    health: HealthState,
    pub node_health: NodeHealth,
    /// A response of the endpoint has shown that it is a Quartet node.
    has_named_node: AtomicBool,
    pub truncations: Truncations,
}

impl EndpointData {
    fn new(key: &EndpointKey, upstream: &Upstream, settings: &UpstreamSettings) -> Self {
        let (host, port) = host_and_port(&key.address.authority);
        let pool = settings.pool(key);
        Self {
            exposure: settings.exposure_guard(key, &upstream.name, &pool),
            header_capacity: HeaderCapacity::default(),
            pool,
            peer: Peer::new(host, port),
            datacenter: upstream.datacenter.clone(),
            truncations: settings.metrics.truncations(&upstream.name, &upstream.calls),
            in_flight: Arc::default(),
            requests: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            last_failure: Mutex::new(None),
            health: HealthState::new(&upstream.name),
            node_health: NodeHealth::default(),
            has_named_node: AtomicBool::new(false),
        }
    }

    /// Records whether a successful response comes from a Quartet node.
    pub(crate) fn record_node_header(&self, headers: &http::HeaderMap) {
        if !self.has_named_node.load(Relaxed)
            && chassis::find_header(headers, api::headers::NODE).is_some()
        {
            self.has_named_node.store(true, Relaxed);
        }
    }

    /// Counts an attempt.
    pub(crate) fn start_attempt(&self) -> InFlight {
        self.requests.fetch_add(1, Relaxed);
        self.in_flight.fetch_add(1, Relaxed);
        InFlight(Arc::clone(&self.in_flight))
    }

    /// Counts a failure and records its cause for `/v1/upstreams`.
    pub(crate) fn record_failure(&self, reason: String) {
        self.failures.fetch_add(1, Relaxed);
        self.set_last_failure(reason);
    }

    pub(crate) fn set_last_failure(&self, reason: String) {
        *self.last_failure.lock() = Some(reason);
    }
}

/// Counts an attempt as in flight until it is dropped.
pub(crate) struct InFlight(Arc<AtomicU64>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// The source and the settings of an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndpointMetadata {
    pub source: EndpointSource,
    pub instance: Option<String>,
    pub health_check: Option<Arc<HealthCheck>>,
    /// The endpoint is in a different zone from this gateway.
    pub is_remote_zone: bool,
    /// Position among the static endpoints of its upstream.
    pub position: usize,
    /// Its share of the requests, relative to the other endpoints.
    pub weight: u32,
    /// Cluster identity in its registration.
    pub identity: ClusterIdentity,
}

/// A node that is listed with an upstream but receives no traffic.
#[derive(Clone, Debug)]
pub(crate) struct ExcludedEndpoint {
    pub endpoint: String,
    pub instance: Option<String>,
    pub source: EndpointSource,
    pub reason: String,
    /// False if the node is excluded only because its cluster is not known yet.
    pub is_conflict: bool,
}

impl ExcludedEndpoint {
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
    /// The route's overrides of the breaker settings.
    breaker: BreakerSpec,
    endpoints: EndpointSet<EndpointKey, EndpointData>,
    metadata_by_key: ArcSwap<BTreeMap<EndpointKey, EndpointMetadata>>,
    /// The endpoints differ in their weights.
    is_weighted: AtomicBool,
    excluded: ArcSwap<Vec<ExcludedEndpoint>>,
    budget: BudgetHandle,
    hedges: HedgeHandle,
    /// The idempotency keys that the gateway adds to writes.
    pub(crate) keys: KeyGenerator,
    /// A response has shown that an endpoint of this route or application is a Quartet node.
    has_quartet_node: AtomicBool,
    /// Limits the requests that await response headers.
    concurrency: PermitCounter,
    pub(crate) calls: Arc<RequestSeries>,
    /// `None` unless the upstream is one of Quartet's services.
    pub(crate) operations: Option<Arc<ServiceOperations>>,
    /// `None` for the local datacenter.
    datacenter: Option<Arc<str>>,
    /// The same service in the datacenters that it fails over to, in order of preference.
    remote: Vec<Arc<Self>>,
}

/// The settings that all upstreams share.
#[derive(Clone)]
pub(crate) struct UpstreamSettings {
    pub pool: PoolConfig,
    /// The CAs that verify `https` endpoints.
    pub trust: Arc<TlsConfig>,
    pub route_trusts: Arc<RouteTrusts>,
    pub metrics: Metrics,
    pub breaker: breaker::Config,
    pub budget: resilience::budget::Config,
    /// Maximum number of requests per upstream that await response headers.
    pub max_in_flight: usize,
    pub tasks: Tasks,
    /// The names of the upstreams that are Quartet's services.
    pub services: &'static [&'static str],
    /// The operations of those services.
    pub operations: Arc<OperationCatalog>,
    /// The ports in `coordinator.endpoints`, by which a route to an etcd is recognized.
    pub coordinator_ports: Vec<u16>,
}

impl UpstreamSettings {
    fn exposure_guard(
        &self,
        key: &EndpointKey,
        upstream: &str,
        pool: &Pool,
    ) -> Option<Arc<ExposureGuard>> {
        if key.tls.as_ref().is_some_and(|tls| tls.certificate_file.is_some()) {
            return None;
        }
        let (_, port) = host_and_port(&key.address.authority);
        let is_service =
            self.services.contains(&upstream) || self.coordinator_ports.contains(&port);
        let guard =
            ExposureGuard::new(key.address.clone(), is_service, pool.clone(), self.pool(key));
        Some(Arc::new(guard))
    }

    fn pool(&self, key: &EndpointKey) -> Pool {
        let trust = match key.tls.clone() {
            Some(tls) => self.route_trusts.get(tls),
            None => Trust::Shared(Arc::clone(&self.trust)),
        };
        let dialer = Dialer::new(key.address.clone(), key.protocol, trust);
        Pool::new(dialer, self.pool.clone(), self.tasks.clone())
    }
}

impl Upstream {
    fn new(
        name: String,
        breaker: BreakerSpec,
        calls: Arc<RequestSeries>,
        settings: &UpstreamSettings,
    ) -> Self {
        let budget = BudgetHandle::new(settings.budget, SystemClock);
        Self {
            operations: settings.operations.get(&name).cloned(),
            name,
            breaker,
            endpoints: EndpointSet::new(balance::Config {
                breaker: with_overrides(settings.breaker, breaker),
                ..balance::Config::default()
            }),
            metadata_by_key: ArcSwap::default(),
            is_weighted: AtomicBool::new(false),
            excluded: ArcSwap::default(),
            hedges: HedgeHandle::new(hedge::Config::default(), budget.clone(), SystemClock),
            keys: KeyGenerator::default(),
            has_quartet_node: AtomicBool::new(false),
            concurrency: PermitCounter::new(settings.max_in_flight),
            calls,
            budget,
            datacenter: None,
            remote: Vec::new(),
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

    /// Records whether a successful response comes from a Quartet node.
    pub(crate) fn record_node_header(&self, headers: &http::HeaderMap) {
        if chassis::find_header(headers, api::headers::NODE).is_some() {
            self.has_quartet_node.store(true, Relaxed);
        }
    }

    /// Returns true if a request for `path` reaches an API of Quartet, although the upstream is not one of
    /// the built-in services. A second gateway also names itself in the responses of its applications.
    pub(crate) fn leads_to_quartet(&self, path: &str) -> bool {
        (self.name == CONSUL_SERVICE || self.has_quartet_node.load(Relaxed))
            && API_PREFIXES.iter().any(|prefix| path.starts_with(prefix))
    }

    /// Acquires a concurrency permit, or returns `None` at the limit.
    pub(crate) fn try_acquire(&self) -> Option<CountedPermit<'_>> {
        self.concurrency.try_enter()
    }

    /// Returns true if an endpoint other than `key` has a breaker that is not open.
    pub(crate) fn has_other_than(&self, key: &EndpointKey) -> bool {
        let set = self.active().endpoints.snapshot();
        set.iter().any(|endpoint| endpoint.key != *key && endpoint.state() != State::Open)
    }

    /// Returns true if any endpoint can take traffic, or `None` if there are no endpoints.
    pub(crate) fn is_available(&self) -> Option<bool> {
        let set = &self.active().endpoints;
        let endpoints = set.snapshot();
        let is_up = |endpoint: &Arc<Endpoint>| {
            matches!(endpoint.state(), State::Closed | State::Ramping)
                && endpoint.is_healthy()
                && set.ejected_for(endpoint).is_none()
        };
        endpoints.iter().next().map(|_| endpoints.iter().any(is_up))
    }

    /// Returns the endpoint with this URL.
    pub(crate) fn endpoint(&self, url: &str) -> Option<Arc<Endpoint>> {
        let endpoints = self.endpoints.snapshot();
        endpoints.iter().find(|endpoint| endpoint.key.address.to_string() == url).cloned()
    }

    /// Returns the endpoints that are Quartet nodes according to their registration or their responses.
    pub(crate) fn quartet_nodes(&self) -> Vec<EndpointKey> {
        let metadata_by_key = self.metadata_by_key.load();
        let mut nodes = Vec::new();
        for endpoint in self.endpoints.snapshot().iter() {
            let metadata = metadata_by_key.get(&endpoint.key);
            let has_identity =
                metadata.is_some_and(|metadata| metadata.identity != ClusterIdentity::default());
            if has_identity || endpoint.value.has_named_node.load(Relaxed) {
                nodes.push(endpoint.key.clone());
            }
        }
        nodes
    }

    /// Returns the endpoints that have a health check, with its settings.
    pub(crate) fn health_checked_endpoints(&self) -> Vec<(Arc<Endpoint>, Arc<HealthCheck>)> {
        let with_check = |endpoint: &Arc<Endpoint>| {
            Some((Arc::clone(endpoint), health_state::check_of(endpoint)?))
        };
        self.endpoints.snapshot().iter().filter_map(with_check).collect()
    }

    /// `previous` is this upstream, or the one that it replaces.
    fn replace(
        &self,
        endpoints: &BTreeMap<EndpointKey, EndpointMetadata>,
        previous: &Self,
        settings: &UpstreamSettings,
    ) {
        self.metadata_by_key.store(Arc::new(endpoints.clone()));
        let data = |key: &EndpointKey| EndpointData::new(key, self, settings);
        let member = |(key, metadata): (&EndpointKey, &EndpointMetadata)| {
            let seed = seed_of(&key.address.authority);
            let is_near = !metadata.is_remote_zone;
            Member { key: key.clone(), weight: metadata.weight, is_near, seed }
        };
        let weights = || endpoints.values().map(|metadata| metadata.weight);
        self.is_weighted.store(weights().min() != weights().max(), Relaxed);
        let check_of = |key: &EndpointKey| endpoints.get(key)?.health_check.as_ref();
        let before = previous.endpoints.snapshot();
        let serving_by_address: BTreeMap<&str, bool> = before
            .iter()
            .map(|old| (old.key.address.authority.as_str(), is_serving(old)))
            .collect();
        let was_serving =
            |key: &EndpointKey| serving_by_address.get(key.address.authority.as_str()).copied();
        let has_serving = endpoints.keys().any(|key| was_serving(key) == Some(true));
        // A new address waits for its first check while another one serves. An address that only has
        // new settings or a new registration stays in or out of use, so that it keeps its sessions.
        let prepare = |new: &Endpoint| {
            let waits = match was_serving(&new.key) {
                Some(was_serving) => !was_serving,
                None => has_serving,
            };
            if waits && check_of(&new.key).is_some() {
                health_state::start_warming(new);
            }
        };
        self.endpoints.replace_with(endpoints.iter().map(member), data, prepare);
        for endpoint in self.endpoints.snapshot().iter() {
            health_state::set_check(endpoint, check_of(&endpoint.key));
        }
    }

    fn sweep(&self) {
        let now = SystemClock.now();
        for endpoint in self.endpoints.snapshot().iter() {
            endpoint.value.pool.sweep(now);
            // Another datacenter is rarely used, so it gets no connections in advance.
            if self.datacenter.is_none()
                && endpoint.state() == State::Closed
                && endpoint.is_healthy()
            {
                endpoint.value.pool.warm();
            }
        }
    }

    fn clear(&self) {
        for endpoint in self.endpoints.snapshot().iter() {
            endpoint.value.pool.clear();
        }
    }

    /// Returns the state for `/v1/upstreams`.
    pub(crate) fn view(&self) -> UpstreamView {
        let metadata_by_key = self.metadata_by_key.load();
        let endpoints = self.endpoints.snapshot();
        let view = |endpoint: &Arc<Endpoint>| {
            let ejected_for = self.endpoints.ejected_for(endpoint);
            view(endpoint, metadata_by_key.get(&endpoint.key), ejected_for)
        };
        let mut views: Vec<_> = endpoints.iter().map(view).collect();
        views.extend(self.excluded.load().iter().map(ExcludedEndpoint::view));
        UpstreamView {
            service: self.name.clone(),
            budget_left: self.budget.left(),
            hedge_after_ms: self.hedges.delay().map(|delay| delay.as_secs_f64() * 1000.0),
            endpoints: views,
        }
    }
}

fn view(
    endpoint: &Endpoint,
    metadata: Option<&EndpointMetadata>,
    ejected_for: Option<Duration>,
) -> EndpointView {
    let data = &endpoint.value;
    let breaker = match endpoint.state() {
        State::Closed => BreakerState::Closed,
        State::Open => BreakerState::Open,
        State::HalfOpen => BreakerState::HalfOpen,
        State::Ramping => BreakerState::Recovering,
    };
    let health = match breaker {
        BreakerState::Closed | BreakerState::Recovering
            if ejected_for.is_none() && endpoint.is_healthy() && !data.node_health.is_ejected() =>
        {
            EndpointHealth::Healthy
        }
        _ => EndpointHealth::Ejected,
    };
    let requests = data.requests.load(Relaxed);
    let latency = endpoint.latency(SystemClock.now()).as_secs_f64() * 1000.0;
    let pool = data.pool.stats();
    EndpointView {
        endpoint: endpoint.key.address.to_string(),
        instance: metadata.and_then(|metadata| metadata.instance.clone()),
        source: metadata.map_or(EndpointSource::Static, |metadata| metadata.source),
        health,
        breaker,
        retry_after_ms: endpoint.retry_after().or(ejected_for).map(|wait| wait.as_millis() as u64),
        in_flight: data.in_flight.load(Relaxed),
        latency_ewma_ms: (requests > 0).then_some((latency * 1000.0).round() / 1000.0),
        requests,
        failures: data.failures.load(Relaxed),
        last_failure: data.last_failure.lock().clone(),
        pool: PoolView {
            open: pool.open as u64,
            idle: pool.idle as u64,
            max: pool.max as u64,
            waiting: pool.waiting as u64,
        },
    }
}

/// All upstreams by name. The map is read on every request and replaced atomically.
pub(crate) struct Upstreams {
    settings: UpstreamSettings,
    by_name: ArcSwap<BTreeMap<String, Arc<Upstream>>>,
    /// Notified when a health check may be due earlier than the checker expects.
    checks_changed: Arc<Notify>,
}

/// The desired state of an upstream.
#[derive(Debug, Default)]
pub(crate) struct UpstreamSpec {
    pub endpoints: BTreeMap<EndpointKey, EndpointMetadata>,
    pub excluded: Vec<ExcludedEndpoint>,
    pub breaker: BreakerSpec,
    /// Every update lists the same datacenters for a service, in the same order.
    pub remote: Vec<failover::RemoteSpec>,
}

impl UpstreamSpec {
    fn has_health_checks(&self) -> bool {
        let remote = self.remote.iter().flat_map(|remote| remote.endpoints.values());
        self.endpoints.values().chain(remote).any(|metadata| metadata.health_check.is_some())
    }
}

/// The desired state of all upstreams, by name.
pub(crate) type UpstreamSpecs = BTreeMap<String, UpstreamSpec>;

impl Upstreams {
    pub(crate) fn new(settings: UpstreamSettings) -> Self {
        Self { settings, by_name: ArcSwap::default(), checks_changed: Arc::default() }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Upstream>> {
        self.by_name.load().get(name).cloned()
    }

    /// Returns `None` if `name` is not one of Quartet's services.
    pub(crate) fn operations(&self, name: &str) -> Option<&ServiceOperations> {
        self.settings.operations.get(name).map(Arc::as_ref)
    }

    /// Returns the tracker for background tasks.
    pub(crate) fn tasks(&self) -> &Tasks {
        &self.settings.tasks
    }

    /// Creates a connection pool that belongs to no upstream.
    pub(crate) fn new_pool(&self, key: &EndpointKey) -> Pool {
        self.settings.pool(key)
    }

    pub(crate) fn all(&self) -> Vec<Arc<Upstream>> {
        self.by_name.load().values().cloned().collect()
    }

    /// Like [`Self::all`], with each upstream followed by its non-empty remote upstreams.
    pub(crate) fn all_with_remote(&self) -> Vec<Arc<Upstream>> {
        let mut all = Vec::new();
        for upstream in self.by_name.load().values() {
            all.push(Arc::clone(upstream));
            let has_endpoints = |remote: &&Arc<Upstream>| !remote.metadata_by_key.load().is_empty();
            all.extend(upstream.remote.iter().filter(has_endpoints).cloned());
        }
        all
    }

    /// Returns the response of `GET /v1/upstreams`.
    pub(crate) fn view(&self) -> UpstreamList {
        UpstreamList {
            upstreams: self.all_with_remote().iter().map(|upstream| upstream.view()).collect(),
        }
    }

    /// Replaces the upstreams. Requests in flight finish on the endpoints that they hold.
    ///
    /// Only the discovery task calls this, so updates never race.
    pub(crate) fn replace(&self, specs: &UpstreamSpecs) {
        let existing = self.by_name.load_full();
        let names = existing.keys().chain(specs.keys()).cloned().collect();
        self.update(&names, specs);
    }

    /// Like [`Self::replace`], for the upstreams in `names`. One that has no spec is deleted.
    pub(crate) fn update(&self, names: &BTreeSet<String>, specs: &UpstreamSpecs) {
        let existing = self.by_name.load_full();
        // The map is copied only if an upstream is added, replaced or deleted.
        let mut next = Arc::clone(&existing);
        for name in names {
            let previous = existing.get(name);
            if let Some(spec) = specs.get(name) {
                let upstream = self.apply_spec(name, spec, previous);
                if previous.is_none_or(|previous| !Arc::ptr_eq(previous, &upstream)) {
                    Arc::make_mut(&mut next).insert(name.clone(), upstream);
                }
            } else if let Some(deleted) = previous {
                deleted.calls.retire();
                Arc::make_mut(&mut next).remove(name);
            }
        }
        self.by_name.store(next);
        if specs.values().any(UpstreamSpec::has_health_checks) {
            self.checks_changed.notify_one();
        }
    }

    /// Returns `previous` with the endpoints of `spec`, or the upstream that replaces it.
    fn apply_spec(
        &self,
        name: &str,
        spec: &UpstreamSpec,
        previous: Option<&Arc<Upstream>>,
    ) -> Arc<Upstream> {
        let UpstreamSpec { endpoints, excluded, breaker, remote } = spec;
        let upstream = match previous {
            Some(previous) if previous.breaker == *breaker => Arc::clone(previous),
            // New breaker settings reset everything but the metrics.
            _ => {
                let calls =
                    previous.map(|previous| Arc::clone(&previous.calls)).unwrap_or_default();
                let upstream = Upstream::new(name.to_owned(), *breaker, calls, &self.settings);
                Arc::new(upstream.with_remote(remote, &self.settings))
            }
        };
        for (upstream, spec) in upstream.remote.iter().zip(remote) {
            upstream.replace(&spec.endpoints, upstream, &self.settings);
        }
        upstream.replace(endpoints, previous.unwrap_or(&upstream), &self.settings);
        upstream.excluded.store(Arc::new(excluded.clone()));
        upstream
    }

    /// Closes idle connections, and preconnects to healthy endpoints.
    pub(crate) fn sweep(&self) {
        for upstream in self.all_with_remote() {
            upstream.sweep();
        }
    }

    /// Closes every connection that is not in use.
    pub(crate) fn clear(&self) {
        for upstream in self.all_with_remote() {
            upstream.clear();
        }
    }
}

/// Applies a route's breaker overrides to the gateway's settings.
fn with_overrides(settings: breaker::Config, policy: BreakerSpec) -> breaker::Config {
    let duration = |ms: Option<u64>, default| ms.map_or(default, Duration::from_millis);
    let permille = |percent: Option<u32>, default| {
        percent.map_or(default, |percent| percent.saturating_mul(10))
    };
    let open_max = duration(policy.open_max_ms, settings.open_max);
    // If the two limits conflict, the one that the route sets wins.
    let open_min = match policy.open_min_ms {
        Some(ms) => Duration::from_millis(ms),
        None if policy.open_max_ms.is_some() => settings.open_min.min(open_max),
        None => settings.open_min,
    };
    breaker::Config {
        consecutive_failures: policy.consecutive_failures.unwrap_or(settings.consecutive_failures),
        failure_permille: permille(policy.failure_percent, settings.failure_permille),
        min_volume: policy.min_volume.unwrap_or(settings.min_volume),
        slow_after: duration(policy.slow_after_ms, settings.slow_after),
        slow_permille: permille(policy.slow_percent, settings.slow_permille),
        open_min,
        open_max: open_max.max(open_min),
        ramp: duration(policy.ramp_ms, settings.ramp),
        ..settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Breaker;

    #[test]
    fn route_override_of_one_open_limit_adjusts_other() {
        let settings = Breaker::default().settings();
        let open = |policy: &str| {
            let config = with_overrides(settings, serde_json::from_str(policy).unwrap());
            (config.open_min.as_millis(), config.open_max.as_millis())
        };
        assert_eq!(open("{}"), (1_000, 2_500));
        assert_eq!(open(r#"{"open_max_ms":100}"#), (100, 100));
        assert_eq!(open(r#"{"open_min_ms":9000}"#), (9_000, 9_000));
    }
}
