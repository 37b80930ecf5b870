//! The route table: the user routes, and the paths that are reserved for the gateway and its services.
//!
//! The table is immutable and swapped atomically, so a lookup sees a consistent version.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::latest::RouteSpec;
use api::gateway::{Balance, HttpMethod, RateKey, Redirect, RouteMatch, Share};
use erased::InsertEach as _;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue};
use resilience::balance::{Strategy, hash_of};
use resilience::system_random;

use super::file_access::FileAccess;
use super::path_regex::PathRegex;
use super::protection::{Protection, restricts_clients};
use super::sticky::{Session, Stickiness};
use crate::limits::auth_checks::AuthCheckLimit;
use crate::limits::route_limits::RouteLimits;
use crate::limits::shared_limits::{Demand, QuotaShare, ROUND_INTERVAL};
use crate::message::fixed_response::FixedResponse;
use crate::message::rewrite::{HeaderMutations, replace_path, replace_prefix};
use crate::message::target::{TargetError, normalize_path, strip_trailing_dot};
use crate::metrics::RequestSeries;
use crate::route_auth::RouteAuth;
use crate::upstream::Selection;

/// First path segments that belong to the gateway or its services. A route may claim one, or a path below
/// it, only on an exact host, unless the gateway has an admin listener.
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
    DASHBOARD,
];

/// Path prefix of the dashboard.
pub(crate) const DASHBOARD: &str = "/ui";

/// The services with a built-in route.
pub(crate) const SERVICES: [&str; 3] = ["coordinator", "broker", "replica"];

/// The timeouts, retries and load balancing of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    pub timeout: Duration,
    pub per_try: Option<Duration>,
    pub retries: u32,
    /// The route's own idle timeout.
    pub idle_timeout: Option<Duration>,
    pub selection: Selection,
    /// The response names its endpoint in a cookie.
    pub has_cookie: bool,
    /// Send a hedged request if the first attempt is slow.
    pub hedge: bool,
}

/// The policy of the built-in routes. Its timeout exceeds the longest long poll, which is 60 s.
pub(crate) const SERVICE_POLICY: Policy = Policy {
    timeout: Duration::from_secs(75),
    per_try: None,
    retries: 2,
    idle_timeout: None,
    selection: Selection { strategy: Strategy::LeastLatency, sticky: None },
    has_cookie: false,
    hedge: false,
};

impl Policy {
    /// Applies the defaults to a route's policy. [`Route::plan`] sets the key of an affinity.
    fn of(spec: &RouteSpec) -> Self {
        let policy = &spec.policy;
        let strategy = match policy.balance.unwrap_or_default() {
            Balance::RoundRobin => Strategy::RoundRobin,
            Balance::LeastLatency => Strategy::LeastLatency,
            Balance::ConsistentHash => Strategy::Affinity(0),
        };
        let timeout_ms = policy.timeout_ms.unwrap_or(api::gateway::default_timeout_ms());
        Self {
            timeout: Duration::from_millis(timeout_ms),
            per_try: policy.per_try_timeout_ms.map(Duration::from_millis),
            retries: policy.retries.unwrap_or(2),
            idle_timeout: spec.idle_timeout_seconds.map(Duration::from_secs),
            selection: Selection { strategy, sticky: None },
            has_cookie: spec.sticky.as_ref().is_some_and(|sticky| sticky.cookie.is_some()),
            hedge: policy.hedge,
        }
    }
}

/// A compiled user route. Its policies are resolved here, when the configuration changes, and one
/// that is off is `None`.
#[derive(Debug)]
pub(crate) struct Route {
    name: String,
    spec: RouteSpec,
    host: Option<HostPattern>,
    /// At least one.
    paths: Vec<RoutePath>,
    pub(super) path_regex: Option<PathRegex>,
    methods: Vec<&'static str>,
    /// Required headers. `None` matches any value.
    headers: Vec<(HeaderName, Option<HeaderValue>)>,
    upstream: String,
    policy: Policy,
    /// The header whose value is the key for consistent hashing, in place of the client's address.
    hash_header: Option<HeaderName>,
    /// The `Host` to send upstream, in place of the client's.
    pub(crate) upstream_host: Option<HeaderValue>,
    pub(crate) fixed_response: Option<FixedResponse>,
    pub(crate) auth: Option<Arc<RouteAuth>>,
    /// `auth` requires credentials, or admits only some networks.
    pub(crate) restricts_clients: bool,
    pub(crate) stickiness: Option<Stickiness>,
    pub(crate) failure_statuses: Option<Arc<[u16]>>,
    pub(crate) limits: Option<RouteLimits>,
    pub(crate) auth_check_limit: Option<AuthCheckLimit>,
    pub(crate) calls: Arc<RequestSeries>,
    pub(crate) cors: Option<chassis::cors::Policy>,
    pub(crate) request_headers: HeaderMutations,
    pub(crate) response_headers: HeaderMutations,
}

