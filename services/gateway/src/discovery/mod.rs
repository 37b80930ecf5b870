//! Service discovery: keeps the upstreams and the route table up to date.
//!
//! A single task merges the static endpoints, the [`dns`] results, the coordinator's registrations
//! (also those of other [`datacenters`]) and the user routes, and swaps in the result. A changed
//! registration rebuilds only the upstream of its service. While the
//! coordinator is unavailable, the last known state stays in use ([`disk_cache`], [`staleness`]).

pub(crate) mod clusters;
pub(crate) mod datacenters;
pub(crate) mod disk_cache;
pub(crate) mod dns;
mod instances;
pub(crate) mod operations;
pub(crate) mod staleness;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::gateway::latest::RouteSpec;
use api::gateway::{ADMIN_URL, EndpointSource, HEALTH_PATH, PROTOCOL, Protocol, ZONE};
use chassis::ServiceSettings as _;
use client::etcd::{ChangedKeys, ClusterIdentity, Services, Snapshot};
use erased::{InsertEach as _, SortErased as _};
use telemetry::metrics::{Counter, Registry};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::clusters::ClusterFilter;
use self::datacenters::Datacenters;
use self::dns::DnsResolver;
use self::instances::{Routable, routable};
use crate::config::Settings;
use crate::gateway::Gateway;
use crate::limits::shared_limits::{self, SharedLimits, Trigger};
use crate::routing::patterns;
use crate::routing::registry::Documents;
use crate::routing::routes_file::FileContents;
use crate::routing::table::{RouteTable, SERVICES, route_of_upstream, route_upstream};
use crate::upstream::address::{Addresses, parse_url};
use crate::upstream::health_check::HealthCheck;
use crate::upstream::static_endpoints::StaticEndpoints;
use crate::upstream::{EndpointKey, EndpointMetadata, UpstreamSpec, UpstreamSpecs};

/// Interval between sweeps for idle connections and for signing keys that are due for a refresh.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The inputs from which the upstreams and the route table are derived.
pub(crate) struct Sources {
    /// Static endpoints from the configuration, by service.
    pub configured: BTreeMap<String, StaticEndpoints>,
    /// Registered instances; `None` without a coordinator.
    pub services: Option<watch::Receiver<Arc<Services>>>,
    /// The names in `services` whose upstreams are outdated.
    pub changed_services: Option<ChangedKeys<String>>,
    pub upstream_updates: Counter,
    /// The keys from which `services` is decoded.
    pub registrations: Option<watch::Receiver<Arc<Snapshot>>>,
    pub routes: watch::Receiver<Arc<Documents<RouteSpec>>>,
    pub are_sites_loaded: watch::Receiver<bool>,
    /// The stored routes that the route table contains.
    pub applied_routes: Arc<Documents<RouteSpec>>,
    /// The revision of `applied_routes`.
    pub applied_revision: watch::Sender<i64>,
    pub file: watch::Receiver<Arc<FileContents>>,
    pub dns: DnsResolver,
    /// The zone of this gateway.
    pub zone: String,
    pub shares: SharedLimits,
    pub clusters: ClusterFilter,
    pub datacenters: Datacenters,
}

/// Registers the metric for [`Sources::upstream_updates`].
pub(crate) fn update_counter(metrics: &Registry) -> Counter {
    let help = "Upstreams that were rebuilt because their instances or the routes changed";
    metrics.counter("gateway_upstream_updates", help)
}

/// Applies every change of the sources until `stop` is cancelled.
pub(crate) async fn run(gateway: Gateway, mut sources: Sources, stop: CancellationToken) {
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    sweep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut round = tokio::time::interval(shared_limits::ROUND_INTERVAL);
    round.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        sources.apply(&gateway);
        loop {
            tokio::select! {
                () = stop.cancelled() => return gateway.upstreams().clear(),
                _ = sweep.tick() => {
                    gateway.upstreams().sweep();
                    gateway.shared.table.load().sweep();
                    gateway.shared.key_caches.maintain();
                }
                _ = round.tick() => sources.update_shares(&gateway, Trigger::EndOfRound),
                () = changed(sources.shares.published.as_mut()) => sources.update_shares(&gateway, Trigger::Change),
                () = changed(sources.services.as_mut()) => sources.apply_registrations(&gateway),
                () = changed(Some(&mut sources.routes)) => break,
                () = changed(Some(&mut sources.are_sites_loaded)) => break,
                () = changed(Some(&mut sources.file)) => break,
                () = changed(Some(&mut sources.dns.found)) => break,
                () = sources.clusters.changed() => break,
                () = sources.datacenters.changed() => sources.apply_registrations(&gateway),
            }
        }
    }
}

