//! Header sanitization: hop-by-hop headers, `X-Forwarded-*` and `Via`.
//!
//! Hop-by-hop headers are removed in both directions and from trailers. The gateway replaces the
//! forwarding headers that a client sent, unless the client is a trusted proxy.

use std::net::IpAddr;

use api::headers::{FORWARDED_BY, TRACEPARENT, TRACESTATE};
use http::Version;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, COOKIE, Entry, FORWARDED, HOST, HeaderMap,
    HeaderName, HeaderValue, SET_COOKIE, TE, TRAILER, TRANSFER_ENCODING, UPGRADE, VIA,
};

pub(crate) const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(crate) const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The prefix of the headers in which an upstream receives the identity of an authenticated client.
pub(crate) const IDENTITY_PREFIX: &str = "x-quartet-auth-";

/// Returns true for a header that is hop-by-hop even if `Connection` does not name it.
pub(crate) fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "keep-alive"
            | "proxy-connection"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "te"
            | "trailer"
            | "transfer-encoding"
            | "upgrade"
            | "http2-settings"
    )
}

/// Headers that a client cannot remove by naming them in `Connection`. An upstream would otherwise
/// see a request without its credentials or its origin, and trust it (golang/go#50580).
static NEVER_STRIPPED: [HeaderName; 6] =
    [HOST, CONTENT_LENGTH, AUTHORIZATION, COOKIE, SET_COOKIE, FORWARDED];

/// Returns true for a header that only the gateway may set: framing, and claims about the client.
pub(crate) fn is_gateway_managed(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "content-length"
            | "expect"
            | FORWARDED_BY
            | "forwarded"
            | "x-forwarded-for"
            | "x-forwarded-host"
            | "x-forwarded-proto"
            | "x-forwarded-port"
            | "x-forwarded-prefix"
            | "x-real-ip"
    ) || is_identity(name)
}

pub(crate) fn is_identity(name: &HeaderName) -> bool {
    name.as_str().starts_with(IDENTITY_PREFIX)
}

/// Returns true if a server may take two header names for the same, as CGI does `x-user` and `x_user`.
pub(crate) fn is_same_name(one: &HeaderName, other: &HeaderName) -> bool {
    let letters = |byte: u8| if byte.is_ascii_alphanumeric() { byte } else { b'-' };
    let one = one.as_str();
    let other = other.as_str();
    one.len() == other.len() && one.bytes().map(letters).eq(other.bytes().map(letters))
}

/// Like [`is_gateway_managed`], but without the `X-Forwarded-*` headers, which a trusted proxy may
/// set.
fn is_managed_behind_proxy(name: &HeaderName) -> bool {
    is_gateway_managed(name) && !name.as_str().starts_with("x-forwarded-")
}

/// Removes the headers that match. Scanning the keys is cheaper than one lookup per name, because
/// few messages have any of them.
pub(crate) fn remove_all(headers: &mut HeaderMap, is_match: impl Fn(&HeaderName) -> bool) {
    while let Some(name) = headers.keys().find(|name| is_match(name)).cloned() {
        headers.remove(name);
    }
}

/// Removes the hop-by-hop headers from a request, a response or trailers.
///
/// Every `Connection` header is read. `HeaderMap::remove` would return only the first.
pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = connection_tokens(headers)
        .filter(|token| *token != "close")
        .filter_map(|token| HeaderName::from_bytes(token.as_bytes()).ok())
        .filter(|name| !is_protected(name))
        .collect();
    for name in named {
        headers.remove(name);
    }
    remove_all(headers, is_hop_by_hop);
}

/// Removes `Connection` and `Keep-Alive` if they are the only hop-by-hop headers and name no other
/// header, as in most messages. Otherwise it changes nothing and returns false.
fn strip_plain_hop_by_hop(headers: &mut HeaderMap) -> bool {
    let mut has_connection = false;
    let mut has_keep_alive = false;
    for (name, value) in &*headers {
        match name.as_str() {
            "connection" if value == "keep-alive" || value == "close" => has_connection = true,
            "keep-alive" => has_keep_alive = true,
            _ if is_hop_by_hop(name) => return false,
            _ => (),
        }
    }
    if has_connection {
        headers.remove(CONNECTION);
    }
    if has_keep_alive {
        headers.remove("keep-alive");
    }
    true
}