/// One of the paths of a route.
#[derive(Debug)]
pub(crate) struct RoutePath {
    /// Without a trailing slash.
    pub prefix: String,
    /// The only path that matches, with `exact_path`.
    exact: Option<String>,
    /// The part of `prefix` that is removed from the forwarded path.
    pub stripped: Option<HeaderValue>,
}

impl RoutePath {
    fn new(spec: &RouteSpec, path: &str) -> Self {
        // Request paths are normalized in the same way.
        let path = normalize_path(path).unwrap_or(Cow::Borrowed(path));
        let prefix = path.trim_end_matches('/');
        Self {
            prefix: prefix.to_owned(),
            exact: spec.exact_path.then(|| path.to_string()),
            stripped: stripped_prefix(spec, prefix),
        }
    }

    /// Returns the start of a request's path that a rewrite or a redirect replaces.
    pub(crate) fn matched(&self) -> &str {
        self.exact.as_deref().unwrap_or(&self.prefix)
    }

    fn covers(&self, path: &str) -> bool {
        match &self.exact {
            Some(exact) => exact == path,
            None => is_below(path, &self.prefix),
        }
    }
}

/// A route with one of its paths. Each path has its own position in the matching order.
#[derive(Debug)]
pub(super) struct TableEntry {
    pub route: Arc<Route>,
    path_index: usize,
}

impl TableEntry {
    pub(super) fn path(&self) -> &RoutePath {
        self.route.path(self.path_index)
    }

