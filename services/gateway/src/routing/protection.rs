//! Keeps a request on one route from passing for an authenticated request on another.
//!
//! An application often has an open route and a protected one. It may read `/ADMIN` as `/admin`, and it
//! cannot tell on which route a request with an identity header arrived.

use std::sync::Arc;

use api::gateway::latest::AuthSpec;
use erased::SortErased as _;
use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName};

use super::table::{Route, RouteQuery, TableEntry, is_below};
use crate::message::headers::{is_same_name, remove_all};
use crate::message::spelling::{fold, has_parent_segment, readings};
use crate::message::target::TargetError;
use crate::message::trusted_proxies::parse_network;
use crate::route_auth::copied_headers;

/// Headers that some frameworks prefer to the path of the request.
const PATH_OVERRIDES: [&str; 2] = ["x-original-url", "x-rewrite-url"];
/// Headers that some frameworks prefer to its method.
const METHOD_OVERRIDES: [&str; 3] =
    ["x-http-method-override", "x-http-method", "x-method-override"];

/// The routes of a table that require authentication, or that block their paths with a fixed response.
#[derive(Debug, Default)]
pub(super) struct Protection {
    routes: Vec<Protected>,
    /// The union of the `reserved` headers of all routes.
    reserved: Vec<HeaderName>,
}

#[derive(Debug)]
struct Protected {
    route: Arc<Route>,
    /// Its index in matching order.
    position: usize,
    folded_prefix: String,
    /// The headers that clients may not send to its application.
    reserved: Vec<HeaderName>,
}

impl Protection {
    /// `entries` are in matching order.
    pub(super) fn new(entries: &[TableEntry]) -> Self {
        let routes: Vec<_> = entries
            .iter()
            .enumerate()
            .filter_map(|(position, entry)| Protected::new(entry, position))
            .collect();
        let mut reserved: Vec<_> =
            routes.iter().flat_map(|protected| protected.reserved.clone()).collect();
        reserved.sort_erased_by(|a, b| a.as_str().cmp(b.as_str()));
        reserved.dedup();
        Self { routes, reserved }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.routes.is_empty()
    }

    pub(super) fn sweep(&self) {
        for protected in &self.routes {
            if let Some(auth) = &protected.route.auth {
                auth.sweep();
            }
        }
    }

    /// Rejects a request that has matched `route`, at `position`, only because of its spelling.
    pub(super) fn check(
        &self,
        route: &Route,
        position: usize,
        request: &RouteQuery,
    ) -> Result<(), TargetError> {
        let others = self.routes.iter().filter(|other| other.route.name() != route.name());
        let others = others.filter(|other| other.route.covers_host(request.host));
        if others.clone().next().is_none() {
            return Ok(());
        }
        for path in readings(request.target.path()) {
            if has_parent_segment(&path) {
                return Err(TargetError::DotSegment);
            }
            // `/admin;.css` matches a regex for `.css` only as it is spelled, so later routes count too.
            let still_matches =
                route.path_regex.as_ref().is_none_or(|regex| regex.matches_folded(&path));
            let position = if still_matches { position } else { usize::MAX };
            // A protected route that comes first would have taken the request in this reading of its path.
            let mut earlier = others.clone().take_while(|other| other.position < position);
            if earlier.any(|other| other.would_match(&path, request) && !other.has_checks_of(route))
            {
                return Err(TargetError::SpellsProtectedPath);
            }
        }
        Ok(())
    }

    /// Removes the headers that are reserved by any protected route that may lead to the same application
    /// as `route`.
    pub(super) fn remove_reserved(
        &self,
        route: &Route,
        host: Option<&str>,
        headers: &mut HeaderMap,
    ) {
        let is_in = |list: &[HeaderName], name: &HeaderName| {
            list.iter().any(|listed| is_same_name(listed, name))
        };
        let is_related = |other: &Route| other.covers_host(host) || other.shares_target_with(route);
        remove_all(headers, |name| {
            is_in(&self.reserved, name)
                && self.routes.iter().any(|protected| {
                    is_in(&protected.reserved, name) && is_related(&protected.route)
                })
        });
    }
}

/// Returns true if `auth` requires credentials, or admits only some networks.
pub(super) fn restricts_clients(auth: &AuthSpec) -> bool {
    let is_part =
        |text: &String| parse_network(text).is_some_and(|network| network.prefix_len() > 0);
    let has_networks = !auth.allow.is_empty() && auth.allow.iter().all(is_part);
    has_networks
        || auth.basic.is_some()
        || auth.tokens.is_some()
        || auth.jwt.is_some()
        || auth.forward.is_some()
}

/// Returns true for the status of a fixed response that keeps clients away from a path.
pub(super) fn is_blocking(status: u64) -> bool {
    (400..500).contains(&status)
}

impl Protected {
    /// Returns `None` if the route is open.
    fn new(entry: &TableEntry, position: usize) -> Option<Self> {
        let route = &entry.route;
        let spec = route.spec();
        let status = spec.respond.as_ref().and_then(|respond| respond.status);
        if spec.auth.is_none() && !status.map(u64::from).is_some_and(is_blocking) {
            return None;
        }
        let forward = spec.auth.as_ref().and_then(|auth| auth.forward.as_ref());
        let mut reserved: Vec<_> = forward.into_iter().flat_map(copied_headers).collect();
        // The authentication service needs the client's own credentials.
        reserved.retain(|name| name != AUTHORIZATION && name != COOKIE);
        reserved.extend(PATH_OVERRIDES.map(HeaderName::from_static));
        let folded_prefix = fold(&entry.path().prefix).into_owned();
        Some(Self { route: Arc::clone(route), position, folded_prefix, reserved })
    }

    /// Returns true if the route would match if the request had the folded `path`.
    fn would_match(&self, path: &str, request: &RouteQuery) -> bool {
        let has_path = if self.route.spec().exact_path {
            path == self.folded_prefix
        } else {
            is_below(path, &self.folded_prefix)
        };
        let overrides = METHOD_OVERRIDES.iter().flat_map(|name| request.headers.get_all(*name));
        let mut methods =
            overrides.filter_map(|method| method.to_str().ok()).chain([request.method]);
        has_path
            && self.route.path_regex.as_ref().is_none_or(|regex| regex.matches_folded(path))
            && methods.any(|method| {
                let method = &method.to_ascii_uppercase();
                self.route.meets_conditions(&RouteQuery { method, ..*request })
            })
    }

    /// Returns true if `other` admits the same clients. A token's prefixes depend on the route's name.
    fn has_checks_of(&self, other: &Route) -> bool {
        let auth = &self.route.spec().auth;
        *auth == other.spec().auth && auth.as_ref().is_some_and(|auth| auth.tokens.is_none())
    }
}
