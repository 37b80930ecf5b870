//! Readiness notices about definitions that the gateway cannot use.
//!
//! `/readyz` needs no token, so a notice names the object and leaves out the error, which may quote a
//! secret.

use std::sync::Arc;

use api::gateway::MethodSpec;
use api::gateway::latest::RouteSpec;
use chassis::health::Health;
use telemetry::metrics::Gauge;

use crate::gateway::Gateway;
use crate::routing::registry::Registry;

/// Maximum number of names in a notice.
const MAX_NAMES: usize = 5;

/// Reports the routes and methods in the coordinator that this gateway rejects.
pub(crate) fn watch_definitions(
    health: &Health,
    routes: &Registry<RouteSpec>,
    methods: &Registry<MethodSpec>,
) {
    let routes = routes.watch();
    let methods = methods.watch();
    health.transient_notice("definitions", move || {
        let mut names = Vec::new();
        names.extend(routes.borrow().invalid.keys().map(|name| format!("route {name}")));
        names.extend(methods.borrow().invalid.keys().map(|name| format!("method {name}")));
        list("invalid definitions are ignored", names)
    });
}

/// Reports the issuers whose signing keys cannot be fetched.
pub(crate) fn watch_signing_keys(health: &Health, gateway: &Gateway) {
    let shared = Arc::downgrade(&gateway.shared);
    health.transient_notice("jwks", move || {
        let hosts = shared.upgrade().map(|shared| shared.key_caches.failing_hosts());
        list("cannot fetch the signing keys of these issuers", hosts.unwrap_or_default())
    });
}

/// Reports a routes file whose last reload has failed. `valid` is 0 while that is the case.
pub(crate) fn watch_routes_file(health: &Health, valid: Gauge) {
    valid.set(1.0);
    health.transient_notice("routes_file", move || {
        if valid.get() > 0.0 {
            return Ok(());
        }
        Err("the routes file is invalid, so its previous routes stay in effect".to_owned())
    });
}

fn list(problem: &str, mut names: Vec<String>) -> Result<(), String> {
    if names.len() > MAX_NAMES {
        let more = names.split_off(MAX_NAMES).len();
        names.push(format!("and {more} more"));
    }
    if names.is_empty() { Ok(()) } else { Err(format!("{problem}: {}", names.join(", "))) }
}