/// Waits for a change. Never completes if the source is absent or closed.
pub(crate) async fn changed<T>(source: Option<&mut watch::Receiver<T>>) {
    if let Some(source) = source
        && source.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

impl Sources {
    /// Rebuilds the gateway's upstreams and route table from the current sources.
    pub(crate) fn apply(&mut self, gateway: &Gateway) {
        // The registries are read after this, so their changes up to here are applied.
        self.take_changed_services();
        let stored = self.stored_routes();
        let file = self.file.borrow_and_update().clone();
        let routes = patterns::correct(merge_routes(&file, &stored.entries));
        let services = self.services();
        let configured = || self.configured.iter().chain(&file.upstreams);
        let route_endpoints: BTreeMap<String, StaticEndpoints> = routes
            .iter()
            .filter_map(|(name, spec)| {
                Some((route_upstream(name), StaticEndpoints::of_route(spec)?))
            })
            .insert_each();
        let statics = || configured().chain(&route_endpoints);
        self.dns.set_names(
            statics().filter_map(|(_, statics)| Some(statics.name.clone()?.authority)).collect(),
        );
        let addresses = self.dns.found.borrow_and_update().clone();
        let mut specs = static_specs(statics(), &addresses);
        let registrations = self.registrations();
        for (service, instances) in services.iter().flat_map(|registry| &registry.services) {
            let endpoints = &mut specs.entry(service.clone()).or_default().endpoints;
            add_instances(endpoints, routable(service, instances, &registrations), &self.zone);
        }
        self.clusters.apply(&mut specs);
        let remote = self.datacenters.registries(services.as_deref());
        remote.add_all(&mut specs);
        self.upstream_updates.add(specs.len() as u64);
        gateway.upstreams().replace(&specs);
        let is_loaded = |services: &Arc<Services>| services.revision > 0 && stored.revision > 0;
        let mut table = RouteTable::new(&gateway.shared.table.load(), &routes);
        table.file_access = Arc::clone(&file.file_access);
        table.is_loading = !services.as_ref().is_none_or(is_loaded);
        self.shares.apply(
            table.quota_shares(),
            &gateways(services.as_deref(), &registrations),
            Trigger::Change,
        );
        // The previous table still holds its key caches, so a changed route takes them over.
        for auth in table.routes().iter().filter_map(|route| route.auth.as_ref()) {
            auth.prefetch_keys(&gateway.shared.key_caches, gateway.upstreams());
        }
        gateway.shared.table.load().retire_deleted(&table);
        gateway.shared.table.store(Arc::new(table));
        self.applied_revision.send_replace(stored.revision);
    }

    /// Returns the stored routes to serve. They wait for the sites, which may require HTTPS. Routes
    /// from the disk cache do not, because the cached sites are already in effect.
    fn stored_routes(&mut self) -> Arc<Documents<RouteSpec>> {
        let latest = self.routes.borrow_and_update().clone();
        if *self.are_sites_loaded.borrow_and_update() || !latest.connected {
            self.applied_routes = latest;
        }
        Arc::clone(&self.applied_routes)
    }

    /// Rebuilds the upstreams of the services whose registrations have changed.
    fn apply_registrations(&mut self, gateway: &Gateway) {
        // The cluster filter, the shared limits or the routes depend on these.
        let affects_others = |name: &String| {
            SERVICES.contains(&name.as_str())
                || name == Settings::SERVICE
                || route_of_upstream(name).is_some()
        };
        match self.take_changed_services() {
            Some(names) if !names.iter().any(affects_others) => {
                self.upstream_updates.add(names.len() as u64);
                let specs = self.specs_of(&names);
                gateway.upstreams().update(&names, &specs);
            }
            _ => self.apply(gateway),
        }
    }

    /// Returns the services that have changed in any datacenter, or `None` if all may have.
    fn take_changed_services(&self) -> Option<BTreeSet<String>> {
        let mut names = Some(BTreeSet::new());
        for changes in self.changed_services.iter().chain(self.datacenters.changed_services()) {
            match (changes.take(), &mut names) {
                (Some(changed), Some(names)) => names.extend(changed),
                _ => names = None,
            }
        }
        names
    }

    /// Returns the upstreams of these services. One without any source is left out.
    fn specs_of(&self, names: &BTreeSet<String>) -> UpstreamSpecs {
        let file = self.file.borrow().clone();
        let addresses = self.dns.found.borrow().clone();
        let services = self.services();
        let registrations = self.registrations();
        let remote = self.datacenters.registries(services.as_deref());
        let mut specs = UpstreamSpecs::new();
        for name in names {
            for statics in self.configured.get(name).into_iter().chain(file.upstreams.get(name)) {
                add_statics(specs.entry(name.clone()).or_default(), statics, &addresses);
            }
            if let Some(instances) = services.as_ref().and_then(|local| local.services.get(name)) {
                let endpoints = &mut specs.entry(name.clone()).or_default().endpoints;
                add_instances(endpoints, routable(name, instances, &registrations), &self.zone);
            }
            remote.add_service(&mut specs, name);
        }
        specs
    }

    fn services(&self) -> Option<Arc<Services>> {
        self.services.as_ref().map(|watch| watch.borrow().clone())
    }

    fn registrations(&self) -> Arc<Snapshot> {
        self.registrations.as_ref().map(|watch| watch.borrow().clone()).unwrap_or_default()
    }

    /// Recomputes this gateway's share of each global rate limit.
    fn update_shares(&mut self, gateway: &Gateway, trigger: Trigger) {
        let services = self.services();
        let registrations = self.registrations();
        let gateways = gateways(services.as_deref(), &registrations);
        self.shares.apply(gateway.shared.table.load().quota_shares(), &gateways, trigger);
    }
}

/// Merges the routes. A route in the file overrides a stored route of the same name.
fn merge_routes<'a>(
    file: &FileContents,
    stored: &'a BTreeMap<String, RouteSpec>,
) -> Cow<'a, BTreeMap<String, RouteSpec>> {
    if file.routes.is_empty() {
        return Cow::Borrowed(stored);
    }
    let mut routes = stored.clone();
    routes.extend(file.routes.clone());
    Cow::Owned(routes)
}

