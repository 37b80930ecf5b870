//! Which upstream a request goes to: the services by their first path segment, then user routes.
//!
//! The table is immutable and swapped as a whole, so a request sees one state of it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::{
    Balance, HttpMethod, RateKey, Redirect, RouteMatch, RoutePolicy, RouteSpec, Share,
};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue};
use resilience::balance::Strategy;

use crate::limits::route_limits::Guard;
use crate::limits::shared_limits::Part;
use crate::message::rewrite::{Changes, with_prefix};
use crate::message::target::{normal, undotted};
use crate::metrics::Calls;
use crate::proxy::prefix;

/// Path prefixes that belong to the gateway or its services. A route may name one, or a path below it, on a
/// host of its own.
pub(crate) const RESERVED: &[&str] = &[
    "/v1",
    "/v3",
    "/coordinator",
    "/broker",
    "/replica",
    "/livez",
    "/readyz",
    "/metrics",
    "/version",
    "/openapi.json",
    "/docs",
    "/ui",
];

/// Services that have a path of their own.
pub(crate) const SERVICES: [&str; 3] = ["coordinator", "broker", "replica"];

/// How requests of one route are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    pub timeout: Duration,
    pub per_try: Option<Duration>,
    pub retries: u32,
    pub strategy: Strategy,
    /// Whether a slow request is sent a second time.
    pub hedge: bool,
}

/// A service waits up to a minute in a long poll; its answer must still get through.
pub(crate) const SERVICE_POLICY: Policy = Policy {
    timeout: Duration::from_secs(75),
    per_try: None,
    retries: 2,
    strategy: Strategy::LeastLatency,
    hedge: false,
};

impl Policy {
    /// A user's policy over the safe defaults. `client`: the hash of whom a request comes from.
    fn of(policy: &RoutePolicy, client: impl FnOnce() -> u64) -> Self {
        let timeout_ms = policy.timeout_ms.unwrap_or(api::gateway::default_timeout_ms());
        Self {
            timeout: Duration::from_millis(timeout_ms),
            per_try: policy.per_try_timeout_ms.map(Duration::from_millis),
            retries: policy.retries.unwrap_or(2),
            strategy: match policy.balance.unwrap_or_default() {
                Balance::RoundRobin => Strategy::RoundRobin,
                Balance::LeastLatency => Strategy::LeastLatency,
                Balance::ConsistentHash => Strategy::Affinity(client()),
            },
            hedge: policy.hedge,
        }
    }
}