    /// Returns true if the host and path conditions hold.
    fn covers(&self, host: Option<&str>, path: &str) -> bool {
        self.route.covers_host(host)
            && self.path().covers(path)
            && self.route.path_regex.as_ref().is_none_or(|regex| regex.matches(path))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum HostPattern {
    Exact(String),
    /// The suffix after the `*`, including the dot.
    Below(String),
}

/// The sort key that puts specific routes first. The fields are compared in this order, and `false` comes
/// before `true`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    host: HostRank,
    prefix_len: Reverse<usize>,
    matches_paths_below: bool,
    lacks_regex: bool,
    headers: Reverse<usize>,
    headers_with_any_value: usize,
    matches_any_method: bool,
    /// A redirect comes first, because it does not match requests that are already at its destination.
    is_proxied: bool,
    name: String,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum HostRank {
    Exact,
    Below { suffix_len: Reverse<usize> },
    Any,
}

impl Route {
    /// Compiles a validated route.
    pub(crate) fn new(name: &str, spec: &RouteSpec) -> Self {
        let upstream = match &spec.service {
            Some(service) => service.to_string(),
            None => route_upstream(name),
        };
        let mut methods: Vec<_> =
            spec.matches.methods.iter().map(|method| method.as_str()).collect();
        if methods.contains(&HttpMethod::Get.as_str()) {
            // RFC 9110 §9.3.2: HEAD is GET without a body.
            methods.push(HttpMethod::Head.as_str());
        }

        let rewrite = spec.rewrite.clone().unwrap_or_default();
        Self {
            name: name.to_owned(),
            host: spec.matches.host.as_deref().map(host_pattern),
            paths: spec.paths().map(|path| RoutePath::new(spec, path)).collect(),
            path_regex: spec.path_regex.as_deref().and_then(|regex| PathRegex::new(regex).ok()),
            methods,
            headers: spec
                .matches
                .headers
                .iter()
                .filter_map(|(name, value)| required_header(name, value))
                .collect(),
            upstream,
            policy: Policy::of(spec),
            hash_header: spec.policy.hash_header.as_deref().and_then(|name| name.parse().ok()),
            upstream_host: rewrite
                .host
                .as_deref()
                .and_then(|host| HeaderValue::from_bytes(host.as_bytes()).ok()),
            fixed_response: spec.respond.as_ref().map(FixedResponse::new),
            auth: spec.auth.as_ref().map(|auth| Arc::new(RouteAuth::new(auth))),
            restricts_clients: spec.auth.as_ref().is_some_and(restricts_clients),
            stickiness: spec.sticky.as_ref().map(Stickiness::new),
            failure_statuses: spec.failure_statuses.as_deref().map(Arc::from),
            limits: RouteLimits::new(&spec.policy),
            auth_check_limit: AuthCheckLimit::of_route(spec),
            calls: Arc::default(),
            cors: spec.cors.as_ref().map(crate::message::cors::policy),
            request_headers: HeaderMutations::new(&rewrite.request_headers),
            response_headers: HeaderMutations::new(&rewrite.response_headers),
            spec: spec.clone(),
        }
    }

    /// Compiles a new definition of this route. It keeps the metrics, and the keys of an unchanged `auth`.
    fn replaced_by(&self, spec: &RouteSpec) -> Self {
        let new = Self { calls: Arc::clone(&self.calls), ..Self::new(&self.name, spec) };
        if spec.auth == self.spec.auth { Self { auth: self.auth.clone(), ..new } } else { new }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn spec(&self) -> &RouteSpec {
        &self.spec
    }

    /// Returns the path with the `path_index` of a [`Destination`].
    pub(crate) fn path(&self, index: usize) -> &RoutePath {
        &self.paths[index]
    }

    /// Returns the session of a request, if the route is sticky.
    pub(crate) fn session(
        &self,
        headers: &HeaderMap,
        client: impl FnOnce() -> Option<IpAddr>,
    ) -> Option<Session> {
        Some(self.stickiness.as_ref()?.session(headers, client()))
    }

    /// Returns the policy and the upstream for a request, after applying the traffic split.
    pub(crate) fn plan(
        &self,
        headers: &HeaderMap,
        session: Option<Session>,
        client: impl FnOnce() -> Option<IpAddr>,
    ) -> (Policy, &str) {
        let mut policy = self.policy;
        policy.selection.sticky = session.and_then(|session| session.sticky);
        let mut affinity = session.map(|session| session.draw);
        if let Strategy::Affinity(key) = &mut policy.selection.strategy {
            *key = match self.hash_header.as_ref().and_then(|name| headers.get(name)) {
                Some(value) => hash_of(value.as_bytes()),
                None => hash_of(&client()),
            };
            affinity.get_or_insert(*key);
        }
        let service = match &self.spec.policy.split[..] {
            [] => None,
            // A client that sticks to an endpoint also sticks to one side of the split.
            shares => split(shares, affinity.unwrap_or_else(system_random)),
        };
        (policy, service.unwrap_or(&self.upstream))
    }

    /// Returns the request headers that this route sets, removes, balances by or limits by.
    pub(crate) fn managed_headers(&self) -> impl Iterator<Item = &str> {
        let policy = &self.spec.policy;
        let rate_key = policy.rate_limit.as_ref().and_then(|limit| match &limit.by {
            RateKey::Header(name) => Some(name.as_str()),
            RateKey::All | RateKey::Client => None,
        });
        let sticky = self.spec.sticky.as_ref().and_then(|sticky| sticky.header.as_deref());
        self.request_headers
            .names()
            .chain(policy.hash_header.as_deref())
            .chain(rate_key)
            .chain(sticky)
            .chain(self.spec.add_request_id.then_some("x-request-id"))
    }

    /// Returns true if all requests go to one of Quartet's own services.
    pub(crate) fn is_to_service(&self) -> bool {
        let policy = &self.spec.policy;
        SERVICES.contains(&&*self.upstream) && policy.split.is_empty() && policy.mirror.is_none()
    }

    pub(super) fn shares_target_with(&self, other: &Self) -> bool {
        self.upstream == other.upstream
            || self.spec.dns.is_some() && self.spec.dns == other.spec.dns
            || self.spec.endpoints.iter().any(|url| other.spec.endpoints.contains(url))
    }

    pub(super) fn covers_host(&self, host: Option<&str>) -> bool {
        match &self.host {
            None => true,
            Some(HostPattern::Exact(exact)) => host == Some(exact),
            Some(HostPattern::Below(suffix)) => host.is_some_and(|host| host.ends_with(suffix)),
        }
    }

    /// Returns true if the route's other conditions hold.
    pub(super) fn meets_conditions(&self, request: &RouteQuery) -> bool {
        let has = |(name, value): &(HeaderName, Option<HeaderValue>)| match value {
            Some(value) => request.headers.get_all(name).iter().any(|sent| sent == value),
            None => request.headers.contains_key(name),
        };
        let announces = |(name, _): &(HeaderName, _)| {
            let mut names = request.preflight_headers.split(',');
            names.any(|announced| announced.trim().eq_ignore_ascii_case(name.as_str()))
        };
        (self.methods.is_empty() || self.methods.contains(&request.method))
            && self.headers.iter().all(|header| has(header) || announces(header))
            && !self.spec.redirect.as_ref().is_some_and(request.is_at_destination)
    }

    fn rank(&self, path: &RoutePath) -> Rank {
        Rank {
            host: match &self.host {
                Some(HostPattern::Exact(_)) => HostRank::Exact,
                Some(HostPattern::Below(suffix)) => {
                    HostRank::Below { suffix_len: Reverse(suffix.len()) }
                }
                None => HostRank::Any,
            },
            prefix_len: Reverse(path.prefix.len()),
            matches_paths_below: path.exact.is_none(),
            lacks_regex: self.path_regex.is_none(),
            headers: Reverse(self.headers.len()),
            headers_with_any_value: self
                .headers
                .iter()
                .filter(|(_, value)| value.is_none())
                .count(),
            matches_any_method: self.methods.is_empty(),
            is_proxied: self.spec.redirect.is_none(),
            name: self.name.clone(),
        }
    }

    /// Returns the request target after the prefix rewrite.
    fn upstream_target(&self, path: &RoutePath, requested: &PathAndQuery) -> Option<PathAndQuery> {
        let new = self.spec.rewrite.as_ref().and_then(|rewrite| rewrite.path_prefix.as_deref());
        match new {
            Some(new) if self.spec.exact_path => replace_path(requested, path.matched(), new),
            Some(new) => replace_prefix(requested, path.matched(), new),
            None if self.spec.strip_prefix => replace_prefix(requested, path.matched(), "/"),
            None => Some(requested.clone()),
        }
    }
}

/// Returns the part of its `matched` prefix that a route removes. Returns `None` if it removes
/// nothing, or replaces the prefix in a way that `X-Forwarded-Prefix` cannot express.
fn stripped_prefix(spec: &RouteSpec, matched: &str) -> Option<HeaderValue> {
    let stripped = match spec.rewrite.as_ref().and_then(|rewrite| rewrite.path_prefix.as_deref()) {
        Some(new) => matched.strip_suffix(new.trim_end_matches('/'))?,
        None if spec.strip_prefix => matched,
        None => return None,
    };
    HeaderValue::from_bytes(stripped.as_bytes()).ok().filter(|stripped| !stripped.is_empty())
}

/// The weight of the route's own service in a traffic split.
const OWN_WEIGHT: u64 = 100;

/// Selects a weighted service with the uniform value `draw`. `None` selects the route's own
/// service.
fn split(shares: &[Share], draw: u64) -> Option<&str> {
    let total = OWN_WEIGHT + shares.iter().map(|share| u64::from(share.weight)).sum::<u64>();
    // This scales `draw` from the range of `u64` to `0..total`, in which the shares follow each other.
    let mut point = ((u128::from(draw) * u128::from(total)) >> 64) as u64;
    for share in shares {
        let weight = u64::from(share.weight);
        if point < weight {
            return Some(share.service.as_str());
        }
        point -= weight;
    }
    None
}

/// Compiles an entry of `match.headers`, in which `*` stands for any value.
fn required_header(name: &str, value: &str) -> Option<(HeaderName, Option<HeaderValue>)> {
    let value =
        if value == "*" { None } else { Some(HeaderValue::from_bytes(value.as_bytes()).ok()?) };
    Some((name.parse().ok()?, value))
}

fn host_pattern(host: &str) -> HostPattern {
    let host = strip_trailing_dot(host).to_ascii_lowercase();
    match host.strip_prefix('*') {
        Some(suffix) => HostPattern::Below(suffix.to_owned()),
        None => HostPattern::Exact(host),
    }
}

/// Returns the exact host on which a route may claim reserved paths. IP addresses and `localhost`
/// are excluded, so that the gateway's API stays reachable to delete such a route.
pub(crate) fn exact_host(matches: &RouteMatch) -> Option<String> {
    match host_pattern(matches.host.as_deref()?) {
        HostPattern::Exact(host) => {
            let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
            (!is_address && host != "localhost").then_some(host)
        }
        HostPattern::Below(_) => None,
    }
}

/// Name prefix of the upstreams of routes that define their own endpoints.
const ROUTE_UPSTREAM_PREFIX: &str = "route:";

/// Returns the upstream name for a route that defines its own endpoints.
pub(crate) fn route_upstream(route: &str) -> String {
    format!("{ROUTE_UPSTREAM_PREFIX}{route}")
}

/// Returns the route that an upstream belongs to. The inverse of [`route_upstream`].
pub(crate) fn route_of_upstream(upstream: &str) -> Option<&str> {
    upstream.strip_prefix(ROUTE_UPSTREAM_PREFIX)
}

/// Returns true if `path` equals `prefix` or extends it by whole segments.
pub(crate) fn is_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The properties of a request that routes match on.
#[derive(Clone, Copy)]
pub(crate) struct RouteQuery<'a> {
    pub host: Option<&'a str>,
    pub target: &'a PathAndQuery,
    pub method: &'a str,
    pub headers: &'a HeaderMap,
    /// For a CORS preflight, the comma-separated names of the headers that the request will have.
    pub preflight_headers: &'a str,
    /// Returns true if the request is already at the destination of a redirect.
    pub is_at_destination: &'a dyn Fn(&Redirect) -> bool,
}

/// The result of a route lookup.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    pub route: Arc<Route>,
    /// The request target to send upstream.
    pub target: PathAndQuery,
    /// The index of the route's path that has matched.
    pub path_index: usize,
    /// The index in matching order.
    position: usize,
}

/// All user routes, most specific first.
#[derive(Debug, Default)]
pub(crate) struct RouteTable {
    routes: Vec<Arc<Route>>,
    entries: Vec<TableEntry>,
    pub(crate) file_access: Arc<FileAccess>,
    /// The reserved paths that routes have claimed, by host.
    claimed: BTreeMap<String, Vec<String>>,
    /// The gateway has an admin listener, so no path is reserved.
    has_all_paths: bool,
    protection: Protection,
    /// Routes and service instances have not been loaded from the coordinator yet.
    pub(crate) is_loading: bool,
}

impl RouteTable {
    /// Returns a table without routes, whose successors keep `has_all_paths`.
    pub(crate) fn empty(has_all_paths: bool) -> Self {
        Self { has_all_paths, ..Self::default() }
    }

