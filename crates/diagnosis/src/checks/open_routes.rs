//! Finds routes without authentication that lead to an application that another route protects.

use std::collections::{BTreeMap, BTreeSet};

use api::gateway::UpstreamList;
use api::gateway::latest::{RouteSpec, RouteView};

use super::bounded;
use crate::Finding;

const REMEDY: &str = "Give both routes the same `auth`. If the open route is meant to be public, set \
                      its `auth.allow` to 0.0.0.0/0 and ::/0.";

/// A destination of a route's requests.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Destination {
    Service(String),
    /// The `host:port` of an endpoint or a DNS name.
    Address(String),
}

/// The endpoint URLs of each upstream.
type Endpoints<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// Reports each open route that shares a destination with a protected route, or takes over its requests.
pub(crate) fn check_open_routes(routes: &[RouteView], upstreams: &UpstreamList) -> Vec<Finding> {
    let mut endpoints = Endpoints::new();
    for upstream in &upstreams.upstreams {
        let urls = upstream.endpoints.iter().map(|view| view.endpoint.as_str());
        endpoints.insert(&upstream.service, urls.collect());
    }
    let proxied = routes.iter().filter(|route| route.spec.redirect.is_none());
    let (open, protected): (Vec<_>, Vec<_>) = proxied.partition(|route| is_open(&route.spec));
    let mut protected_by_destination: BTreeMap<Destination, Vec<&RouteView>> = BTreeMap::new();
    for route in &protected {
        for destination in destinations(route, &endpoints) {
            protected_by_destination.entry(destination).or_default().push(route);
        }
    }
    let problem = |route: &RouteView| {
        let name = &route.name;
        for destination in destinations(route, &endpoints) {
            let mut sharing = protected_by_destination.get(&destination).into_iter().flatten();
            if let Some(other) = sharing.find(|other| !divide_paths(&route.spec, &other.spec)) {
                let (Destination::Service(target) | Destination::Address(target)) = destination;
                return Some(format!(
                    "route {name} has no authentication, but leads to {target}, which route {} protects",
                    other.name
                ));
            }
        }
        let other = protected.iter().find(|other| is_variant_of(&route.spec, &other.spec))?;
        Some(format!(
            "route {name} has no authentication, but a header selects it in place of the protected route {}",
            other.name
        ))
    };
    let problems = open.into_iter().filter_map(problem);
    let findings = problems.map(|problem| Finding::warning(problem, REMEDY)).collect();
    bounded(findings, "open routes may bypass a protected one")
}

/// Returns true if the route has no `auth`, or only one that rejects some addresses.
fn is_open(route: &RouteSpec) -> bool {
    let Some(auth) = &route.auth else { return true };
    auth.allow.is_empty()
        && auth.basic.is_none()
        && auth.tokens.is_none()
        && auth.jwt.is_none()
        && auth.forward.is_none()
}

/// Returns the services and addresses to which a route sends requests, including mirrored ones.
fn destinations(route: &RouteView, endpoints: &Endpoints<'_>) -> BTreeSet<Destination> {
    let spec = &route.spec;
    let split = spec.policy.split.iter().map(|share| &share.service);
    let mirror = spec.policy.mirror.iter().map(|mirror| &mirror.service);
    let services: Vec<_> = spec.service.iter().chain(split).chain(mirror).collect();

    let mut urls: Vec<&str> = spec.endpoints.iter().chain(&spec.dns).map(String::as_str).collect();
    // The upstream of a route has the addresses to which its DNS name resolves.
    let own_upstream = format!("route:{}", route.name);
    for upstream in services.iter().map(|name| name.as_str()).chain([own_upstream.as_str()]) {
        urls.extend(endpoints.get(upstream).into_iter().flatten());
    }
    let services = services.iter().map(|name| Destination::Service(name.to_string()));
    services.chain(urls.into_iter().map(address)).collect()
}

/// Removes the differences between the spellings of one endpoint.
fn address(url: &str) -> Destination {
    let url = url.to_ascii_lowercase();
    let (scheme, authority) = url.split_once("://").unwrap_or(("http", &url));
    let authority = authority.trim_end_matches('/');
    let default_port = if scheme == "https" { "443" } else { "80" };
    let with_port = authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
    let (host, port) = with_port.unwrap_or((authority, default_port));
    let host = match host.trim_end_matches('.') {
        "localhost" => "127.0.0.1",
        other => other,
    };
    Destination::Address(format!("{host}:{port}"))
}

/// Returns true if one route is an exception for some paths of the other, as an open `/health` is for a
/// protected `/`. Each path of the application then belongs to only one of them.
fn divide_paths(open: &RouteSpec, protected: &RouteSpec) -> bool {
    let is_exception = |inner: &RouteSpec, outer: &RouteSpec| {
        let has_narrower_condition = inner.exact_path && !outer.exact_path
            || inner.path_regex.is_some() && inner.path_regex != outer.path_regex;
        let is_part = |path: &str, parent: &str| {
            let Some(rest) = path_below(path, parent) else { return false };
            (!rest.is_empty() || has_narrower_condition)
                && upstream_prefix(inner, path)
                    == format!("{}{rest}", upstream_prefix(outer, parent))
        };
        inner.matches.headers.is_empty()
            && prefixes(inner).all(|path| prefixes(outer).any(|parent| is_part(path, parent)))
    };
    host(open) == host(protected)
        && (is_exception(open, protected) || is_exception(protected, open))
}

