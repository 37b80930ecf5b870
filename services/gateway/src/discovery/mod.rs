//! Keeps the upstreams and the route table up to date.
//!
//! One task owns the change: it takes the configured endpoints, the coordinator's registrations
//! and the user routes, and swaps in what follows from them. When the coordinator is away the
//! last known registrations stay in use.

pub(crate) mod clusters;
pub(crate) mod disk_cache;
pub(crate) mod dns;
pub(crate) mod staleness;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::coordinator::InstanceStatus;
use api::gateway::{BreakerSpec, EndpointSource, HEALTH_PATH, PROTOCOL, Protocol, RouteSpec, ZONE};
use chassis::ServiceConfig as _;
use client::etcd::{ClusterIdentity, Instance, Services};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, Endpoints};
use crate::discovery::clusters::ClusterFilter;
use crate::discovery::dns::{Addresses, Names};
use crate::gateway::Gateway;
use crate::limits::shared_limits::{self, Shares};
use crate::routing::registry::Documents;
use crate::routing::routes_file::Known;
use crate::routing::table::{SERVICES, Table, own_upstream};
use crate::upstream::address::{Address, InvalidEndpoint, address_of, name_of};
use crate::upstream::{EndpointKey, Members, Origin, Wanted};

/// How often unused connections are looked at.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// What the upstreams follow from.
pub(crate) struct Sources {
    /// From the configuration, by service.
    pub configured: BTreeMap<String, Fixed>,
    /// From the coordinator; `None` without one.
    pub services: Option<watch::Receiver<Arc<Services>>>,
    pub routes: watch::Receiver<Arc<Documents<RouteSpec>>>,
    pub file: watch::Receiver<Arc<Known>>,
    pub names: Names,
    /// Where this gateway is.
    pub zone: String,
    pub shares: Shares,
    pub clusters: ClusterFilter,
}

/// Endpoints by hand.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fixed {
    pub addresses: Vec<Address>,
    /// Whose addresses are endpoints, too.
    pub name: Option<Address>,
    pub protocol: Protocol,
    pub health_path: Option<String>,
    pub breaker: BreakerSpec,
}

impl Fixed {
    /// As they were written.
    ///
    /// # Errors
    ///
    /// When one is no endpoint, or the path is none.
    pub(crate) fn of(written: &Endpoints) -> Result<Self, InvalidEndpoint> {
        let addresses =
            written.endpoints.iter().map(|url| address_of(url)).collect::<Result<_, _>>()?;
        let health_path = Some(written.health_path.clone()).filter(|path| !path.is_empty());
        if health_path.as_ref().is_some_and(|path| !path.starts_with('/')) {
            return Err(InvalidEndpoint::HealthPath);
        }
        let name = Some(written.dns.as_str()).filter(|name| !name.is_empty());
        let name = name.map(name_of).transpose()?;
        let (protocol, breaker) = (written.protocol, BreakerSpec::default());
        Ok(Self { addresses, name, protocol, health_path, breaker })
    }

    /// Those of a route that names its own.
    fn of_route(spec: &RouteSpec) -> Option<Self> {
        if spec.endpoints.is_empty() && spec.dns.is_none() {
            return None;
        }
        let addresses = spec.endpoints.iter().filter_map(|url| address_of(url).ok()).collect();
        let name = spec.dns.as_deref().and_then(|name| name_of(name).ok());
        let (protocol, health_path) = (spec.protocol, spec.health_path.clone());
        let breaker = spec.policy.breaker.unwrap_or_default();
        Some(Self { addresses, name, protocol, health_path, breaker })
    }

    fn endpoints(&self, known: &Addresses) -> Vec<(EndpointKey, Origin)> {
        let named = self.name.iter().flat_map(|name| {
            let found = known.get(&name.authority).into_iter().flatten();
            found.map(|found| Address { authority: found.clone(), tls: name.tls.clone() })
        });
        let endpoints = self.addresses.iter().cloned().chain(named).enumerate();
        let endpoints = endpoints.map(|(position, address)| {
            let key = EndpointKey { address, protocol: self.protocol, incarnation: 0 };
            let health_path = self.health_path.clone();
            let (source, instance) = (EndpointSource::Static, None);
            let identity = ClusterIdentity::default();
            (key, Origin { source, instance, health_path, is_far: false, position, identity })
        });
        endpoints.collect()
    }
}

/// Runs until `stop`.
pub(crate) async fn run(gateway: Gateway, mut sources: Sources, stop: CancellationToken) {
    let mut sweep = tokio::time::interval(SWEEP_EVERY);
    sweep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut round = tokio::time::interval(shared_limits::ROUND);
    round.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        sources.apply(&gateway);
        loop {
            tokio::select! {
                () = stop.cancelled() => return gateway.upstreams().clear(),
                _ = sweep.tick() => gateway.upstreams().sweep(),
                _ = round.tick() => sources.share(&gateway, true),
                () = changed(sources.shares.said.as_mut()) => sources.share(&gateway, false),
                () = changed(sources.services.as_mut()) => break,
                () = changed(Some(&mut sources.routes)) => break,
                () = changed(Some(&mut sources.file)) => break,
                () = changed(Some(&mut sources.names.found)) => break,
                () = sources.clusters.changed() => break,
            }
        }
    }
}