/// One user route, ready to match and to serve.
#[derive(Debug)]
pub(crate) struct Route {
    name: String,
    spec: RouteSpec,
    host: Option<HostPattern>,
    prefix: String,
    methods: Vec<&'static str>,
    /// Fields that must be there, with their value unless any will do.
    headers: Vec<(HeaderName, Option<HeaderValue>)>,
    upstream: String,
    /// The part of `prefix` that is removed from the forwarded path.
    pub(crate) stripped: Option<HeaderValue>,
    pub(crate) guard: Guard,
    pub(crate) calls: Arc<Calls>,
    pub(crate) cors: Option<chassis::cors::Policy>,
    pub(crate) requests: Changes,
    pub(crate) responses: Changes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum HostPattern {
    Exact(String),
    /// What follows the star, with its dot.
    Below(String),
}

impl Route {
    /// A checked route.
    pub(crate) fn new(name: &str, spec: &RouteSpec) -> Self {
        let upstream = match &spec.service {
            Some(service) => service.to_string(),
            None => own_upstream(name),
        };
        let prefix = spec.matches.path_prefix.as_deref().unwrap_or("/");
        // As requests have it.
        let prefix = normal(prefix).unwrap_or(Cow::Borrowed(prefix));
        let mut methods: Vec<_> = spec.matches.methods.iter().map(|one| one.as_str()).collect();
        if methods.contains(&HttpMethod::Get.as_str()) {
            // RFC 9110 §9.3.2: HEAD is GET without a body.
            methods.push(HttpMethod::Head.as_str());
        }
        let field = |(name, value): (&String, &String)| {
            let value = (value != "*").then(|| value.parse()).transpose().ok()?;
            Some((name.parse().ok()?, value))
        };
        let rewrite = spec.rewrite.clone().unwrap_or_default();
        Self {
            name: name.to_owned(),
            host: spec.matches.host.as_deref().map(host_pattern),
            prefix: prefix.trim_end_matches('/').to_owned(),
            methods,
            headers: spec.matches.headers.iter().filter_map(field).collect(),
            upstream,
            stripped: prefix::of_route(spec, prefix.trim_end_matches('/')),
            guard: Guard::new(&spec.policy),
            calls: Arc::default(),
            cors: spec.cors.as_ref().map(crate::message::cors::policy),
            requests: Changes::new(&rewrite.request_headers),
            responses: Changes::new(&rewrite.response_headers),
            spec: spec.clone(),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// As it was stored.
    pub(crate) fn spec(&self) -> &RouteSpec {
        &self.spec
    }

    /// The path prefix, without a slash at its end.
    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// How a request is served, and by whom: most by the route's own service, some by those that share
    /// its requests.
    pub(crate) fn plan(&self, client: impl Fn() -> u64, random: u64) -> (Policy, &str) {
        let policy = Policy::of(&self.spec.policy, &client);
        // A client that is sent to the same endpoint each time also stays with one service.
        let draw = match policy.strategy {
            Strategy::Affinity(client) => client,
            _ => random,
        };
        (policy, split(&self.spec.policy.split, draw).unwrap_or(&self.upstream))
    }

    /// The request headers that this route sets, removes, balances by or limits by.
    pub(crate) fn managed_headers(&self) -> impl Iterator<Item = &str> {
        let policy = &self.spec.policy;
        let rate_key = policy.rate_limit.as_ref().and_then(|limit| match &limit.by {
            RateKey::Header(name) => Some(name.as_str()),
            RateKey::All | RateKey::Client => None,
        });
        self.requests.names().chain(policy.hash_header.as_deref()).chain(rate_key)
    }

    /// Returns true if the route's host and path conditions hold.
    fn covers(&self, host: Option<&str>, path: &str) -> bool {
        let host_fits = match &self.host {
            None => true,
            Some(HostPattern::Exact(exact)) => host == Some(exact),
            Some(HostPattern::Below(suffix)) => host.is_some_and(|host| host.ends_with(suffix)),
        };
        host_fits && is_below(path, &self.prefix)
    }

    fn takes(&self, request: &Asked) -> bool {
        let has = |(name, value): &(HeaderName, Option<HeaderValue>)| match value {
            Some(value) => request.headers.get_all(name).iter().any(|one| one == value),
            None => request.headers.contains_key(name),
        };
        let announces = |(name, _): &(HeaderName, _)| {
            let mut names = request.announced.split(',');
            names.any(|one| one.trim().eq_ignore_ascii_case(name.as_str()))
        };
        self.covers(request.host, request.target.path())
            && (self.methods.is_empty() || self.methods.contains(&request.method))
            && self.headers.iter().all(|field| has(field) || announces(field))
            && !self.spec.redirect.as_ref().is_some_and(request.is_there)
    }

    /// Narrow routes are asked before wide ones: host, then path, then header fields, of which those with a
    /// value are narrower, then methods. Of two that are as narrow, the one that sends clients elsewhere
    /// leaves to the other who is there. Then comes the name.
    fn rank(&self) -> impl Ord + use<> {
        let host = match &self.host {
            Some(HostPattern::Exact(_)) => 0,
            Some(HostPattern::Below(suffix)) => usize::MAX - suffix.len(),
            None => usize::MAX,
        };
        let (path, fields) = (usize::MAX - self.prefix.len(), usize::MAX - self.headers.len());
        let of_any_value = self.headers.iter().filter(|(_, value)| value.is_none()).count();
        let (any_method, stays) = (self.methods.is_empty(), self.spec.redirect.is_none());
        (host, path, (fields, of_any_value), any_method, stays, self.name.clone())
    }

    /// The target as the upstream sees it.
    fn target(&self, asked: &PathAndQuery) -> Option<PathAndQuery> {
        let new = self.spec.rewrite.as_ref().and_then(|rewrite| rewrite.path_prefix.as_deref());
        match new {
            Some(new) => with_prefix(asked, &self.prefix, new),
            None if self.spec.strip_prefix => with_prefix(asked, &self.prefix, "/"),
            None => Some(asked.clone()),
        }
    }
}

/// What the route's own service weighs next to those that share its requests.
const OWN_WEIGHT: u64 = 100;

/// Which of `shares` a draw falls to; none: the route's own service.
fn split(shares: &[Share], draw: u64) -> Option<&str> {
    if shares.is_empty() {
        return None;
    }
    let total = OWN_WEIGHT + shares.iter().map(|share| u64::from(share.weight)).sum::<u64>();
    let mut place = ((u128::from(draw) * u128::from(total)) >> 64) as u64;
    let mut takes = |share: &&Share| {
        let takes = place < u64::from(share.weight);
        place = place.saturating_sub(share.weight.into());
        takes
    };
    shares.iter().find(&mut takes).map(|share| share.service.as_str())
}

fn host_pattern(host: &str) -> HostPattern {
    let host = undotted(host).to_ascii_lowercase();
    match host.strip_prefix('*') {
        Some(suffix) => HostPattern::Below(suffix.to_owned()),
        None => HostPattern::Exact(host),
    }
}

/// The host that a route has for itself, where it may take paths that are the gateway's elsewhere. Where this
/// machine is asked by its address the gateway always answers itself, or nobody could take such a route back.
pub(crate) fn own_host(matches: &RouteMatch) -> Option<String> {
    match host_pattern(matches.host.as_deref()?) {
        HostPattern::Exact(host) => {
            let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
            (!is_address && host != "localhost").then_some(host)
        }
        HostPattern::Below(_) => None,
    }
}

/// What the upstreams of routes that name their own endpoints are called, before the route's name.
const OWN_UPSTREAM: &str = "route:";

/// The upstream of a route that names its own endpoints.
pub(crate) fn own_upstream(route: &str) -> String {
    format!("{OWN_UPSTREAM}{route}")
}

/// The route that has such an upstream.
pub(crate) fn owner_of(upstream: &str) -> Option<&str> {
    upstream.strip_prefix(OWN_UPSTREAM)
}

/// Whether `path` is `prefix` or continues it by whole segments.
pub(crate) fn is_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// What a request is routed by.
#[derive(Clone, Copy)]
pub(crate) struct Asked<'a> {
    pub host: Option<&'a str>,
    pub target: &'a PathAndQuery,
    pub method: &'a str,
    pub headers: &'a HeaderMap,
    /// The names of further fields, with commas, of a request that a browser asks about before it sends it.
    pub announced: &'a str,
    /// Whether it is where this leads already.
    pub is_there: &'a dyn Fn(&Redirect) -> bool,
}

/// Where a request goes. The target is as the upstream sees it.
#[derive(Clone, Debug)]
pub(crate) enum Destination {
    /// One of our services, whose paths may hold any encoded byte.
    Service(&'static str, PathAndQuery),
    /// A user's route.
    Route(Arc<Route>, PathAndQuery),
}

/// All routes, narrow ones first.
#[derive(Debug, Default)]
pub(crate) struct Table {
    routes: Vec<Arc<Route>>,
    /// Which of the reserved paths routes take, by host.
    taken: BTreeMap<String, Vec<String>>,
    /// The coordinator has not said yet what there is: neither routes nor instances of services.
    pub(crate) is_partial: bool,
}

impl Table {
    /// The table of these routes. Those that are as they were keep their limits and what they know.
    pub(crate) fn new(known: &Self, specs: &BTreeMap<String, RouteSpec>) -> Self {
        let known: BTreeMap<&str, _> =
            known.routes.iter().map(|route| (route.name.as_str(), route)).collect();
        let route = |(name, spec): (&String, &RouteSpec)| match known.get(name.as_str()) {
            Some(route) if route.spec == *spec => Arc::clone(route),
            Some(route) => {
                Arc::new(Route { calls: Arc::clone(&route.calls), ..Route::new(name, spec) })
            }
            None => Arc::new(Route::new(name, spec)),
        };
        let mut routes: Vec<_> = specs.iter().map(route).collect();
        routes.sort_by_cached_key(|route| route.rank());
        let mut taken: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for route in routes.iter().filter(|route| is_reserved(&route.prefix)) {
            if let Some(host) = own_host(&route.spec.matches) {
                taken.entry(host).or_default().push(route.prefix.clone());
            }
        }
        Self { routes, taken, is_partial: false }
    }

