//! Restricts the coordinator, broker and replica upstreams to one cluster each.
//!
//! Registration rejects most conflicts, but an endpoint can also be configured statically or
//! registered by hand. The gateway therefore queries the endpoints for their identity ([`probe`])
//! and excludes those that conflict with the cluster it serves ([`select`]). Excluded endpoints and
//! rejected nodes are listed in `/v1/upstreams` as ejected.

mod probe;
mod select;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::gateway::EndpointSource;
use chassis::{Context, ServiceSettings as _};
use client::etcd::{ClusterIdentity, ClusterKeys, ClusterRecord, RejectionKind, Snapshot};
use telemetry::metrics::{Family, Gauge};
use tokio::sync::watch;

use crate::config::Settings;
use crate::discovery::changed;
use crate::routing::table::SERVICES;
use crate::upstream::{EndpointKey, ExcludedEndpoint, UpstreamSpec, UpstreamSpecs};
use probe::{Observations, Targets};
use select::{Candidate, Exclusion};

pub(crate) use probe::Prober;

/// Removes the endpoints of conflicting clusters from the upstreams, and reports them.
pub(crate) struct ClusterFilter {
    /// Cluster records and rejections; `None` without a coordinator.
    keys: Option<watch::Receiver<Arc<Snapshot>>>,
    targets: watch::Sender<Targets>,
    observations: watch::Receiver<Observations>,
    served: BTreeMap<&'static str, ServedClusters>,
    /// Descriptions of the current conflicts.
    conflicts: watch::Sender<BTreeSet<String>>,
    gauges: Family<Gauge>,
}

/// The clusters that received a service's traffic after the last update.
#[derive(Default)]
struct ServedClusters {
    clusters: Vec<ClusterIdentity>,
    /// The only endpoint, which was not probed because there was nothing to compare it with.
    unprobed: Option<EndpointKey>,
}

impl ClusterFilter {
    /// Returns the filter and the prober that it depends on, which the caller must run.
    pub(crate) fn new(
        keys: Option<watch::Receiver<Arc<Snapshot>>>,
        context: &Context<Settings>,
    ) -> (Self, Prober) {
        let targets = watch::Sender::default();
        let prober = Prober::new(targets.subscribe());
        let (conflicts, current) = watch::channel(BTreeSet::<String>::new());
        context.health.notice("clusters", move || {
            let conflicts: Vec<String> = current.borrow().iter().cloned().collect();
            if conflicts.is_empty() { Ok(()) } else { Err(conflicts.join("; ")) }
        });
        let help =
            "Nodes that receive no traffic because of a conflicting cluster or a duplicate name";
        let gauges = context.metrics.gauges("gateway_conflicting_nodes", help, &["upstream"]);
        let observations = prober.observations();
        (Self { keys, targets, observations, served: BTreeMap::new(), conflicts, gauges }, prober)
    }

    /// Waits until [`Self::apply`] may have a different result.
    pub(crate) async fn changed(&mut self) {
        tokio::select! {
            () = changed(self.keys.as_mut()) => (),
            () = changed(Some(&mut self.observations)) => (),
        }
    }

    /// Moves the endpoints that must not receive traffic to [`UpstreamSpec::excluded`].
    pub(crate) fn apply(&mut self, specs: &mut UpstreamSpecs) {
        let snapshot = self.keys.as_mut().map(|keys| keys.borrow_and_update().clone());
        let snapshot = snapshot.unwrap_or_default();
        let mut targets = Targets::new();
        let mut conflicts = BTreeSet::new();
        for service in SERVICES.into_iter().chain([Settings::SERVICE]) {
            let Some(spec) = specs.get_mut(service) else {
                self.gauges.remove(&[service]);
                continue;
            };
            let keys = ClusterKeys::read(service, snapshot.entries.values());
            let recorded = keys.record.identities().count();
            if service != Settings::SERVICE && spec.endpoints.len() + recorded > 1 {
                targets.extend(spec.endpoints.keys().cloned());
                self.exclude(service, spec, &keys);
            } else if let Some((key, metadata)) = spec.endpoints.first_key_value() {
                let unprobed = metadata.identity.id().is_none().then(|| key.clone());
                let clusters = vec![metadata.identity.clone()];
                self.served.insert(service, ServedClusters { clusters, unprobed });
            }
            for rejection in &keys.rejections {
                spec.excluded.push(ExcludedEndpoint {
                    endpoint: rejection.url.clone(),
                    instance: Some(rejection.node.clone()),
                    source: EndpointSource::Discovered,
                    reason: rejection.to_string(),
                    is_conflict: true,
                });
            }
            let conflicting = || spec.excluded.iter().filter(|excluded| excluded.is_conflict);
            self.gauges.with(&[service]).set_count(conflicting().count() as u64);
            let describe = |excluded: &ExcludedEndpoint| {
                format!("{service} {}: {}", excluded.endpoint, excluded.reason)
            };
            conflicts.extend(conflicting().map(describe));
        }
        self.targets.send_if_modified(|current| {
            let has_changed = *current != targets;
            *current = targets;
            has_changed
        });
        for conflict in conflicts.difference(&self.conflicts.borrow()) {
            tracing::error!(conflict, "excluding a node from load balancing");
        }
        self.conflicts.send_replace(conflicts);
    }

    fn exclude(&mut self, service: &'static str, spec: &mut UpstreamSpec, keys: &ClusterKeys) {
        let observations = self.observations.borrow_and_update().clone();
        let served = self.served.entry(service).or_default();
        for (key, exclusion) in served.update(spec, &keys.record, &observations) {
            let Some(metadata) = spec.endpoints.remove(&key) else { continue };
            let is_conflict = matches!(exclusion, Exclusion::Conflict { .. });
            let reason = match exclusion {
                Exclusion::Conflict { own, served } => format!(
                    "{}: the node belongs to {own}, but the gateway serves {served}",
                    RejectionKind::ConflictingCluster.title()
                ),
                Exclusion::Unidentified => {
                    let error =
                        observations.get(&key).and_then(|observation| observation.error.as_deref());
                    error.unwrap_or("the node has not reported its cluster yet").to_owned()
                }
            };
            let endpoint = key.address.to_string();
            let instance = metadata.instance;
            let source = metadata.source;
            spec.excluded.push(ExcludedEndpoint {
                endpoint,
                instance,
                source,
                reason,
                is_conflict,
            });
        }
    }
}

impl ServedClusters {
    /// Selects the clusters to serve, and returns the endpoints to exclude.
    fn update(
        &mut self,
        spec: &UpstreamSpec,
        record: &ClusterRecord,
        observations: &Observations,
    ) -> Vec<(EndpointKey, Exclusion)> {
        if let Some(incumbent) = self.unprobed.take().filter(|key| spec.endpoints.contains_key(key))
        {
            let Some(observation) = observations.get(&incumbent) else {
                // New endpoints wait for the first probe of the one that has the traffic.
                let others = spec.endpoints.keys().filter(|key| **key != incumbent);
                let excluded = others.map(|key| (key.clone(), Exclusion::Unidentified)).collect();
                self.unprobed = Some(incumbent);
                return excluded;
            };
            self.clusters.extend(observation.identity.clone());
        }
        let candidates: Vec<_> = (spec.endpoints.iter())
            .map(|(key, metadata)| Candidate::new(key, metadata, observations.get(key)))
            .collect();
        let selection = select::select(&candidates, record, &self.clusters);
        self.clusters = selection.served;
        selection.excluded
    }
}