    /// Builds a table. Routes that are unchanged since `previous` keep the state of their limits.
    pub(crate) fn new(previous: &Self, specs: &BTreeMap<String, RouteSpec>) -> Self {
        let has_all_paths = previous.has_all_paths;
        let previous: BTreeMap<&str, _> =
            previous.routes.iter().map(|route| (route.name.as_str(), route)).collect();
        let route = |(name, spec): (&String, &RouteSpec)| match previous.get(name.as_str()) {
            Some(route) if route.spec == *spec => Arc::clone(route),
            Some(route) => Arc::new(route.replaced_by(spec)),
            None => Arc::new(Route::new(name, spec)),
        };
        let mut routes: Vec<_> = specs.iter().map(route).collect();
        routes.sort_by_cached_key(|route| route.rank(route.path(0)));
        let mut entries = Vec::new();
        for route in &routes {
            for path_index in 0..route.paths.len() {
                entries.push(TableEntry { route: Arc::clone(route), path_index });
            }
        }
        entries.sort_by_cached_key(|entry| entry.route.rank(entry.path()));
        let mut claimed: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for entry in entries.iter().filter(|entry| is_reserved(&entry.path().prefix)) {
            if let Some(host) = exact_host(&entry.route.spec.matches) {
                claimed.entry(host).or_default().push(entry.path().prefix.clone());
            }
        }
        Self {
            protection: Protection::new(&entries),
            entries,
            file_access: Arc::default(),
            routes,
            claimed,
            has_all_paths,
            is_loading: false,
        }
    }

