//! The form in which the coordinator stores a route.
//!
//! Gateways of version 0.1.0 ignore unknown fields, and keep the previous definition if the new one is
//! invalid. A route that they would serve wrongly is therefore stored under `definition`, in a document
//! that they read as something safe:
//!
//! - With `auth`, it is a route to a service that does not exist. They respond with 503.
//! - With `tls` or `exact_path`, it has no target. They report it as invalid.

use api::gateway::latest::{AuthSpec, RouteSpec};
use serde_json::{Value, json};

const DEFINITION: &str = "definition";
const UPGRADE_REQUIRED: &str = "quartet-upgrade-required";

pub(super) fn wrap(route: Value) -> Value {
    if !route["auth"].is_null() {
        json!({ "match": route["match"], "service": UPGRADE_REQUIRED, DEFINITION: route })
    } else if !route["tls"].is_null() || route["exact_path"] == true {
        json!({ "match": route["match"], DEFINITION: route })
    } else {
        route
    }
}

pub(super) fn unwrap(mut stored: Value) -> Value {
    stored.get_mut(DEFINITION).map(Value::take).unwrap_or(stored)
}

/// Returns a route that rejects every request, in place of an invalid one that requires authentication.
pub(super) fn closed(route: &Value) -> Option<RouteSpec> {
    route.get("auth").filter(|auth| !auth.is_null())?;
    let closed = json!({ "match": route["match"], "service": UPGRADE_REQUIRED });
    // Decoding from text reuses the deserializer of request bodies instead of compiling another one.
    let mut closed: RouteSpec = serde_json::from_slice(closed.to_string().as_bytes()).ok()?;
    let mut auth = AuthSpec::default();
    auth.deny = vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()];
    closed.auth = Some(auth);
    Some(closed)
}

#[cfg(test)]
mod tests {
    use api::unknown_fields::WithUnknownFields;

    use super::*;

    #[test]
    fn released_gateway_never_sees_target_of_route_that_it_would_serve_wrongly() {
        for (field, value, service) in [
            ("auth", json!({ "tokens": {} }), Some(UPGRADE_REQUIRED)),
            ("tls", json!({ "server_name": "a" }), None),
            ("exact_path", json!(true), None),
        ] {
            let route = json!({ "match": { "host": "a" }, "dns": "https://b:1", field: value });
            let stored = wrap(route.clone());
            let released = WithUnknownFields::<api::gateway::RouteSpec>::from_value(stored.clone());
            let released = released.unwrap().into_known();
            assert_eq!(
                (released.service.as_ref().map(|name| name.as_str()), released.dns),
                (service, None)
            );
            assert_eq!(released.matches.host.unwrap(), "a");
            assert_eq!(unwrap(stored), route);
        }
        let plain = json!({ "match": { "host": "a" }, "service": "s", "max_body_bytes": 1 });
        assert_eq!((wrap(plain.clone()), unwrap(plain.clone())), (plain.clone(), plain));
    }
}
