//! Discovers the instances in other datacenters to which services can fail over.
//!
//! Each datacenter has its own watch, and nothing waits for it. While its coordinators are
//! unreachable, its last known instances stay in use.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::coordinator::SERVICE_PREFIX;
use chassis::{Context, StartError};
use client::etcd::{ChangedKeys, Discovery, Mirror, Services};
use futures_util::future::select_all;
use tokio::sync::watch;

use super::{add_instances, changed, routable};
use crate::config::Settings;
use crate::failover_settings::FailoverSettings;
use crate::upstream::failover::RemoteSpec;
use crate::upstream::{UpstreamSpec, UpstreamSpecs};

type Registries = BTreeMap<String, watch::Receiver<Arc<Services>>>;

/// The service registries of the other datacenters.
pub(crate) struct Datacenters {
    settings: FailoverSettings,
    registries: Registries,
    /// The keys from which each registry is decoded.
    mirrors: BTreeMap<String, Mirror>,
    changed_services: Vec<ChangedKeys<String>>,
}

/// The registries of the other datacenters at one time.
pub(crate) struct RemoteRegistries<'a> {
    datacenters: &'a Datacenters,
    current: BTreeMap<&'a String, Arc<Services>>,
}

impl Datacenters {
    /// Starts watching every datacenter that a service fails over to.
    pub(crate) fn start(context: &Context<Settings>) -> Result<Self, StartError> {
        let settings = context.config.failover.resolved().map_err(StartError::new)?;
        let mut registries = Registries::new();
        let mut mirrors = BTreeMap::new();
        let mut changed_services = Vec::new();
        for (name, datacenter) in settings.used_datacenters() {
            let connection = datacenter.connection(&context.config.base.coordinator);
            let etcd = connection.client(context).map_err(|error| {
                StartError::with_source(format!("failover.datacenters.{name}"), error)
            })?;
            let Some(etcd) = etcd else { continue };
            let mirror = Mirror::start(etcd, SERVICE_PREFIX, &context.tasks, context.stop.clone());
            let discovery = Discovery::of(&mirror, &context.tasks, context.stop.clone());
            mirrors.insert(name.clone(), mirror);
            registries.insert(name.clone(), discovery.watch());
            changed_services.push(discovery.changed_services());
        }
        if !registries.is_empty() {
            report_connections(&registries, context);
        }
        Ok(Self { settings, registries, mirrors, changed_services })
    }

    /// Waits until a registry changes.
    pub(crate) async fn changed(&mut self) {
        if self.registries.is_empty() {
            return std::future::pending().await;
        }
        let mut changes = Vec::new();
        for registry in self.registries.values_mut() {
            changes.push(Box::pin(changed(Some(registry))));
        }
        select_all(changes).await;
    }

    /// Returns the changed services of each registry.
    pub(crate) fn changed_services(&self) -> &[ChangedKeys<String>] {
        &self.changed_services
    }

    /// Returns the current registries.
    ///
    /// `local` is the local registry, if there is a coordinator. Until it is loaded, a service may
    /// have healthy local instances that are not known yet, so the others count as empty.
    pub(crate) fn registries(&self, local: Option<&Services>) -> RemoteRegistries<'_> {
        let mut current = BTreeMap::new();
        if local.is_none_or(|local| local.revision > 0) {
            for (name, registry) in &self.registries {
                current.insert(name, registry.borrow().clone());
            }
        }
        RemoteRegistries { datacenters: self, current }
    }
}

impl RemoteRegistries<'_> {
    /// Adds the remote endpoints to `specs`, including services that have no local instance.
    pub(crate) fn add_all(&self, specs: &mut UpstreamSpecs) {
        for service in self.current.values().flat_map(|registry| registry.services.keys()) {
            if self.has_instances(service) {
                specs.entry(service.clone()).or_default();
            }
        }
        for (service, spec) in specs {
            self.add_endpoints(spec, service);
        }
    }

    /// Like [`add_all`](Self::add_all), for one service.
    pub(crate) fn add_service(&self, specs: &mut UpstreamSpecs, service: &str) {
        if specs.contains_key(service) || self.has_instances(service) {
            self.add_endpoints(specs.entry(service.to_owned()).or_default(), service);
        }
    }

    /// Returns true if the service is registered in a datacenter that it fails over to.
    fn has_instances(&self, service: &str) -> bool {
        let datacenters = self.datacenters.settings.datacenters_of(service).iter();
        let mut registries = datacenters.filter_map(|datacenter| self.current.get(datacenter));
        registries.any(|registry| registry.services.contains_key(service))
    }

    fn add_endpoints(&self, spec: &mut UpstreamSpec, service: &str) {
        for datacenter in self.datacenters.settings.datacenters_of(service) {
            let mut endpoints = BTreeMap::new();
            let registry = self.current.get(datacenter);
            if let Some(instances) = registry.and_then(|registry| registry.services.get(service)) {
                let registrations = self.datacenters.mirrors[datacenter].snapshot();
                // Zone names have no meaning across datacenters.
                add_instances(&mut endpoints, routable(service, instances, &registrations), "");
            }
            spec.remote.push(RemoteSpec { datacenter: datacenter.clone(), endpoints });
        }
    }
}

/// Adds a metric and a notice, which does not affect readiness, for the state of the watches.
fn report_connections(registries: &Registries, context: &Context<Settings>) {
    let help =
        "1 while the gateway watches the service registry of another datacenter, otherwise 0";
    let gauges = context.metrics.gauges("gateway_datacenter_connected", help, &["datacenter"]);
    let watched = registries.clone();
    context.metrics.before_encoding(move || {
        for (name, registry) in &watched {
            gauges.with(&[name]).set_count(registry.borrow().connected.into());
        }
    });
    let watched = registries.clone();
    context.health.notice("datacenters", move || {
        let lost = watched.iter().filter(|(_, registry)| !registry.borrow().connected);
        let names: Vec<&str> = lost.map(|(name, _)| name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(format!(
            "cannot watch the service registry of {}; failover uses the last known instances; \
             check the endpoints and tokens in failover.datacenters",
            names.join(", ")
        ))
    });
}