    /// Returns true if any route has claimed a reserved path.
    pub(crate) fn has_claims(&self) -> bool {
        !self.claimed.is_empty()
    }

    /// Returns true if `path` is reserved and no route has claimed it on `host`.
    pub(crate) fn is_gateway_path(&self, host: Option<&str>, path: &str) -> bool {
        if self.has_all_paths || !is_reserved(path) {
            return false;
        }
        let Some(claimed) = host.and_then(|host| self.claimed.get(host)) else { return true };
        !claimed.iter().any(|prefix| is_below(path, prefix))
    }

    /// Returns true if any route has this host and path, whatever its other conditions.
    pub(crate) fn covers(&self, host: Option<&str>, path: &str) -> bool {
        self.entries.iter().any(|entry| entry.covers(host, path))
    }

    /// Returns true if any route requires authentication or blocks its paths.
    pub(crate) const fn has_protected_routes(&self) -> bool {
        !self.protection.is_empty()
    }

    /// Rejects a request that an application could take for one of a protected route.
    pub(crate) fn check_spelling(
        &self,
        to: &Destination,
        request: &RouteQuery,
    ) -> Result<(), TargetError> {
        self.protection.check(&to.route, to.position, request)
    }

    /// Removes the headers that only forward auth may set for the application of `route`.
    pub(crate) fn remove_reserved(
        &self,
        route: &Route,
        host: Option<&str>,
        headers: &mut HeaderMap,
    ) {
        self.protection.remove_reserved(route, host, headers);
    }