    /// Whether the gateway and its services have all of the reserved paths, on every host.
    pub(crate) fn keeps_all(&self) -> bool {
        self.taken.is_empty()
    }

    /// Whether a path of a host belongs to the gateway or its services.
    pub(crate) fn keeps(&self, host: Option<&str>, path: &str) -> bool {
        let taken = || host.and_then(|host| self.taken.get(host));
        let is_taken = |taken: &Vec<String>| taken.iter().any(|prefix| is_below(path, prefix));
        is_reserved(path) && !taken().is_some_and(is_taken)
    }

    /// All routes, in the order in which they are matched.
    pub(crate) fn routes(&self) -> &[Arc<Route>] {
        &self.routes
    }

    /// The headers that select among the routes for this host and path.
    pub(crate) fn matched_headers<'a>(
        &'a self,
        host: Option<&'a str>,
        path: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        let routes = self.routes.iter().filter(move |route| route.covers(host, path));
        routes.flat_map(|route| route.headers.iter().map(|(name, _)| name.as_str()))
    }

    /// Removes the metric series of the routes that `next`, which replaces this table, does not have.
    pub(crate) fn retire_deleted(&self, next: &Self) {
        let kept: BTreeSet<_> = next.routes.iter().map(|route| route.name()).collect();
        for route in self.routes.iter().filter(|route| !kept.contains(route.name())) {
            route.calls.retire();
        }
    }