/// Returns the upstreams with their static endpoints.
fn static_specs<'a>(
    configured: impl Iterator<Item = (&'a String, &'a StaticEndpoints)>,
    addresses: &Addresses,
) -> UpstreamSpecs {
    let mut specs: UpstreamSpecs =
        SERVICES.into_iter().map(|service| (service.to_owned(), UpstreamSpec::default())).collect();
    for (service, statics) in configured {
        add_statics(specs.entry(service.clone()).or_default(), statics, addresses);
    }
    specs
}

fn add_statics(spec: &mut UpstreamSpec, statics: &StaticEndpoints, addresses: &Addresses) {
    spec.endpoints.extend(statics.endpoints(addresses));
    spec.breaker = statics.breaker;
}

/// Adds the instances of one service to its endpoints.
fn add_instances(
    endpoints: &mut BTreeMap<EndpointKey, EndpointMetadata>,
    mut instances: Vec<Routable<'_>>,
    zone: &str,
) {
    // An address that is both static and registered, or registered twice, counts as one endpoint.
    let mut authorities: BTreeSet<_> =
        endpoints.keys().map(|key| key.address.authority.clone()).collect();
    // Of two registrations of one address, the one that is not failing wins.
    instances.sort_erased_by_key(Routable::is_failing);
    for (key, metadata) in instances.into_iter().filter_map(|instance| discovered(instance, zone)) {
        if authorities.insert(key.address.authority.clone()) {
            endpoints.insert(key, metadata);
        }
    }
}

/// Returns the names of the registered gateways.
fn gateways<'a>(services: Option<&'a Services>, registrations: &Snapshot) -> Vec<&'a str> {
    let registered = services.and_then(|registry| registry.services.get(Settings::SERVICE));
    let routable =
        registered.map(|instances| routable(Settings::SERVICE, instances, registrations));
    routable.into_iter().flatten().map(|instance| instance.name).collect()
}

fn discovered(routable: Routable<'_>, zone: &str) -> Option<(EndpointKey, EndpointMetadata)> {
    let Routable { name, instance, weight } = routable;
    // The API and the probes of a gateway with an admin listener are not at its registered address.
    let url = instance.value.meta.get(ADMIN_URL).map_or(instance.url.as_str(), String::as_str);
    let address = parse_url(url).ok()?;
    let is_http2 = instance.value.meta.get(PROTOCOL).is_some_and(|protocol| protocol == "http2");
    let protocol = if is_http2 { Protocol::Http2 } else { Protocol::Http1 };
    let key = EndpointKey {
        incarnation: instance.revision,
        is_failing: routable.is_failing(),
        ..EndpointKey::new(address, protocol)
    };
    let health_path = instance.value.meta.get(HEALTH_PATH).filter(|path| path.starts_with('/'));
    let metadata = EndpointMetadata {
        source: EndpointSource::Discovered,
        instance: Some(name.to_owned()),
        health_check: health_path.map(|path| Arc::new(HealthCheck::of_path(path))),
        is_remote_zone: instance
            .value
            .meta
            .get(ZONE)
            .is_some_and(|other| !zone.is_empty() && other != zone),
        position: 0,
        weight,
        identity: ClusterIdentity::from_meta(&instance.value.meta),
    };
    Some((key, metadata))
}