    /// Closes the idle connections that authentication has opened.
    pub(crate) fn sweep(&self) {
        self.protection.sweep();
    }

    /// Returns all routes in matching order.
    pub(crate) fn routes(&self) -> &[Arc<Route>] {
        &self.routes
    }

    /// Returns the headers that select among the routes for this host and path.
    pub(crate) fn matched_headers<'a>(
        &'a self,
        host: Option<&'a str>,
        path: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        let entries = self.entries.iter().filter(move |entry| entry.covers(host, path));
        entries.flat_map(|entry| entry.route.headers.iter().map(|(name, _)| name.as_str()))
    }

    /// Removes the metric series of the routes that `next`, which replaces this table, does not have.
    pub(crate) fn retire_deleted(&self, next: &Self) {
        let remaining: BTreeSet<_> = next.routes.iter().map(|route| route.name()).collect();
        for route in self.routes.iter().filter(|route| !remaining.contains(route.name())) {
            route.calls.retire();
        }
    }

    /// Returns this gateway's share of each global rate limit, by route.
    pub(crate) fn quota_shares(&self) -> impl Iterator<Item = (&str, &QuotaShare)> {
        self.routes.iter().filter_map(|route| Some((route.name(), route.limits.as_ref()?.share()?)))
    }

    /// Returns the demand for each global rate limit in the last round, and resets the counts.
    pub(crate) fn take_demand(&self) -> Demand {
        self.quota_shares()
            .map(|(route, share)| (route.to_owned(), share.take_demand(ROUND_INTERVAL)))
            .insert_each()
    }

    /// Returns the destination of a request, if any route matches.
    pub(crate) fn find(&self, request: &RouteQuery) -> Option<Destination> {
        let path = request.target.path();
        if self.is_gateway_path(request.host, path) {
            return None;
        }
        let is_match = |entry: &TableEntry| {
            entry.covers(request.host, path) && entry.route.meets_conditions(request)
        };
        let position = self.entries.iter().position(is_match)?;
        let entry = &self.entries[position];
        Some(Destination {
            route: Arc::clone(&entry.route),
            target: entry.route.upstream_target(entry.path(), request.target)?,
            path_index: entry.path_index,
            position,
        })
    }
}

/// Returns the Quartet service that a target names, and the target without that prefix.
pub(crate) fn find_service(target: &PathAndQuery) -> Option<(&'static str, PathAndQuery)> {
    let service = service_of(target.path())?;
    Some((service, replace_prefix(target, &target.as_str()[..=service.len()], "/")?))
}

/// Returns true if `path` is below one of the [`RESERVED`] prefixes.
pub(crate) fn is_reserved(path: &str) -> bool {
    let end = path.bytes().skip(1).position(|byte| byte == b'/').map_or(path.len(), |at| at + 1);
    RESERVED.contains(&&path[..end])
}