    /// Our parts of the limits that all gateways have together, by route.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (&str, &Part)> {
        self.routes.iter().filter_map(|route| Some((route.name(), route.guard.part()?)))
    }

    /// The destination of a request, if it has one.
    pub(crate) fn find(&self, asked: &Asked) -> Option<Destination> {
        let path = asked.target.path();
        if self.keeps(asked.host, path) {
            let service = service_of(path)?;
            let target = with_prefix(asked.target, &asked.target.as_str()[..=service.len()], "/")?;
            return Some(Destination::Service(service, target));
        }
        let route = self.routes.iter().find(|route| route.takes(asked))?;
        Some(Destination::Route(Arc::clone(route), route.target(asked.target)?))
    }
}

/// Whether a path belongs to the gateway or its services, unless a route takes it on a host of its own.
pub(crate) fn is_reserved(path: &str) -> bool {
    RESERVED.iter().any(|prefix| is_below(path, prefix))
}

/// The service that the first segment names, byte for byte: `/%62roker` is not the broker.
pub(crate) fn service_of(path: &str) -> Option<&'static str> {
    let first = path.strip_prefix('/')?.split('/').next()?;
    SERVICES.into_iter().find(|service| *service == first)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: &str = r#"{"match":{"path_prefix":"/shop"},"service":"shop","strip_prefix":true}"#;

    fn table(routes: &[(&str, &str)]) -> Table {
        let spec =
            |(name, spec): &(&str, &str)| ((*name).to_owned(), serde_json::from_str(spec).unwrap());
        Table::new(&Table::default(), &routes.iter().map(spec).collect())
    }