fn is_protected(name: &HeaderName) -> bool {
    NEVER_STRIPPED.contains(name)
        || name.as_str().starts_with("x-forwarded-")
        || matches!(name.as_str(), TRACEPARENT | TRACESTATE)
}

fn connection_tokens(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .filter(|token| !token.is_empty())
}

/// Returns the protocol in `Upgrade`, if `Connection` has the `upgrade` token and the protocol is
/// allowed.
pub(crate) fn upgrade_of(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(UPGRADE)?;
    let is_requested =
        connection_tokens(headers).any(|token| token.eq_ignore_ascii_case("upgrade"));
    let is_harmless =
        || protocol.to_str().is_ok_and(|names| !names.split(',').any(carries_requests));
    (is_requested && is_harmless()).then(|| protocol.clone())
}

/// Returns true for a protocol that would let the client send arbitrary requests through the
/// tunnel, bypassing all routes. A server may always ignore an upgrade, and RFC 9113 §3.1
/// deprecates `h2c`.
fn carries_requests(protocol: &str) -> bool {
    let name = protocol.split('/').next().unwrap_or_default().trim();
    ["h2c", "http", "tls"].iter().any(|unsafe_name| name.eq_ignore_ascii_case(unsafe_name))
}

/// Returns true if the request has `TE: trailers`, which gRPC requires.
pub(crate) fn accepts_trailers(headers: &HeaderMap) -> bool {
    headers
        .get_all(TE)
        .iter()
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','))
        .any(|coding| coding.trim().eq_ignore_ascii_case("trailers"))
}

/// The properties of the downstream client that the gateway observes itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct Downstream {
    /// The peer address of the connection.
    pub address: Option<PeerAddress>,
    /// The requested host.
    pub host: Option<HeaderValue>,
    /// The connection uses TLS.
    pub is_secure: bool,
    /// The peer is a trusted proxy.
    pub is_proxy: bool,
}

/// An address with its text, which `X-Forwarded-For` and `X-Real-IP` usually share.
#[derive(Clone, Debug)]
pub(crate) struct PeerAddress {
    ip: IpAddr,
    value: HeaderValue,
}

impl PeerAddress {
    pub(crate) fn new(ip: IpAddr) -> Self {
        Self { ip, value: address_value(ip) }
    }
}

/// This gateway's pseudonym in the `Via` header, used for loop detection.
#[derive(Clone, Debug)]
pub(crate) struct Pseudonym {
    name: String,
    /// Precomputed `Via` values, by HTTP version of the request.
    http10: HeaderValue,
    http11: HeaderValue,
    http2: HeaderValue,
}

impl Pseudonym {
    /// Creates a pseudonym for this process. `random` distinguishes chained gateways with the same
    /// node name.
    pub(crate) fn new(node: &str, random: u64) -> Self {
        let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
        let node: String = node.chars().map(plain).collect();
        let name = format!("{node}.{:08x}", random as u32);
        let line = |version: &str| text(&format!("{version} {name}"));
        Self { http10: line("1.0"), http11: line("1.1"), http2: line("2.0"), name }
    }

    /// Returns true if the request has already passed through this gateway, so forwarding it would
    /// loop.
    pub(crate) fn is_in(&self, headers: &HeaderMap) -> bool {
        let lines = headers.get_all(VIA).iter().filter_map(|line| line.to_str().ok());
        let mut hops = lines.flat_map(|line| line.split(','));
        hops.any(|hop| hop.split_ascii_whitespace().nth(1) == Some(self.name.as_str()))
    }

    /// Appends this gateway to `Via` (RFC 9110 §7.6.3).
    fn add_to(&self, headers: &mut HeaderMap, version: Version) {
        let line = match version {
            Version::HTTP_2 => &self.http2,
            Version::HTTP_10 => &self.http10,
            _ => &self.http11,
        };
        headers.append(VIA, line.clone());
    }
}