/// Returns the service that the first segment names, byte for byte: `/%62roker` is not the broker.
pub(crate) fn service_of(path: &str) -> Option<&'static str> {
    let first = path.strip_prefix('/')?.split('/').next()?;
    SERVICES.into_iter().find(|service| *service == first)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: &str = r#"{"match":{"path_prefix":"/shop"},"service":"shop","strip_prefix":true}"#;

    fn table(routes: &[(&str, &str)]) -> RouteTable {
        let spec =
            |(name, spec): &(&str, &str)| ((*name).to_owned(), serde_json::from_str(spec).unwrap());
        RouteTable::new(&RouteTable::default(), &routes.iter().map(spec).collect())
    }

    /// Returns the upstream and the rewritten target of a GET request.
    fn lookup(table: &RouteTable, host: &str, target: &str) -> Option<(String, String)> {
        lookup_with(table, host, target, "GET", &HeaderMap::new())
    }

    fn lookup_with(
        table: &RouteTable,
        host: &str,
        target: &str,
        method: &str,
        headers: &HeaderMap,
    ) -> Option<(String, String)> {
        let target = &target.parse().unwrap();
        let host = Some(host);
        let preflight_headers = "";
        let is_at_destination = &|_: &Redirect| false;
        let request =
            RouteQuery { host, target, method, headers, preflight_headers, is_at_destination };
        let (upstream_name, target) = match table.find(&request) {
            None => find_service(target).map(|(service, target)| (service.to_owned(), target))?,
            Some(Destination { route, target, .. }) => {
                (route.plan(&HeaderMap::new(), None, || None).1.to_owned(), target)
            }
        };
        Some((upstream_name, target.to_string()))
    }

    fn to(upstream: &str, target: &str) -> Option<(String, String)> {
        Some((upstream.into(), target.into()))
    }

    #[test]
    fn first_segment_selects_service_and_is_stripped() {
        let table = RouteTable::default();
        assert_eq!(lookup(&table, "h", "/broker/v1/topics?a=b"), to("broker", "/v1/topics?a=b"));
        assert_eq!(lookup(&table, "h", "/replica"), to("replica", "/"));
        assert_eq!(lookup(&table, "h", "/replica?x"), to("replica", "/?x"));
        assert_eq!(lookup(&table, "h", "/coordinator/"), to("coordinator", "/"));
        let keys = to("replica", "/v1/kv//a%2Fb%00");
        assert_eq!(lookup(&table, "h", "/replica/v1/kv//a%2Fb%00"), keys);
        for unrouted in ["/", "/brokers", "/Broker", "/%62roker/x", "//broker/x", "/x/broker"] {
            assert_eq!(lookup(&table, "h", unrouted), None, "{unrouted}");
        }
    }

    #[test]
    fn specific_routes_match_before_general_ones() {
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
        assert_eq!(lookup(&table, "a.example", "/shop/cart"), to("exact", "/shop/cart"));
        assert_eq!(lookup(&table, "b.example", "/shop/cart/1"), to("below", "/1"));
        assert_eq!(lookup(&table, "example", "/shop/cart/1?q"), to("cart", "/1?q"));
        assert_eq!(lookup(&table, "x", "/shop"), to("any", "/"));
        assert_eq!(lookup(&table, "x", "/shopping"), None);
    }

    #[test]
    fn route_matches_on_methods_and_headers() {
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
        let header_set = |names: &[&'static str]| {
            let header = |name: &&'static str| {
                (HeaderName::from_static(name), HeaderValue::from_static("1"))
            };
            names.iter().map(header).collect::<HeaderMap>()
        };
        assert!(lookup_with(&table, "h", "/r", "HEAD", &header_set(&[])).is_some());
        assert!(lookup_with(&table, "h", "/r", "POST", &header_set(&[])).is_none());
        let upstream_name =
            |names| lookup_with(&table, "h", "/shop", "GET", &header_set(names)).unwrap().0;
        assert_eq!(upstream_name(&[]), "shop");
        assert_eq!(upstream_name(&["x-new"]), "new");
        assert_eq!(upstream_name(&["x-beta"]), "shop");
        assert_eq!(upstream_name(&["x-beta", "x-new"]), "beta");
    }

    #[test]
    fn exact_header_value_precedes_wildcard() {
        let table = table(&[
            ("a", r#"{"match":{"path_prefix":"/","headers":{"x-canary":"*"}},"service":"any"}"#),
            ("b", r#"{"match":{"path_prefix":"/","headers":{"x-canary":"yes"}},"service":"yes"}"#),
        ]);
        let upstream_name = |value| {
            let header = (HeaderName::from_static("x-canary"), HeaderValue::from_static(value));
            let headers = HeaderMap::from_iter([header]);
            lookup_with(&table, "h", "/", "GET", &headers).unwrap().0
        };
        assert_eq!((upstream_name("yes").as_str(), upstream_name("no").as_str()), ("yes", "any"));
    }

    #[test]
    fn get_route_also_matches_head() {
        let table =
            table(&[("a", r#"{"match":{"path_prefix":"/","methods":["GET"]},"service":"a"}"#)]);
        assert!(lookup_with(&table, "h", "/", "HEAD", &HeaderMap::new()).is_some());
    }

    #[test]
    fn user_route_cannot_shadow_service_path() {
        let table = table(&[("mine", r#"{"match":{"path_prefix":"/"},"service":"mine"}"#)]);
        assert_eq!(lookup(&table, "h", "/broker/x"), to("broker", "/x"));
        assert_eq!(lookup(&table, "h", "/other"), to("mine", "/other"));
    }

    #[test]
    fn reserved_path_is_claimed_only_on_exact_host() {
        let route = |host: &str, path: &str| {
            format!(r#"{{"match":{{"host":"{host}","path_prefix":"{path}"}},"service":"own"}}"#)
        };
        let hosts = ["a.example.", "localhost", "127.0.0.1"].map(|host| route(host, "/broker"));
        let all = route("b.example", "/");
        let all = table(&[("a", &hosts[0]), ("b", &hosts[1]), ("c", &hosts[2]), ("d", &all)]);
        assert_eq!(lookup(&all, "a.example", "/broker/x"), to("own", "/broker/x"));
        assert_eq!(lookup(&all, "a.example", "/replica/x"), to("replica", "/x"));
        for host in ["localhost", "127.0.0.1", "b.example", "c.example"] {
            assert_eq!(lookup(&all, host, "/broker/x"), to("broker", "/x"), "{host}");
        }
    }

    #[test]
    fn traffic_split_follows_weights() {
        let shares = [("canary", 100), ("off", 0)]
            .map(|(service, weight)| Share { service: service.parse().unwrap(), weight });
        let mut rng = uniform_bits();
        let canary = (0..1_000).filter(|_| split(&shares, rng()) == Some("canary")).count();
        assert!((450..550).contains(&canary), "{canary}");
        assert!((0..1_000).all(|_| split(&shares, rng()) != Some("off")));
        assert_eq!(split(&[], 0), None);
    }

    fn uniform_bits() -> impl FnMut() -> u64 {
        let mut bits = 0_u64;
        move || {
            bits += 1;
            bits.wrapping_mul(0x9e37_79b9_7f4a_7c15)
        }
    }

    #[test]
    fn unchanged_route_keeps_its_limits() {
        let first = table(&[("shop", SHOP)]);
        let both = BTreeMap::from([
            ("shop".to_owned(), serde_json::from_str(SHOP).unwrap()),
            (
                "new".to_owned(),
                serde_json::from_str(r#"{"match":{"host":"h"},"service":"x"}"#).unwrap(),
            ),
        ]);
        let second = RouteTable::new(&first, &both);
        assert!(second.routes.iter().any(|route| Arc::ptr_eq(route, &first.routes[0])));
    }

    #[test]
    fn route_reports_only_prefix_that_it_removes() {
        let stripped = |option: &str, matched| {
            let spec = format!(r#"{{"match":{{}},"service":"s"{option}}}"#);
            stripped_prefix(&serde_json::from_str(&spec).unwrap(), matched)
        };
        assert_eq!(stripped(r#","strip_prefix":true"#, "/api/v1").unwrap(), "/api/v1");
        assert_eq!(stripped(r#","rewrite":{"path_prefix":"/v1"}"#, "/api/v1").unwrap(), "/api");
        assert_eq!(stripped(r#","rewrite":{"path_prefix":"/v2"}"#, "/api/v1"), None);
        assert_eq!(stripped(r#","strip_prefix":true"#, ""), None);
        assert_eq!(stripped("", "/api"), None);
    }
}
