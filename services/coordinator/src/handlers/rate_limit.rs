//! Connects the chassis's rate limits to the users of the store and to lease renewals.

use std::sync::{Arc, Weak};

use api::etcd::method;
use axum::http::request::Parts;
use chassis::Context;

use super::App;
use super::caller::actor;
use crate::config::Settings;
use crate::store::Subject;

/// The prefixes of the routes that keep a lease, a session or a registration alive.
const RENEWAL_ROUTES: &[&str] = &[
    api::coordinator::LEASE_KEEPALIVE,
    api::coordinator::INSTANCE_HEARTBEAT,
    method::LEASE_KEEP_ALIVE,
    "/v3/lease/keepalive",
    "/v3beta/lease/keepalive",
    "/v1/session/renew",
    "/v1/agent/check/pass",
    "/v1/agent/check/warn",
    "/v1/agent/check/fail",
    "/v1/agent/check/update",
];

pub(super) fn register(context: &Context<Settings>, weak_app: Weak<App>) {
    let limits = context.rate_limits();
    limits.set_renewal_routes(RENEWAL_ROUTES);
    limits.set_user_lookup(move |parts| user(&*weak_app.upgrade()?, parts));
}

/// Returns the user of a request's login token or client certificate.
fn user(app: &App, parts: &Parts) -> Option<Arc<str>> {
    let coordinator = app.coordinator();
    if !coordinator.is_auth_enabled() {
        return None;
    }
    let subject = actor(app, parts);
    if !matches!(subject, Subject::Token(_) | Subject::Certificate(_)) {
        return None;
    }
    let store = coordinator.recent_blocking();
    // The handler rejects invalid credentials.
    let user = store.auth.user_of_subject(&subject, coordinator.now_ms()).ok()?;
    user.map(Arc::from)
}