/// Returns true if `open` matches requests for `protected` that have a further header, as a canary does.
fn is_variant_of(open: &RouteSpec, protected: &RouteSpec) -> bool {
    !open.matches.headers.is_empty()
        && open.matches.headers != protected.matches.headers
        && prefixes(open)
            .any(|path| prefixes(protected).any(|parent| path_below(path, parent).is_some()))
        && hosts_overlap(&host(open), &host(protected))
}

/// Returns the route's host pattern. `*` matches every host.
fn host(route: &RouteSpec) -> String {
    route.matches.host.as_deref().unwrap_or("*").trim_end_matches('.').to_ascii_lowercase()
}

fn hosts_overlap(first: &str, second: &str) -> bool {
    let covers = |pattern: &str, host: &str| match pattern.strip_prefix('*') {
        Some(suffix) => host.ends_with(suffix),
        None => pattern == host,
    };
    covers(first, second) || covers(second, first)
}

/// Returns the matched path prefixes without a trailing slash.
fn prefixes(route: &RouteSpec) -> impl Iterator<Item = &str> {
    route.paths().map(|path| path.trim_end_matches('/'))
}

/// Returns the prefix that the application receives in place of the matched one.
fn upstream_prefix<'a>(route: &'a RouteSpec, matched: &'a str) -> &'a str {
    match route.rewrite.as_ref().and_then(|rewrite| rewrite.path_prefix.as_deref()) {
        Some(replacement) => replacement.trim_end_matches('/'),
        None if route.strip_prefix => "",
        None => matched,
    }
}

/// Returns the segments by which `path` extends `prefix`.
fn path_below<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the problems of a route named `open` beside one named `shop` that requires a token.
    fn problems(mut protected: Value, mut open: Value) -> Vec<String> {
        protected["name"] = json!("shop");
        protected["auth"] = json!({ "tokens": {} });
        open["name"] = json!("open");
        let routes: Vec<RouteView> = serde_json::from_value(json!([protected, open])).unwrap();
        let endpoint = json!({ "endpoint": "http://10.0.0.1:80", "source": "static", "health": "healthy",
            "breaker": "closed", "in_flight": 0, "requests": 0, "failures": 0,
            "pool": { "open": 0, "idle": 0, "max": 1, "waiting": 0 } });
        let upstream = json!({ "service": "shop", "budget_left": 0, "endpoints": [endpoint] });
        let upstreams = serde_json::from_value(json!({ "upstreams": [upstream] })).unwrap();
        check_open_routes(&routes, &upstreams).into_iter().map(|finding| finding.what).collect()
    }

    fn on_host(host: &str, mut route: Value) -> Value {
        route["match"] = json!({ "host": host });
        route
    }

    #[test]
    fn shared_destination_is_named() {
        let shop = json!({ "service": "shop" });
        let split =
            json!({ "service": "a", "policy": { "split": [{ "service": "shop", "weight": 1 }] } });
        let mirror = json!({ "service": "a", "policy": { "mirror": { "service": "shop" } } });
        let endpoint = |url: &str| json!({ "endpoints": [url] });
        for (first, second, target) in [
            (&shop, &shop, "shop"),
            (&shop, &split, "shop"),
            (&shop, &mirror, "shop"),
            (&shop, &endpoint("http://10.0.0.1"), "10.0.0.1:80"),
            (&endpoint("http://LOCALHOST:9/"), &endpoint("http://127.0.0.1:9"), "127.0.0.1:9"),
            (&json!({ "dns": "https://app:443" }), &endpoint("https://app"), "app:443"),
            (&json!({ "dns": "App:80" }), &json!({ "dns": "app.:80" }), "app:80"),
        ] {
            let expected = format!(
                "route open has no authentication, but leads to {target}, which route shop protects"
            );
            for (protected, open) in [(first, second), (second, first)] {
                let found = problems(on_host("a", protected.clone()), on_host("b", open.clone()));
                assert_eq!(found, [expected.as_str()], "{protected} {open}");
            }
        }
    }

    #[test]
    fn canary_is_named_although_it_has_its_own_service() {
        let shop = json!({ "match": { "path_prefix": "/shop" }, "service": "shop" });
        let canary = |prefix: &str| json!({ "match": { "path_prefix": prefix, "headers": { "x-canary": "*" } }, "service": "next" });
        let found = problems(shop.clone(), canary("/shop"));
        assert!(found[0].ends_with("in place of the protected route shop"), "{found:?}");
        assert_eq!(problems(shop, canary("/shopping")), [""; 0]);
    }

    #[test]
    fn exception_for_some_paths_is_accepted_unless_its_rewrite_leads_to_others() {
        let route = |prefix: &str, strip_prefix: bool| json!({ "match": { "path_prefix": prefix }, "service": "shop", "strip_prefix": strip_prefix });
        assert_eq!(problems(route("/", false), route("/health", false)), [""; 0]);
        assert_eq!(problems(route("/admin", false), route("/", false)), [""; 0]);
        assert_eq!(problems(route("/", false), route("/health", true)).len(), 1);
        assert_eq!(problems(route("/admin", true), route("/", false)).len(), 1);
    }

    #[test]
    fn deny_list_leaves_route_open_and_allow_list_does_not() {
        let count = |auth: Value| {
            let open = on_host("b", json!({ "service": "shop", "auth": auth }));
            problems(on_host("a", json!({ "service": "shop" })), open).len()
        };
        assert_eq!(count(json!({ "deny": ["10.0.0.0/8"] })), 1);
        assert_eq!(count(json!({ "allow": ["0.0.0.0/0", "::/0"] })), 0);
    }
}