/// Converts downstream request headers to upstream request headers. `Host` is kept. Framing and
/// per-attempt headers are added later.
pub(crate) fn to_upstream(
    headers: &mut HeaderMap,
    client: &Downstream,
    pseudonym: &Pseudonym,
    version: Version,
) {
    if !strip_plain_hop_by_hop(headers) {
        let te_trailers = accepts_trailers(headers);
        let announced = announced_trailers(headers);
        strip_hop_by_hop(headers);
        if te_trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
        announce(headers, announced);
    }
    if version == Version::HTTP_2 {
        join_cookies(headers);
    }
    // The outbound body determines its own framing, and the gateway has already handled `Expect`.
    if client.is_proxy {
        remove_all(headers, is_managed_behind_proxy)
    } else {
        remove_all(headers, is_gateway_managed)
    }
    // Any remaining `X-Forwarded-*` header comes from a trusted proxy and takes precedence.
    if let Some(address) = &client.address {
        append_forwarded_for(headers, address.value.clone());
    }
    if let Some(host) = &client.host {
        headers.entry(X_FORWARDED_HOST).or_insert_with(|| host.clone());
    }
    let scheme = if client.is_secure { "https" } else { "http" };
    headers.entry(X_FORWARDED_PROTO).or_insert(HeaderValue::from_static(scheme));
    pseudonym.add_to(headers, version);
}

/// Adds `X-Real-IP` and `X-Forwarded-Port` to the result of [`to_upstream`].
pub(crate) fn add_client_and_port(
    headers: &mut HeaderMap,
    client: Option<IpAddr>,
    downstream: &Downstream,
) {
    if let Some(client) = client {
        let client = client.to_canonical();
        let value = match &downstream.address {
            Some(peer) if peer.ip == client => peer.value.clone(),
            _ => address_value(client),
        };
        headers.insert(X_REAL_IP, value);
    }
    if let Some(port) = missing_port(headers) {
        headers.insert(X_FORWARDED_PORT, port);
    }
}

/// Returns the port of the last host in `X-Forwarded-Host`, or the default port of `X-Forwarded-Proto`.
/// Returns `None` if a trusted proxy has set the port. One scan is cheaper than three lookups.
fn missing_port(headers: &HeaderMap) -> Option<HeaderValue> {
    let mut host = None;
    let mut scheme = None;
    for (name, value) in headers {
        match name.as_str() {
            "x-forwarded-port" => return None,
            "x-forwarded-host" => host = Some(value),
            "x-forwarded-proto" => scheme = scheme.or(Some(value.as_bytes())),
            _ => (),
        }
    }
    if let Some(port) = host.and_then(port_of) {
        return Some(port.into());
    }
    let is_secure = matches!(scheme, Some(b"https" | b"wss"));
    Some(HeaderValue::from_static(if is_secure { "443" } else { "80" }))
}

fn port_of(host: &HeaderValue) -> Option<u16> {
    let host = host.to_str().ok()?;
    let colon = host.bytes().rposition(|byte| byte == b':')?;
    host[colon + 1..].parse().ok()
}

/// Appends an address to `X-Forwarded-For`. The result is a single header, because some servers
/// read only the first.
fn append_forwarded_for(headers: &mut HeaderMap, address: HeaderValue) {
    match headers.entry(X_FORWARDED_FOR) {
        Entry::Vacant(entry) => {
            entry.insert(address);
        }
        Entry::Occupied(mut existing) => {
            let hops = joined(existing.iter().chain([&address]), b", ");
            existing.insert(hops);
        }
    }
}

/// Joins `Cookie` headers, which HTTP/2 may split but HTTP/1.1 may not (RFC 9113 §8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        let cookies = joined(headers.get_all(COOKIE).iter(), b"; ");
        headers.insert(COOKIE, cookies);
    }
}

fn joined<'a>(lines: impl Iterator<Item = &'a HeaderValue>, separator: &[u8]) -> HeaderValue {
    let lines: Vec<_> = lines.map(HeaderValue::as_bytes).collect();
    let line = HeaderValue::from_bytes(&lines.join(separator));
    line.expect("joined header values are a valid header value")
}

/// Converts upstream response headers to downstream response headers.
pub(crate) fn to_client(headers: &mut HeaderMap) {
    if strip_plain_hop_by_hop(headers) {
        return;
    }
    let announced = announced_trailers(headers);
    // RFC 9112 §6.3: `Transfer-Encoding` overrides `Content-Length`.
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    strip_hop_by_hop(headers);
    announce(headers, announced);
}

/// Returns the `Trailer` headers. hyper writes only announced trailers, so they must be announced
/// again on the next hop.
fn announced_trailers(headers: &HeaderMap) -> Vec<HeaderValue> {
    headers.get_all(TRAILER).iter().cloned().collect()
}

