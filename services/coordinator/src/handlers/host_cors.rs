//! Host allowlist and CORS: enforces `access.hosts`, and sets the CORS headers for
//! `access.origins`.
//!
//! The layer is installed only if one of them lists names. [`chassis::browser`] has already
//! rejected other origins.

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

/// The allowed hosts and origins. `None` allows any.
#[derive(Debug)]
pub(super) struct Access {
    hosts: Option<BTreeSet<String>>,
    origins: Option<Policy>,
}

impl Access {
    /// Returns `None` if neither setting is a list of names.
    pub(super) fn from_config(config: &config::Access) -> Option<Self> {
        let is_restricted = |list: &[String]| list.iter().all(|name| name != ANY);
        let config::Access { hosts, origins, .. } = config;
        let access = Self {
            hosts: is_restricted(hosts).then(|| hosts.iter().map(|host| normalize(host)).collect()),
            origins: config.lists_origins().then(|| cors::policy(origins)),
        };
        (access.hosts.is_some() || access.origins.is_some()).then_some(access)
    }

    fn allows(&self, host: &str) -> bool {
        self.hosts.as_ref().is_none_or(|hosts| hosts.contains(&normalize(host)))
    }
}

/// Normalizes a host name for comparison.
fn normalize(host: &str) -> String {
    host.trim_matches(['[', ']']).to_ascii_lowercase()
}

/// Returns the host of a request, without the port.
fn host(request: &Request) -> &str {
    // HTTP/2 carries the authority in the URI.
    let authority = request.uri().authority().map(|authority| authority.as_str());
    let host_header = || request.headers().get(header::HOST)?.to_str().ok();
    let authority = authority.or_else(host_header).unwrap_or_default();
    match authority.rsplit_once(':') {
        // The last colon of an IPv6 address without a port is not a port separator.
        Some((host, port))
            if !port.contains(']') && (host.ends_with(']') || !host.contains(':')) =>
        {
            host
        }
        _ => authority,
    }
}

fn is_etcd_path(path: &str) -> bool {
    matches!(path, "/health" | "/version")
        || ["/v3/", "/v3beta/"].iter().any(|prefix| path.starts_with(prefix))
}

pub(super) async fn guard(
    State(access): State<Arc<Access>>,
    request: Request,
    next: Next,
) -> Response {
    let is_etcd = is_etcd_path(request.uri().path());
    if !access.allows(host(&request)) {
        return misdirected(host(&request), is_etcd);
    }
    let policy = match &access.origins {
        Some(policy) if is_etcd => policy,
        _ => return next.run(request).await,
    };
    let cors = policy.preflight_headers(request.headers());
    let mut response = next.run(request).await;
    cors.replace_in(response.headers_mut());
    response
}

/// Rejects an unknown host. The etcd-compatible API uses etcd's text, which scripts match.
fn misdirected(host: &str, is_etcd: bool) -> Response {
    let host: String = host.chars().take(300).collect();
    if !is_etcd {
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
    fn host_is_compared_without_port() {
        for (authority, expected) in [
            ("a.example", "a.example"),
            ("A.example:2379", "a.example"),
            ("[::1]:2379", "::1"),
            ("[::1]", "::1"),
            ("::1", "::1"),
            ("", ""),
        ] {
            let request = Request::builder().header(header::HOST, authority).body(Body::empty());
            assert_eq!(normalize(host(&request.unwrap())), expected, "{authority}");
        }
        let request = Request::builder().uri("http://b.example:1/v3/kv/put").body(Body::empty());
        assert_eq!(host(&request.unwrap()), "b.example");
    }

    #[test]
    fn default_settings_install_no_guard() {
        assert!(Access::from_config(&config::Access::default()).is_none());
    }
}
