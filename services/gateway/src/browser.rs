//! The gateway's part of the browser checks in [`chassis::browser`].
//!
//! The gateway checks requests to its own API, to the dashboard and to the built-in routes, and reports
//! the result to the service, so that a host name or origin is configured only on the gateway.

use chassis::browser::{Checked, Rules, Scope};
use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, ORIGIN};
use http::request::Parts;

use crate::routing::table::{DASHBOARD, Route, SERVICES};

/// The paths for which a service has its own list of origins, with the setting. The gateway forwards
/// cross-origin requests to them unmarked, and the service decides.
const DELEGATED: [(&str, &str); 5] = [
    ("/broker/streams", "broker.streams.origins"),
    ("/coordinator/v3", "access.origins"),
    ("/coordinator/v3beta", "access.origins"),
    ("/coordinator/health", "access.origins"),
    ("/coordinator/version", "access.origins"),
];

/// Returns the gateway's additions to the `[browser]` settings.
pub(crate) fn rules() -> Rules {
    let scope = |(path, setting)| Scope { path, origins: vec!["*".to_owned()], setting };
    let mut rules = Rules::default();
    rules.scopes = DELEGATED.map(scope).into();
    rules.pages = &[DASHBOARD];
    rules.mounts = &["/coordinator", "/broker", "/replica"];
    rules.exempt_route = Some("/{*path}");
    rules
}

/// Marks a request to a Quartet service as checked if its user route restricts the host name or
/// allows the origin.
pub(crate) fn mark(route: &Route, upstream: &str, head: &mut Parts) {
    if !SERVICES.contains(&upstream) {
        return;
    }
    let allows_origin = head.headers.contains_key(ORIGIN)
        && route.cors.as_ref().is_some_and(|policy| {
            let headers = policy.response_headers(&head.headers);
            headers.iter().any(|(name, _)| name == ACCESS_CONTROL_ALLOW_ORIGIN)
        });
    if allows_origin {
        Checked::Origin.mark(&mut head.headers);
    } else if route.spec().matches.host.is_some() || chassis::is_secure(&head.extensions) {
        Checked::Host.mark(&mut head.headers);
    }
}
