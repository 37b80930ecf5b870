//! The form in which the coordinator stores a route.
//!
//! Gateways of version 0.1.0 ignore unknown fields, and keep the previous definition if the new one is
//! invalid. A route that they would serve wrongly is therefore stored under `definition`, in a document
//! that they read as something safe:
//!
//! - With `auth`, it is a route to a service that does not exist. They respond with 503.
//! - With `tls` or `exact_path`, it has no target. They report it as invalid.
//!
//! Gateways of 0.2.0 and 0.3.0 close an invalid route only if it has `auth` and they can read its `match`.
//! Any other route that protects paths is stored under `definition_v2`. Its `definition` is then a
//! stand-in that they close.

use api::gateway::latest::{AuthSpec, RouteSpec};
use serde_json::{Value, json};

use super::protection::is_blocking;
use super::table::is_below;

const DEFINITION: &str = "definition";
const DEFINITION_V2: &str = "definition_v2";
const UPGRADE_REQUIRED: &str = "quartet-upgrade-required";

pub(super) fn wrap(route: Value) -> Value {
    let has_auth = !route["auth"].is_null();
    let blocks = route["respond"]["status"].as_u64().is_some_and(is_blocking);
    let matches = released_match(&route["match"]);
    if blocks || (has_auth && matches != route["match"]) {
        let stand_in = json!({ "match": matches, "auth": { UPGRADE_REQUIRED: true } });
        json!({
            "match": matches, "service": UPGRADE_REQUIRED, DEFINITION: stand_in, DEFINITION_V2: route,
        })
    } else if has_auth {
        json!({ "match": route["match"], "service": UPGRADE_REQUIRED, DEFINITION: route })
    } else if !route["tls"].is_null() || route["exact_path"] == true {
        json!({ "match": route["match"], DEFINITION: route })
    } else {
        route
    }
}

/// Returns conditions that released gateways can read, and that cover all paths of `matches`.
fn released_match(matches: &Value) -> Value {
    let mut released = matches.clone();
    let Some(fields) = released.as_object_mut() else { return released };
    let regex = fields.remove("path_regex");
    let prefixes = fields.remove("path_prefixes");
    if regex.is_none() && prefixes.is_none() {
        return released;
    }
    let listed = matches["path_prefixes"].as_array().into_iter().flatten();
    let mut paths = listed.chain([&matches["path_prefix"]]).filter_map(Value::as_str);
    let mut common = paths.next().unwrap_or_default().trim_end_matches('/');
    for path in paths {
        while !common.is_empty() && !is_below(path, common) {
            common = common.rsplit_once('/').map_or("", |(parent, _)| parent);
        }
    }
    fields.insert("path_prefix".to_owned(), json!(format!("{common}/")));
    // A route with methods precedes an open route that has the same prefix.
    fields
        .entry("methods")
        .or_insert_with(|| json!(["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]));
    released
}

pub(super) fn unwrap(mut stored: Value) -> Value {
    let key = if stored.get(DEFINITION_V2).is_some() { DEFINITION_V2 } else { DEFINITION };
    stored.get_mut(key).map(Value::take).unwrap_or(stored)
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
    fn protected_route_with_new_conditions_has_stand_in_for_released_gateways() {
        let fixture: Value = serde_json::from_str(include_str!("stored_v2.json")).unwrap();
        let route = unwrap(fixture.clone());
        let spec: RouteSpec = serde_json::from_value(route.clone()).unwrap();
        assert_eq!(spec.path_prefixes, ["/app/admin", "/app/adm"]);
        assert_eq!(wrap(route), fixture);
        let matches = fixture[DEFINITION]["match"].clone();
        serde_json::from_value::<api::gateway::RouteMatch>(matches).unwrap();
        assert!(closed(&fixture[DEFINITION]).is_some());
    }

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
