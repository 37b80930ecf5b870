//! Selects the registered instances that receive traffic, and their weights.

use std::collections::BTreeMap;

use api::coordinator::{InstanceStatus, SERVICE_PREFIX};
use client::etcd::{Instance, Snapshot};
use serde::Deserialize;

/// The starts of the failure reasons that coordinators of release 0.1.0 store for maintenance.
const MAINTENANCE_REASONS: [&str; 2] =
    ["check `_service_maintenance:", "check `_node_maintenance`"];

/// An instance that receives traffic.
#[derive(Clone, Copy, Debug)]
pub(super) struct Routable<'a> {
    pub(super) name: &'a str,
    pub(super) instance: &'a Instance,
    pub(super) weight: u32,
}

impl Routable<'_> {
    pub(super) fn is_failing(&self) -> bool {
        self.instance.value.status == Some(InstanceStatus::Failing)
    }
}

/// The fields that the coordinator stores only for an instance of its Consul-compatible API.
#[derive(Deserialize)]
struct Stored {
    reason: Option<String>,
    consul: Consul,
}

#[derive(Deserialize)]
struct Consul {
    weights: Weights,
    routing: Option<Routing>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
    warning: u32,
}

#[derive(Deserialize)]
struct Routing {
    has_passed: bool,
    has_warning: bool,
    is_in_maintenance: bool,
}

/// Returns the instances of a service that receive traffic. `registrations` is the snapshot from
/// which they were decoded, or a later one.
///
/// Failing instances are left out, unless they are more than half (the panic threshold): the check
/// may be wrong, and the rest could not carry the load. An instance with the weight 0 is used only
/// if no other has a weight.
pub(super) fn routable<'a>(
    service: &str,
    instances: &'a BTreeMap<String, Instance>,
    registrations: &Snapshot,
) -> Vec<Routable<'a>> {
    let candidate = |(name, instance): (&'a String, &'a Instance)| {
        let key = format!("{SERVICE_PREFIX}{service}/{name}");
        let weight = weight(&registrations.entries.get(key.as_bytes())?.value)?;
        (instance.value.port != 0).then_some(Routable { name, instance, weight })
    };
    let mut routable: Vec<_> = instances.iter().filter_map(candidate).collect();
    let failing = routable.iter().filter(|instance| instance.is_failing()).count();
    if failing * 2 <= routable.len() {
        routable.retain(|instance| !instance.is_failing());
    }
    if routable.iter().any(|instance| instance.weight > 0 && !instance.is_failing()) {
        routable.retain(|instance| instance.weight > 0);
    }
    routable
}

/// Returns `None` for an instance that gets no traffic in any case, because it is in maintenance or
/// has never passed its checks.
fn weight(json: &[u8]) -> Option<u32> {
    let Ok(Stored { reason, consul }) = serde_json::from_slice(json) else { return Some(1) };
    let routing = consul.routing.unwrap_or_else(|| {
        let is_maintenance =
            |reason: String| MAINTENANCE_REASONS.iter().any(|start| reason.starts_with(start));
        Routing {
            has_passed: true,
            has_warning: false,
            is_in_maintenance: reason.is_some_and(is_maintenance),
        }
    });
    if !routing.has_passed || routing.is_in_maintenance {
        return None;
    }
    Some(if routing.has_warning { consul.weights.warning } else { consul.weights.passing })
}