/// Waits for a change; forever when there is nobody who could make one.
pub(crate) async fn changed<T>(source: Option<&mut watch::Receiver<T>>) {
    if let Some(source) = source
        && source.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

impl Sources {
    /// Makes the gateway what the sources say now.
    pub(crate) fn apply(&mut self, gateway: &Gateway) {
        let stored = self.routes.borrow_and_update().clone();
        let file = self.file.borrow_and_update().clone();
        let routes = with_those_of(&file, &stored.entries);
        let services = self.services.as_mut().map(|watch| watch.borrow_and_update().clone());
        let configured = || self.configured.iter().chain(&file.upstreams);
        let own: BTreeMap<String, Fixed> = routes
            .iter()
            .filter_map(|(name, spec)| Some((own_upstream(name), Fixed::of_route(spec)?)))
            .collect();
        let fixed = || configured().chain(&own);
        self.names
            .want(fixed().filter_map(|(_, fixed)| Some(fixed.name.clone()?.authority)).collect());
        let addresses = self.names.found.borrow_and_update().clone();
        let mut wanted = wanted(fixed(), (services.as_deref(), &self.zone), &addresses);
        self.clusters.apply(&mut wanted);
        gateway.upstreams().replace(&wanted);
        let has_answered = |services: &Arc<Services>| services.revision > 0 && stored.revision > 0;
        let mut table = Table::new(&gateway.shared.table.load(), &routes);
        table.is_partial = !services.as_ref().is_none_or(has_answered);
        self.shares.apply(&table, &gateways(services.as_deref()), false);
        gateway.shared.table.load().retire_deleted(&table);
        gateway.shared.table.store(Arc::new(table));
    }

    /// Works out which part of shared limits is this gateway's.
    fn share(&mut self, gateway: &Gateway, ends_round: bool) {
        let services = self.services.as_ref().map(|watch| watch.borrow().clone());
        let gateways = gateways(services.as_deref());
        self.shares.apply(&gateway.shared.table.load(), &gateways, ends_round);
    }
}

/// All routes: those of the file in place of others with the same names.
fn with_those_of<'a>(
    file: &Known,
    stored: &'a BTreeMap<String, RouteSpec>,
) -> Cow<'a, BTreeMap<String, RouteSpec>> {
    if file.routes.is_empty() {
        return Cow::Borrowed(stored);
    }
    let mut routes = stored.clone();
    routes.extend(file.routes.clone());
    Cow::Owned(routes)
}

/// The endpoints of every upstream.
fn wanted<'a>(
    configured: impl Iterator<Item = (&'a String, &'a Fixed)>,
    (services, zone): (Option<&Services>, &str),
    addresses: &Addresses,
) -> Wanted {
    let mut wanted: Wanted =
        SERVICES.into_iter().map(|service| (service.to_owned(), Members::default())).collect();
    for (service, fixed) in configured {
        let members = wanted.entry(service.clone()).or_default();
        members.endpoints.extend(fixed.endpoints(addresses));
        members.breaker = fixed.breaker;
    }
    for (service, instances) in services.into_iter().flat_map(|known| &known.services) {
        let endpoints = &mut wanted.entry(service.clone()).or_default().endpoints;
        for (name, instance) in usable(instances) {
            let Some((key, origin)) = discovered(name, instance, zone) else { continue };
            // The same address by hand and by registration is one endpoint.
            if !endpoints.keys().any(|known| known.address.authority == key.address.authority) {
                endpoints.insert(key, origin);
            }
        }
    }
    wanted
}

/// The names of those that are registered.
fn gateways(services: Option<&Services>) -> Vec<&str> {
    let registered = services.and_then(|known| known.services.get(Config::SERVICE));
    let usable = registered.into_iter().flat_map(usable);
    usable.map(|(name, _)| name.as_str()).collect()
}

/// The instances whose check does not fail; all of them if it fails for more than half, because a checker
/// may be wrong, and the few could not do the work of all.
fn usable(instances: &BTreeMap<String, Instance>) -> Vec<(&String, &Instance)> {
    let is_well = |instance: &Instance| instance.value.status != Some(InstanceStatus::Failing);
    let well = instances.values().filter(|instance| is_well(instance)).count();
    let all = well * 2 < instances.len();
    instances.iter().filter(|(_, instance)| all || is_well(instance)).collect()
}

fn discovered(name: &str, instance: &Instance, zone: &str) -> Option<(EndpointKey, Origin)> {
    let address = address_of(instance.url.as_str()).ok()?;
    let is_http2 = instance.value.meta.get(PROTOCOL).is_some_and(|protocol| protocol == "http2");
    let protocol = if is_http2 { Protocol::Http2 } else { Protocol::Http1 };
    let key = EndpointKey { address, protocol, incarnation: instance.revision };
    let health_path = instance.value.meta.get(HEALTH_PATH).filter(|path| path.starts_with('/'));
    let origin = Origin {
        source: EndpointSource::Discovered,
        instance: Some(name.to_owned()),
        health_path: health_path.cloned(),
        is_far: instance.value.meta.get(ZONE).is_some_and(|its| !zone.is_empty() && its != zone),
        position: 0,
        identity: ClusterIdentity::from_meta(&instance.value.meta),
    };
    Some((key, origin))
}
