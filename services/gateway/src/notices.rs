//! Readiness notices about definitions and credentials that the gateway cannot use.
//!
//! `/readyz` needs no token, so a notice names the object and leaves out the error, which may quote a
//! secret.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::gateway::MethodSpec;
use api::gateway::latest::{RouteSpec, SiteSpec};
use chassis::health::Health;
use telemetry::metrics::Gauge;

use crate::gateway::Gateway;
use crate::routing::registry::Registry;

/// Maximum number of names in a notice.
const MAX_NAMES: usize = 5;

/// Reports the sites, routes and methods in the coordinator that this gateway rejects.
pub(crate) fn watch_definitions(
    health: &Health,
    routes: &Registry<RouteSpec>,
    methods: &Registry<MethodSpec>,
    sites: &Registry<SiteSpec>,
) {
    let routes = routes.watch();
    let methods = methods.watch();
    let sites = sites.watch();
    health.transient_notice("definitions", move || {
        let mut names = Vec::new();
        names.extend(routes.borrow().invalid.keys().map(|name| format!("route {name}")));
        names.extend(methods.borrow().invalid.keys().map(|name| format!("method {name}")));
        names.extend(sites.borrow().invalid.keys().map(|host| format!("site {host}")));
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

/// Returns the flag that raises the notice.
pub(crate) fn watch_service_token(health: &Health) -> Arc<AtomicBool> {
    let is_rejected = Arc::new(AtomicBool::new(false));
    let observed = Arc::clone(&is_rejected);
    health.transient_notice("service_token", move || {
        if observed.load(Ordering::Relaxed) {
            return Err("the broker rejects the gateway's token for asynchronous calls".to_owned());
        }
        Ok(())
    });
    is_rejected
}

fn list(problem: &str, mut names: Vec<String>) -> Result<(), String> {
    if names.len() > MAX_NAMES {
        let more = names.split_off(MAX_NAMES).len();
        names.push(format!("and {more} more"));
    }
    if names.is_empty() { Ok(()) } else { Err(format!("{problem}: {}", names.join(", "))) }
}
