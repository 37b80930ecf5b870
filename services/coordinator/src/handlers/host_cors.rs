//! Enforces `access.hosts` for all clients, and sets the CORS headers for `access.origins`. It is installed
//! only if one of them is a list of names. [`chassis::browser`] has already rejected other origins.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::problem::Code;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use chassis::cors::Policy;
use chassis::problem::Problem;

use super::etcd::cors;
use crate::config::{self, ANY};

/// What is restricted; `None` of a list is "any".
#[derive(Debug)]
pub(super) struct Access {
    hosts: Option<BTreeSet<String>>,
    origins: Option<Policy>,
}

impl Access {
    /// Returns `None` if neither setting is a list of names.
    pub(super) fn of(config: &config::Access) -> Option<Self> {
        let is_restricted = |list: &[String]| list.iter().all(|name| name != ANY);
        let config::Access { hosts, origins, .. } = config;
        let access = Self {
            hosts: is_restricted(hosts).then(|| hosts.iter().map(|host| bare(host)).collect()),
            origins: config.lists_origins().then(|| cors::policy(origins)),
        };
        (access.hosts.is_some() || access.origins.is_some()).then_some(access)
    }

    fn knows(&self, host: &str) -> bool {
        self.hosts.as_ref().is_none_or(|hosts| hosts.contains(&bare(host)))
    }
}

/// A name as it is compared.
fn bare(host: &str) -> String {
    host.trim_matches(['[', ']']).to_ascii_lowercase()
}

/// The name that a request calls this node by, without a port.
fn host(request: &Request) -> &str {
    // HTTP/2 has it in the URI.
    let authority = request.uri().authority().map(|authority| authority.as_str());
    let named = || request.headers().get(header::HOST)?.to_str().ok();
    let authority = authority.or_else(named).unwrap_or_default();
    match authority.rsplit_once(':') {
        // The last colon of a bare IPv6 address is none before a port.
        Some((host, port))
            if !port.contains(']') && (host.ends_with(']') || !host.contains(':')) =>
        {
            host
        }
        _ => authority,
    }
}

/// The paths of an etcd.
fn is_etcds(path: &str) -> bool {
    matches!(path, "/health" | "/version")
        || ["/v3/", "/v3beta/"].iter().any(|face| path.starts_with(face))
}

pub(super) async fn guard(
    State(access): State<Arc<Access>>,
    request: Request,
    next: Next,
) -> Response {
    let is_etcds = is_etcds(request.uri().path());
    if !access.knows(host(&request)) {
        return misdirected(host(&request), is_etcds);
    }
    let Some(policy) = access.origins.as_ref().filter(|_| is_etcds) else {
        return next.run(request).await;
    };
    let cors = policy.preflight_headers(request.headers());
    let mut response = next.run(request).await;
    cors.replace_in(response.headers_mut());
    response
}

/// For etcd's paths in its own words: scripts look for them.
fn misdirected(host: &str, is_etcds: bool) -> Response {
    let host: String = host.chars().take(300).collect();
    if !is_etcds {
        let detail = format!(
            "the host name {host:?} is not allowed; use a name listed in access.hosts, or add this \
             one"
        );
        return Problem::new(Code::Misdirected, detail).into_response();
    }
    let text = format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  \
         - e.g. etcd --host-whitelist {host:?}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks \
         (CVE-2018-5702).\n\n"
    );
    (StatusCode::MISDIRECTED_REQUEST, [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], text)
        .into_response()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn a_host_is_compared_without_its_port() {
        for (named, expected) in [
            ("a.example", "a.example"),
            ("A.example:2379", "a.example"),
            ("[::1]:2379", "::1"),
            ("[::1]", "::1"),
            ("::1", "::1"),
            ("", ""),
        ] {
            let request = Request::builder().header(header::HOST, named).body(Body::empty());
            assert_eq!(bare(host(&request.unwrap())), expected, "{named}");
        }
        let request = Request::builder().uri("http://b.example:1/v3/kv/put").body(Body::empty());
        assert_eq!(host(&request.unwrap()), "b.example");
    }

    #[test]
    fn default_settings_install_no_guard() {
        assert!(Access::of(&config::Access::default()).is_none());
    }
}
