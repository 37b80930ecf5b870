//! Finds the redirects that send every client into a loop.

use std::borrow::Cow;

use api::gateway::latest::RouteSpec;
use http::HeaderMap;
use http::header::{LOCATION, SET_COOKIE};

use super::{Routes, SAMPLE, Sample, compile, covers_host, host_of, narrower};
use crate::message::rewrite::redirect;
use crate::message::target::normalize_path;
use crate::routing::site_settings::{SiteSpecs, requires_https};
use crate::routing::table::{Destination, is_below};

/// Browsers give up after 20 redirects, and curl after 50.
const MAX_HOPS: usize = 50;
const MAX_EXITS: usize = 100;

#[derive(Debug, thiserror::Error)]
#[error(
    "the redirect would loop (routes: {}); change its target, set `exact_path = true`, or first add a \
     route for the target",
    .routes.join(", ")
)]
pub(crate) struct RedirectLoop {
    routes: Vec<String>,
    /// The client returns to its first URL.
    pub is_cycle: bool,
    /// The client changes to a scheme that it never leaves, and that another server may serve.
    pub leaves_scheme: bool,
}

/// Returns the loop that all requests for one of the paths of the route `name` enter. A later one of
/// `sources` overrides an earlier one.
pub(crate) fn find_loop(
    name: &str,
    spec: &RouteSpec,
    sources: &[&Routes],
    sites: &SiteSpecs,
) -> Option<RedirectLoop> {
    let target = match &spec.redirect {
        Some(redirect) => redirect.path_prefix.as_deref(),
        None => {
            let mut headers = spec.respond.as_ref()?.headers.iter();
            Some(headers.find(|(name, _)| name.eq_ignore_ascii_case("location"))?.1.as_str())
        }
    };
    // A regex may match neither the prefix nor a sample below it.
    let target = target.filter(|target| spec.path_regex.is_some() && target.starts_with('/'));
    spec.paths().chain(target).find_map(|path| {
        let prefix = path.trim_end_matches(['/', '*']);
        let host = host_of(spec);
        let own = [(host, path.to_owned()), (host, format!("{prefix}/{SAMPLE}"))];
        let mut found = None;
        for (host, path) in own.into_iter().chain(possible_exits(spec, prefix, sources)) {
            for scheme in ["http", "https"] {
                let start = after_site(Sample::new(scheme, host, &path)?, sites)?;
                if route_of(&start, sources).is_some_and(|first| first.route.name() == name) {
                    let endless = follow(&start, sources, sites)?;
                    found.get_or_insert(endless);
                }
            }
        }
        found
    })
}

/// Returns the hosts and paths that `spec` may redirect to a route with a narrower host or path.
fn possible_exits<'a>(
    spec: &'a RouteSpec,
    prefix: &str,
    sources: &[&'a Routes],
) -> Vec<(&'a str, String)> {
    let target = spec.redirect.as_ref().and_then(|redirect| redirect.path_prefix.as_deref());
    let target = target.unwrap_or(prefix).trim_end_matches('/');
    let mut exits = Vec::new();
    for &source in sources {
        for other in source.values().filter(|other| other.redirect.is_none()) {
            let Some(host) = narrower(host_of(other), host_of(spec), covers_host) else { continue };
            for path in other.paths().filter(|path| is_below(path, target)) {
                exits.push((host, format!("{prefix}{}", &path[target.len()..])));
            }
            if exits.len() >= MAX_EXITS {
                return exits;
            }
        }
    }
    exits
}

/// Follows redirects as a browser does. Returns `None` if they end or may leave the gateway.
fn follow(start: &Sample, sources: &[&Routes], sites: &SiteSpecs) -> Option<RedirectLoop> {
    let mut found = RedirectLoop { routes: Vec::new(), is_cycle: false, leaves_scheme: true };
    let mut request = Sample::of(start.url.clone())?;
    for _ in 0..MAX_HOPS {
        let destination = route_of(&request, sources)?;
        let route = &destination.route;
        let is_own_host =
            request.host.host == start.host.host || route.spec().matches.host.is_some();
        let is_own_port =
            request.url.port().is_none() && matches!(request.url.scheme(), "http" | "https");
        if !is_own_host || !is_own_port {
            return None;
        }
        if !found.routes.iter().any(|name| name == route.name()) {
            found.routes.push(route.name().to_owned());
        }
        request = after_site(next_request(&request, &destination)?, sites)?;
        found.is_cycle |= request.url == start.url;
        found.leaves_scheme &= request.url.scheme() != start.url.scheme();
    }
    Some(found)
}

/// Applies the redirect of a site that requires HTTPS.
fn after_site(mut request: Sample, sites: &SiteSpecs) -> Option<Sample> {
    if request.url.scheme() == "http" && requires_https(sites, request.host.host.as_deref()?) {
        request.url.set_scheme("https").ok()?;
    }
    Some(request)
}

