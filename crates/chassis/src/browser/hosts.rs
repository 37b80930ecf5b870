//! The host names under which a browser may use a node.

use std::net::IpAddr;

use crate::cors::ANY;

/// Host names that cannot be the result of DNS rebinding.
#[derive(Debug, Default)]
pub(super) struct AllowedHosts(Vec<String>);

impl AllowedHosts {
    /// Ports and empty entries are ignored.
    pub(super) fn new<'a>(hosts: impl Iterator<Item = &'a str>) -> Self {
        Self(hosts.map(host_of).filter(|host| !host.is_empty()).collect())
    }

    /// `host` is a result of [`host_of`]. A browser needs no DNS for an IP address or for `localhost`.
    pub(super) fn contains(&self, host: &str) -> bool {
        is_localhost(host)
            || host.parse::<IpAddr>().is_ok()
            || self.0.iter().any(|allowed| allowed == ANY || allowed == host)
    }
}

/// The host of `host[:port]` in lower case, without brackets or a trailing dot.
pub(super) fn host_of(authority: &str) -> String {
    let host = match authority.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next(),
        None => authority.split(':').next(),
    };
    host.unwrap_or_default().trim_end_matches('.').to_ascii_lowercase()
}

/// Returns true if browsers treat plain HTTP to this host as secure, and send `Sec-Fetch-*` to it.
pub(super) fn is_loopback(host: &str) -> bool {
    is_localhost(host) || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Returns true for `localhost` and its subdomains (RFC 6761 §6.3).
fn is_localhost(host: &str) -> bool {
    host.rsplit('.').next() == Some("localhost")
}
