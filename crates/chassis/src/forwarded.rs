//! The address of a client behind a reverse proxy, and the URL under which it reaches this service.
//!
//! A proxy reports the URL in `X-Forwarded-Proto`, `X-Forwarded-Host` and `X-Forwarded-Prefix`. Like
//! `Host`, these headers only shape the URLs in the response to the same request, and are never
//! used for authorization or routing. Invalid values are ignored.

use std::net::{IpAddr, SocketAddr};

use http::header::{HOST, LOCATION};
use http::uri::Authority;
use http::{Extensions, HeaderMap, HeaderValue, Uri};
use ipnet::IpNet;

use crate::header_lookup::find_header;
use crate::request_info;

/// The header with the path prefix that a proxy removed from the request.
pub const PREFIX: &str = "x-forwarded-prefix";

/// Returns the last hop of a request that is not a trusted proxy: `peer`, or an entry of
/// `X-Forwarded-For`.
pub fn client_address(
    headers: &HeaderMap,
    peer: IpAddr,
    is_trusted: &dyn Fn(IpAddr) -> bool,
) -> IpAddr {
    if !is_trusted(peer) {
        return peer;
    }
    let lines = headers.get_all("x-forwarded-for").iter().rev();
    let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    let mut client = peer;
    // Entries to the left of an unparsable one cannot be trusted.
    for hop in entries.map_while(hop_address) {
        client = hop;
        if !is_trusted(hop) {
            break;
        }
    }
    client
}

/// Parses an IP address or a CIDR range, such as an entry in a list of trusted proxies.
#[must_use]
pub fn parse_network(text: &str) -> Option<IpNet> {
    let text = text.trim();
    match text.parse::<IpAddr>() {
        Ok(address) => Some(address.to_canonical().into()),
        Err(_) => text.parse().ok(),
    }
}

/// Parses an `X-Forwarded-For` entry. Some proxies include a port.
fn hop_address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?.trim();
    let with_port = || text.parse::<SocketAddr>().map(|address| address.ip());
    text.parse().or_else(|_| with_port()).ok()
}

/// The path prefix that a proxy removed, such as `/broker`, without a trailing slash.
///
/// The result is an absolute path that needs no escaping in JSON or in a double-quoted HTML
/// attribute, and that a browser cannot take for a host name.
#[must_use]
pub fn prefix(headers: &HeaderMap) -> Option<&str> {
    valid_prefix(find_header(headers, PREFIX)?)
}

fn valid_prefix(value: &HeaderValue) -> Option<&str> {
    let prefix = value.to_str().ok()?.trim_end_matches('/');
    let is_allowed =
        |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+;=:@".contains(&byte);
    let is_path = prefix.starts_with('/') && !prefix.starts_with("//");
    (is_path && prefix.bytes().all(is_allowed)).then_some(prefix)
}

/// The URL of the service's root as the client sees it, without a trailing slash. Returns `None`
/// if the request names no host.
#[must_use]
pub fn base_url(uri: &Uri, headers: &HeaderMap, extensions: &Extensions) -> Option<String> {
    // Each proxy may append a value. The first one is closest to the client.
    let first = |name| find_header(headers, name)?.to_str().ok()?.split(',').next().map(str::trim);
    let is_secure = first("x-forwarded-proto").map_or_else(
        || request_info::is_secure(extensions),
        |scheme| scheme.eq_ignore_ascii_case("https"),
    );
    let scheme = if is_secure { "https" } else { "http" };
    let host = first("x-forwarded-host")
        .filter(|host| !host.contains('@') && host.parse::<Authority>().is_ok())
        // HTTP/2 has the host in the URI.
        .or_else(|| uri.authority().map(Authority::as_str))
        .or_else(|| headers.get(HOST)?.to_str().ok())?;
    Some(format!("{scheme}://{host}{}", prefix(headers).unwrap_or_default()))
}

/// Prepends the value of a request's [`PREFIX`] header to a `Location` that is an absolute path.
pub(crate) fn prefix_location(headers: &mut HeaderMap, prefix: &HeaderValue) {
    if let Some(location) = headers.get_mut(LOCATION)
        && location.as_bytes().starts_with(b"/")
        && let Some(prefix) = valid_prefix(prefix)
        && let Ok(value) = HeaderValue::try_from([prefix.as_bytes(), location.as_bytes()].concat())
    {
        *location = value;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_last_untrusted_hop_whatever_precedes_it() {
        let peer = IpAddr::from([10, 0, 0, 1]);
        let is_trusted = |address: IpAddr| address.to_string().starts_with("10.");
        for (line, client) in [
            (&b"192.0.2.1, 203.0.113.7:4711, 10.0.0.2"[..], "203.0.113.7"),
            (b"\xff, [2001:db8::1]:443", "2001:db8::1"),
            (b"192.0.2.1, unknown", "10.0.0.1"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("x-forwarded-for", HeaderValue::from_bytes(line).unwrap());
            assert_eq!(client_address(&headers, peer, &is_trusted).to_string(), client);
            assert_eq!(client_address(&headers, peer, &|_| false), peer);
        }
    }

    fn base(forwarded: &[(&'static str, &'static str)]) -> String {
        let mut headers = HeaderMap::new();
        for (name, value) in [("host", "inner:7070")].iter().chain(forwarded) {
            headers.insert(*name, HeaderValue::from_static(value));
        }
        base_url(&Uri::from_static("/"), &headers, &Extensions::new()).unwrap()
    }

    #[test]
    fn base_url_behind_proxy_has_public_scheme_host_and_prefix() {
        let forwarded = [
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "api.example, lb.internal"),
            (PREFIX, "/mq/broker/"),
        ];
        assert_eq!(base(&forwarded), "https://api.example/mq/broker");
    }

    #[test]
    fn base_url_ignores_invalid_values() {
        for prefix in ["", "/", "broker", "//evil.example", "/\\evil", "/a\"b", "/a?b", "/a,/b"] {
            assert_eq!(base(&[(PREFIX, prefix)]), "http://inner:7070", "{prefix}");
        }
        assert_eq!(base(&[("x-forwarded-host", "a/b")]), "http://inner:7070");
    }
}
