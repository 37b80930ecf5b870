//! Finds the routes that serve plain HTTP within the host and path of a redirect to HTTPS.

use std::fmt;

use api::gateway::latest::RouteSpec;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::{Routes, Sample, compile, covers_host, host_of, narrower};
use crate::routing::table::{RouteTable, is_below};

/// Certificate authorities request this path over plain HTTP.
const ACME_CHALLENGES: &str = "/.well-known/acme-challenge";

/// A route that escapes a redirect to HTTPS.
pub(crate) struct HttpsGap {
    route: String,
    redirect: String,
    /// The host pattern that both routes match, in lower case. `*` is every host.
    pub host: String,
}

impl fmt::Display for HttpsGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { route, redirect, host } = self;
        let host = if host == "*" { "HOST" } else { host.as_str() };
        write!(
            f,
            "routes.{route}: the route serves plain HTTP despite the redirect `{redirect}`; to \
             redirect every request, set [sites.\"{host}\"] require_https = true"
        )
    }
}

pub(crate) fn https_gaps(routes: &Routes) -> Vec<HttpsGap> {
    let redirects: Vec<_> = routes.iter().filter(|(_, spec)| is_to_https(spec)).collect();
    if redirects.is_empty() {
        return Vec::new();
    }
    let table = compile(routes);
    let mut gaps = Vec::new();
    for (name, spec) in routes.iter().filter(|(_, spec)| spec.redirect.is_none()) {
        // No sample is known for a regex, so one that matches every path takes its place.
        let widened = spec.path_regex.is_some().then(|| {
            let mut spec = spec.clone();
            spec.path_regex = Some("/".to_owned());
            let mut routes = Routes::from([(name.clone(), spec)]);
            routes.extend(redirects.iter().map(|&(name, spec)| (name.clone(), spec.clone())));
            compile(&routes)
        });
        for &(redirect_name, redirect) in &redirects {
            if let Some(host) = narrower(host_of(spec), host_of(redirect), covers_host)
                && escapes(widened.as_ref().unwrap_or(&table), host, name, spec, redirect)
            {
                let host = host.to_ascii_lowercase();
                gaps.push(HttpsGap { route: name.clone(), redirect: redirect_name.clone(), host });
            }
        }
    }
    gaps
}

fn is_to_https(spec: &RouteSpec) -> bool {
    spec.redirect.as_ref().is_some_and(|redirect| {
        redirect.scheme.as_deref() == Some("https") && redirect.path_prefix.is_none()
    })
}

fn covers_path(prefix: &str, path: &str) -> bool {
    is_below(path, prefix.trim_end_matches(['/', '*']))
}

/// Returns true if the route `name` gets a plain request for `host` and a path of `redirect`.
fn escapes(
    table: &RouteTable,
    host: &str,
    name: &str,
    spec: &RouteSpec,
    redirect: &RouteSpec,
) -> bool {
    let mut headers = HeaderMap::new();
    for (name, value) in spec.matches.headers.iter().chain(&redirect.matches.headers) {
        if let Ok(name) = name.parse::<HeaderName>()
            && let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
        {
            headers.append(name, value);
        }
    }
    let mut methods = vec!["GET", "POST", "DELETE"];
    methods.extend(spec.matches.methods.iter().map(|method| method.as_str()));
    let is_served = |path: &str| {
        let Some(sample) = Sample::new("http", host, path) else { return false };
        let mut found = methods.iter().filter_map(|method| sample.find(table, method, &headers));
        found.any(|destination| destination.route.name() == name)
    };
    spec.paths().filter(|path| !is_below(path, ACME_CHALLENGES)).any(|path| {
        redirect.paths().filter_map(|other| narrower(path, other, covers_path)).any(is_served)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_that_escapes_redirect_is_reported() {
        for (redirect, route, expected) in [
            ("host = 'a'", "host = 'A.', path_prefix = '/auth'", 1),
            ("host = 'a'", "host = 'a', path_prefixes = ['/', '/b']", 1),
            ("host = 'a'", "host = 'a', path_regex = 'x$'", 1),
            ("host = 'a'", "host = 'a', methods = ['PUT']", 1),
            ("host = 'a'", "host = 'a', headers.x = '*'", 1),
            ("host = 'a', methods = ['GET']", "host = 'a'", 1),
            ("host = '*.a'", "host = 'b.a'", 1),
            ("path_prefix = '/'", "host = '*.a'", 1),
            ("host = 'a'", "host = 'a'", 0),
            ("host = 'a'", "path_prefix = '/auth'", 0),
            ("host = 'a'", "host = 'b', path_prefix = '/auth'", 0),
            ("host = 'a'", "host = 'a', path_prefix = '/.well-known/acme-challenge'", 0),
        ] {
            let text = format!(
                "tls = {{ match = {{ {redirect} }}, redirect.scheme = 'https' }}\n\
                 app = {{ match = {{ {route} }}, service = 's' }}"
            );
            let routes: Routes = toml::from_str(&text).unwrap();
            assert_eq!(https_gaps(&routes).len(), expected, "{text}");
        }
    }
}