fn next_request(request: &Sample, destination: &Destination) -> Option<Sample> {
    let route = &destination.route;
    let matched = route.path(destination.path_index).matched();
    let response = match &route.spec().redirect {
        Some(action) => {
            redirect(action, request.url.scheme(), &request.host, matched, &request.target)
        }
        None => route.fixed_response.as_ref()?.response(),
    };
    // A new cookie can select another route.
    if !response.status().is_redirection() || response.headers().contains_key(SET_COOKIE) {
        return None;
    }
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    Sample::of(request.url.join(location).ok()?)
}

/// Matches a request. Only the routes with its host and path are compiled, since there can be thousands.
fn route_of(request: &Sample, sources: &[&Routes]) -> Option<Destination> {
    let host = request.host.host.as_deref()?;
    let covers_path = |path: &str| {
        let path = normalize_path(path).unwrap_or(Cow::Borrowed(path));
        is_below(request.target.path(), path.trim_end_matches(['/', '*']))
    };
    let mut candidates = Routes::new();
    for source in sources {
        candidates.retain(|name, _| !source.contains_key(name));
        for (name, spec) in *source {
            if covers_host(host_of(spec), host) && spec.paths().any(covers_path) {
                let mut spec = spec.clone();
                // A loop that some clients leave through a further condition does not count.
                if !is_redirect(&spec) {
                    spec.matches.headers.clear();
                    spec.matches.methods.clear();
                    spec.path_regex = None;
                }
                candidates.insert(name.clone(), spec);
            }
        }
    }
    request.find(&compile(&candidates), "GET", &HeaderMap::new())
}

fn is_redirect(spec: &RouteSpec) -> bool {
    let status = spec.respond.as_ref().and_then(|respond| respond.status);
    spec.redirect.is_some() || matches!(status, Some(300..400))
}

#[cfg(test)]
mod tests {
    use crate::routing::registry::Features;
    use crate::routing::routes_file::load;

    const OTHERS: &str = "[routes]
        back = { match.path_prefix = '/back', redirect.path_prefix = '/a' }
        app = { match.path_prefix = '/a/app', service = 's' }";

    fn routes(settings: &str) -> String {
        format!("{OTHERS}\na = {{ match = {{ host = 'h', path_prefix = '/a' }}, {settings} }}")
            .replace("match.path_prefix", "match.host = 'h', match.path_prefix")
    }

    #[test]
    fn redirect_is_rejected_only_if_it_always_loops() {
        for settings in [
            "redirect.path_prefix = '/a'",
            "redirect.path_prefix = '/a/'",
            "redirect.path_prefix = '/a/b'",
            "redirect.path_prefix = '/back'",
            "redirect = { host = 'H.', path_prefix = '/%61' }",
            "respond = { status = 302, headers.Location = '/a?b' }",
        ] {
            let error = load(&routes(settings), Features::default()).unwrap_err().to_string();
            assert!(error.contains("would loop"), "{settings}: {error}");
        }
        for settings in [
            "redirect.path_prefix = '/a/', exact_path = true",
            "redirect.path_prefix = '/a/app'",
            "redirect.scheme = 'https'",
            "redirect = { host = 'other', path_prefix = '/a' }",
            "redirect = { host = 'h:81', path_prefix = '/a' }",
            "respond = { status = 201, headers.Location = '/a' }",
        ] {
            assert!(load(&routes(settings), Features::default()).is_ok(), "{settings}");
        }
    }

    #[test]
    fn redirect_that_ends_for_one_host_or_path_is_accepted() {
        for exit in ["host = 'h', path_prefix = '/app'", "path_prefix = '/app/x'"] {
            let text = format!(
                "routes.all = {{ match.path_prefix = '/', redirect.path_prefix = '/app' }}\n\
                 routes.app = {{ match = {{ {exit} }}, service = 's' }}"
            );
            assert!(load(&text, Features::default()).is_ok(), "{exit}");
        }
    }

    #[test]
    fn redirect_that_ends_at_conditional_file_or_response_is_accepted() {
        for target in ["files.root = '.'", "respond = {}"] {
            let text = format!(
                "routes.all = {{ match.path_prefix = '/', redirect.path_prefix = '/app' }}\n\
                 routes.app = {{ match = {{ path_prefix = '/app', path_regex = 'html$' }}, {target} }}"
            );
            assert!(load(&text, Features::default()).is_ok(), "{target}");
        }
    }

    #[test]
    fn loop_that_stored_route_may_end_is_warning() {
        let features = Features { has_coordinator: true, ..Features::default() };
        let contents = load(&routes("redirect.path_prefix = '/a/b'"), features).unwrap();
        assert!(contents.warnings()[0].contains("would loop"));
    }
}