    /// Who answers, and what is asked of it.
    fn found(table: &Table, host: &str, target: &str) -> Option<(String, String)> {
        found_with(table, (host, target, "GET"), &HeaderMap::new())
    }

    fn found_with(
        table: &Table,
        (host, target, method): (&str, &str, &str),
        headers: &HeaderMap,
    ) -> Option<(String, String)> {
        let target = &target.parse().unwrap();
        let (host, announced, is_there) = (Some(host), "", &|_: &Redirect| false);
        let asked = Asked { host, target, method, headers, announced, is_there };
        let (who, target) = match table.find(&asked)? {
            Destination::Service(service, target) => (service.to_owned(), target),
            Destination::Route(route, target) => (route.plan(|| 0, 0).1.to_owned(), target),
        };
        Some((who, target.to_string()))
    }

    fn to(upstream: &str, target: &str) -> Option<(String, String)> {
        Some((upstream.into(), target.into()))
    }

    #[test]
    fn the_first_segment_names_a_service_and_is_taken_off() {
        let table = Table::default();
        assert_eq!(found(&table, "h", "/broker/v1/topics?a=b"), to("broker", "/v1/topics?a=b"));
        assert_eq!(found(&table, "h", "/replica"), to("replica", "/"));
        assert_eq!(found(&table, "h", "/replica?x"), to("replica", "/?x"));
        assert_eq!(found(&table, "h", "/coordinator/"), to("coordinator", "/"));
        let keys = to("replica", "/v1/kv//a%2Fb%00");
        assert_eq!(found(&table, "h", "/replica/v1/kv//a%2Fb%00"), keys);
        for nowhere in ["/", "/brokers", "/Broker", "/%62roker/x", "//broker/x", "/x/broker"] {
            assert_eq!(found(&table, "h", nowhere), None, "{nowhere}");
        }
    }