fn announce(headers: &mut HeaderMap, trailers: Vec<HeaderValue>) {
    for line in trailers {
        headers.append(TRAILER, line);
    }
}

/// Formats an address as a header value. IPv4 addresses bypass `fmt` for speed.
fn address_value(address: IpAddr) -> HeaderValue {
    let IpAddr::V4(address) = address else { return text(&address.to_string()) };
    let mut dotted = [b'.'; "255.255.255.255".len()];
    let mut len = 0;
    for octet in address.octets() {
        for place in [100, 10, 1] {
            if octet >= place || place == 1 {
                dotted[len] = b'0' + octet / place % 10;
                len += 1;
            }
        }
        len += 1;
    }
    HeaderValue::from_bytes(&dotted[..len - 1]).expect("an IPv4 address is a valid header value")
}

/// Converts text that is known to have no control characters to a header value.
pub(crate) fn text(value: &str) -> HeaderValue {
    HeaderValue::from_bytes(value.as_bytes()).expect("the text has no control characters")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        headers
    }

    fn pass(map: &mut HeaderMap, client: &Downstream) {
        to_upstream(map, client, &Pseudonym::new("gw", 1), Version::HTTP_11);
        assert_eq!(map.remove(VIA).unwrap(), "1.1 gw.00000001");
    }

    fn peer(address: &str) -> PeerAddress {
        PeerAddress::new(address.parse().unwrap())
    }

    #[test]
    fn real_ip_is_canonical_address_of_client_behind_any_peer() {
        for (address, client) in [
            ("192.0.2.1", "192.0.2.1"),
            ("10.0.0.7", "192.0.2.1"),
            ("::ffff:192.0.2.1", "::ffff:192.0.2.1"),
        ] {
            let downstream = Downstream { address: Some(peer(address)), ..Downstream::default() };
            let mut map = HeaderMap::new();
            add_client_and_port(&mut map, client.parse().ok(), &downstream);
            assert_eq!(map.remove(X_REAL_IP).unwrap(), "192.0.2.1", "{address}");
        }
    }

    #[test]
    fn address_value_equals_standard_form_for_every_octet() {
        for octet in 0..=u8::MAX {
            for address in [[octet; 4], [octet, 0, 105, 20]].map(IpAddr::from) {
                assert_eq!(address_value(address), address.to_string());
            }
        }
    }

    #[test]
    fn forwarded_port_follows_proxy_then_last_host_then_scheme() {
        let port = |lines: &[(&'static str, &'static str)]| {
            let mut map = headers(lines);
            add_client_and_port(&mut map, None, &Downstream::default());
            map.remove(X_FORWARDED_PORT).unwrap()
        };
        assert_eq!(port(&[("x-forwarded-host", "a:81"), ("x-forwarded-port", "82")]), "82");
        assert_eq!(port(&[("x-forwarded-host", "a:81"), ("x-forwarded-host", "[::1]:83")]), "83");
        assert_eq!(port(&[("x-forwarded-host", "[::1]"), ("x-forwarded-proto", "https")]), "443");
        assert_eq!(port(&[("x-forwarded-host", "a:65536")]), "80");
    }

    #[test]
    fn via_header_detects_loop() {
        let pseudonym = Pseudonym::new("gate way", 7);
        let mut map = headers(&[("via", "1.0 fred, 1.1 other.00000007 (comment)")]);
        assert!(!pseudonym.is_in(&map));
        to_upstream(&mut map, &Downstream::default(), &pseudonym, Version::HTTP_2);
        assert!(pseudonym.is_in(&map));
        assert_eq!(map.get_all(VIA).iter().next_back().unwrap(), "2.0 gate-way.00000007");
    }

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut map = headers(&[
            ("connection", "keep-alive"),
            ("keep-alive", "timeout=5"),
            ("proxy-connection", "keep-alive"),
            ("proxy-authorization", "Basic eA=="),
            ("transfer-encoding", "chunked"),
            ("upgrade", "h2c"),
            ("x-kept", "1"),
        ]);
        strip_hop_by_hop(&mut map);
        assert_eq!(map, headers(&[("x-kept", "1")]));
    }

    #[test]
    fn every_connection_header_is_honored() {
        let mut map = headers(&[
            ("connection", "x-one"),
            ("connection", "close, X-Two"),
            ("x-one", "1"),
            ("x-two", "2"),
            ("x-three", "3"),
        ]);
        strip_hop_by_hop(&mut map);
        assert_eq!(map, headers(&[("x-three", "3")]));
    }

    #[test]
    fn connection_header_cannot_remove_credentials_or_origin() {
        let mut map = headers(&[
            ("connection", "x-forwarded-for, authorization, traceparent, host"),
            ("authorization", "Bearer t"),
            ("traceparent", "00-1-2-01"),
        ]);
        let client = Downstream { address: Some(peer("192.0.2.7")), ..Downstream::default() };
        pass(&mut map, &client);
        assert_eq!(map["authorization"], "Bearer t");
        assert_eq!(map["traceparent"], "00-1-2-01");
        assert_eq!(map["x-forwarded-for"], "192.0.2.7");
    }

    #[test]
    fn te_keeps_only_trailers() {
        let mut map = headers(&[("te", "gzip, Trailers;q=1"), ("te", "trailers")]);
        pass(&mut map, &Downstream::default());
        assert_eq!(map["te"], "trailers");
        let mut map = headers(&[("te", "gzip")]);
        pass(&mut map, &Downstream::default());
        assert!(!map.contains_key("te"));
    }

    #[test]
    fn forwarding_headers_of_client_are_replaced() {
        let mut map = headers(&[
            ("forwarded", "for=10.0.0.1"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x-forwarded-for", "10.0.0.2"),
            ("x-real-ip", "10.0.0.1"),
            ("x-quartet-forwarded-by", "broker-1"),
        ]);
        let client = Downstream {
            address: Some(peer("2001:db8::1")),
            host: Some(HeaderValue::from_static("shop.example")),
            is_secure: true,
            is_proxy: false,
        };
        pass(&mut map, &client);
        let expected = headers(&[
            ("x-forwarded-for", "2001:db8::1"),
            ("x-forwarded-host", "shop.example"),
            ("x-forwarded-proto", "https"),
        ]);
        assert_eq!(map, expected);
    }

    #[test]
    fn forwarding_headers_of_trusted_proxy_are_kept() {
        let mut map = headers(&[
            ("forwarded", "for=10.0.0.1"),
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-for", "192.0.2.2, 192.0.2.3"),
            ("x-forwarded-host", "shop.example"),
            ("x-forwarded-port", "443"),
            ("x-real-ip", "192.0.2.1"),
        ]);
        let address = Some(peer("10.0.0.7"));
        let host = Some(HeaderValue::from_static("inner.example"));
        pass(&mut map, &Downstream { address, host, is_secure: false, is_proxy: true });
        let expected = headers(&[
            ("x-forwarded-for", "192.0.2.1, 192.0.2.2, 192.0.2.3, 10.0.0.7"),
            ("x-forwarded-host", "shop.example"),
            ("x-forwarded-port", "443"),
            ("x-forwarded-proto", "http"),
        ]);
        assert_eq!(map, expected);
    }

    #[test]
    fn address_value_matches_display() {
        for address in ["0.0.0.0", "127.0.0.1", "255.10.99.100", "2001:db8::1", "::ffff:1.2.3.4"] {
            assert_eq!(address_value(address.parse().unwrap()), address);
        }
    }

    #[test]
    fn content_length_with_transfer_encoding_is_dropped() {
        let mut map = headers(&[("content-length", "3"), ("transfer-encoding", "chunked")]);
        to_client(&mut map);
        assert!(map.is_empty());
        let mut map = headers(&[("content-length", "3")]);
        to_client(&mut map);
        assert_eq!(map["content-length"], "3");
    }

    #[test]
    fn upgrade_needs_both_headers_and_allowed_protocol() {
        let upgrade = |lines| upgrade_of(&headers(lines));
        assert_eq!(upgrade(&[("upgrade", "websocket")]), None);
        assert_eq!(upgrade(&[("connection", "upgrade")]), None);
        let both = [("connection", "keep-alive, Upgrade"), ("upgrade", "websocket")];
        assert_eq!(upgrade(&both).unwrap(), "websocket");
        for protocol in ["h2c", "websocket, H2C", "HTTP/2.0", "TLS/1.0"] {
            let lines = headers(&[("connection", "upgrade"), ("upgrade", protocol)]);
            assert_eq!(upgrade_of(&lines), None, "{protocol}");
        }
    }
}