    #[test]
    fn narrow_routes_come_before_wide_ones() {
        let strip = r#""strip_prefix":true}"#;
        let route = |matches: &str, service: &str| {
            format!(r#"{{"match":{{{matches}}},"service":"{service}",{strip}"#)
        };
        let table = table(&[
            ("any-shop", &route(r#""path_prefix":"/shop""#, "any")),
            ("cart", &route(r#""path_prefix":"/shop/cart/""#, "cart")),
            ("exact", &route(r#""host":"a.example""#, "exact")),
            ("below", &route(r#""host":"*.example","path_prefix":"/shop/cart""#, "below")),
        ]);
        assert_eq!(found(&table, "a.example", "/shop/cart"), to("exact", "/shop/cart"));
        assert_eq!(found(&table, "b.example", "/shop/cart/1"), to("below", "/1"));
        assert_eq!(found(&table, "example", "/shop/cart/1?q"), to("cart", "/1?q"));
        assert_eq!(found(&table, "x", "/shop"), to("any", "/"));
        assert_eq!(found(&table, "x", "/shopping"), None);
    }

    #[test]
    fn a_route_may_be_for_some_methods_and_fields_only() {
        let table = table(&[
            ("all", SHOP),
            ("reads", r#"{"match":{"path_prefix":"/r","methods":["GET","HEAD"]},"service":"r"}"#),
            (
                "canary",
                r#"{"match":{"path_prefix":"/shop","headers":{"x-new":"1"}},"service":"new"}"#,
            ),
            (
                "beta",
                r#"{"match":{"path_prefix":"/shop","headers":{"x-beta":"*","x-new":"1"}},"service":"beta"}"#,
            ),
        ]);
        let fields = |names: &[&'static str]| {
            let field = |name: &&'static str| {
                (HeaderName::from_static(name), HeaderValue::from_static("1"))
            };
            names.iter().map(field).collect::<HeaderMap>()
        };
        assert!(found_with(&table, ("h", "/r", "HEAD"), &fields(&[])).is_some());
        assert!(found_with(&table, ("h", "/r", "POST"), &fields(&[])).is_none());
        let who = |names| found_with(&table, ("h", "/shop", "GET"), &fields(names)).unwrap().0;
        assert_eq!(who(&[]), "shop");
        assert_eq!(who(&["x-new"]), "new");
        assert_eq!(who(&["x-beta"]), "shop");
        assert_eq!(who(&["x-beta", "x-new"]), "beta");
    }

    #[test]
    fn a_value_by_name_comes_before_any_value() {
        let table = table(&[
            ("a", r#"{"match":{"path_prefix":"/","headers":{"x-canary":"*"}},"service":"any"}"#),
            ("b", r#"{"match":{"path_prefix":"/","headers":{"x-canary":"yes"}},"service":"yes"}"#),
        ]);
        let who = |value| {
            let field = (HeaderName::from_static("x-canary"), HeaderValue::from_static(value));
            let headers = HeaderMap::from_iter([field]);
            found_with(&table, ("h", "/", "GET"), &headers).unwrap().0
        };
        assert_eq!((who("yes").as_str(), who("no").as_str()), ("yes", "any"));
    }

    #[test]
    fn who_may_get_may_ask_for_the_head() {
        let table =
            table(&[("a", r#"{"match":{"path_prefix":"/","methods":["GET"]},"service":"a"}"#)]);
        assert!(found_with(&table, ("h", "/", "HEAD"), &HeaderMap::new()).is_some());
    }

    #[test]
    fn user_routes_cannot_take_a_services_path() {
        let table = table(&[("mine", r#"{"match":{"path_prefix":"/"},"service":"mine"}"#)]);
        assert_eq!(found(&table, "h", "/broker/x"), to("broker", "/x"));
        assert_eq!(found(&table, "h", "/other"), to("mine", "/other"));
    }

    #[test]
    fn a_reserved_path_is_a_routes_where_that_names_it_with_a_host() {
        let route = |host: &str, path: &str| {
            format!(r#"{{"match":{{"host":"{host}","path_prefix":"{path}"}},"service":"own"}}"#)
        };
        let hosts = ["a.example.", "localhost", "127.0.0.1"].map(|host| route(host, "/broker"));
        let all = route("b.example", "/");
        let all = table(&[("a", &hosts[0]), ("b", &hosts[1]), ("c", &hosts[2]), ("d", &all)]);
        assert_eq!(found(&all, "a.example", "/broker/x"), to("own", "/broker/x"));
        assert_eq!(found(&all, "a.example", "/replica/x"), to("replica", "/x"));
        for host in ["localhost", "127.0.0.1", "b.example", "c.example"] {
            assert_eq!(found(&all, host, "/broker/x"), to("broker", "/x"), "{host}");
        }
    }

    #[test]
    fn services_share_a_route_by_weight() {
        let shares = [("canary", 100), ("off", 0)]
            .map(|(service, weight)| Share { service: service.parse().unwrap(), weight });
        let mut rng = sim_bits();
        let canary = (0..1_000).filter(|_| split(&shares, rng()) == Some("canary")).count();
        assert!((450..550).contains(&canary), "{canary}");
        assert!((0..1_000).all(|_| split(&shares, rng()) != Some("off")));
        assert_eq!(split(&[], 0), None);
    }

    fn sim_bits() -> impl FnMut() -> u64 {
        let mut bits = 0_u64;
        move || {
            bits += 1;
            bits.wrapping_mul(0x9e37_79b9_7f4a_7c15)
        }
    }

    #[test]
    fn what_did_not_change_keeps_its_limits() {
        let first = table(&[("shop", SHOP)]);
        let both = BTreeMap::from([
            ("shop".to_owned(), serde_json::from_str(SHOP).unwrap()),
            (
                "new".to_owned(),
                serde_json::from_str(r#"{"match":{"host":"h"},"service":"x"}"#).unwrap(),
            ),
        ]);
        let second = Table::new(&first, &both);
        assert!(second.routes.iter().any(|route| Arc::ptr_eq(route, &first.routes[0])));
    }
}
