//! Which header fields cross the gateway.
//!
//! A field that speaks of one connection ends here, in both directions and in trailers; what the
//! gateway says about the client is its own word and replaces whatever the client claimed.
//! The rows `H1` to `H6` of the checklist are tested at the foot and over sockets.

use std::net::IpAddr;

use api::headers::{FORWARDED_BY, TRACEPARENT, TRACESTATE};
use http::Version;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, COOKIE, Entry, FORWARDED, HOST, HeaderMap,
    HeaderName, HeaderValue, SET_COOKIE, TE, TRAILER, TRANSFER_ENCODING, UPGRADE, VIA,
};

pub(crate) const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Fields that belong to one connection, whether or not `Connection` names them.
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

/// What a client may not have removed by naming it in `Connection`: an upstream would otherwise
/// see a request without its credentials or its origin, and trust it (golang/go#50580).
static NEVER_STRIPPED: [HeaderName; 6] =
    [HOST, CONTENT_LENGTH, AUTHORIZATION, COOKIE, SET_COOKIE, FORWARDED];

/// What the gateway says itself, if anybody: framing, and claims about the client that only a proxy may
/// make.
pub(crate) fn is_ours(name: &HeaderName) -> bool {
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
    )
}

/// The same without what a proxy in front of us says, if that is trusted.
fn is_ours_alone(name: &HeaderName) -> bool {
    is_ours(name) && !name.as_str().starts_with("x-forwarded-")
}

/// Each removal looks its name up, and few messages have one of these.
fn remove_all(headers: &mut HeaderMap, is_one: fn(&HeaderName) -> bool) {
    while let Some(name) = headers.keys().find(|name| is_one(name)).cloned() {
        headers.remove(name);
    }
}

/// Removes what belongs to the connection the message came on. Used for requests, responses and
/// trailers alike.
///
/// Every `Connection` line counts: `HeaderMap::remove` would look at the first one only.
pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap) {
    // Mostly it names no field, but says how long the connection stays.
    let is_field = |token: &&str| !matches!(*token, "keep-alive" | "close");
    let named: Vec<HeaderName> = connection_tokens(headers)
        .filter(is_field)
        .filter_map(|token| HeaderName::from_bytes(token.as_bytes()).ok())
        .filter(|name| !is_protected(name))
        .collect();
    for name in named {
        headers.remove(name);
    }
    remove_all(headers, is_hop_by_hop);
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

/// The protocol a message wants to change to, if `Connection` says that it means it.
pub(crate) fn upgrade_of(headers: &HeaderMap) -> Option<HeaderValue> {
    let wanted = headers.get(UPGRADE)?;
    let asked = connection_tokens(headers).any(|token| token.eq_ignore_ascii_case("upgrade"));
    let is_harmless = || wanted.to_str().is_ok_and(|names| !names.split(',').any(carries_requests));
    (asked && is_harmless()).then(|| wanted.clone())
}

/// In such a tunnel a client would ask the upstream for anything, past all routes. A request may always be
/// answered without the change, and RFC 9113 §3.1 has retired `h2c`.
fn carries_requests(protocol: &str) -> bool {
    let name = protocol.split('/').next().unwrap_or_default().trim();
    ["h2c", "http", "tls"].iter().any(|one| name.eq_ignore_ascii_case(one))
}

/// Whether the client reads trailers: gRPC refuses to work without.
pub(crate) fn accepts_trailers(headers: &HeaderMap) -> bool {
    headers
        .get_all(TE)
        .iter()
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','))
        .any(|coding| coding.trim().eq_ignore_ascii_case("trailers"))
}

/// Who sent a request, as far as the gateway itself can tell.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    /// The address of the other end of the connection.
    pub address: Option<IpAddr>,
    /// What it asked for as host.
    pub host: Option<HeaderValue>,
    /// It asked over TLS.
    pub is_secure: bool,
    /// It speaks for others, and may.
    pub is_proxy: bool,
}

/// What this gateway calls itself in `Via`.
#[derive(Clone, Debug)]
pub(crate) struct Pseudonym {
    name: String,
    /// Its lines in `Via`, by the version of the request.
    http10: HeaderValue,
    http11: HeaderValue,
    http2: HeaderValue,
}

impl Pseudonym {
    /// Of this process: two gateways may have the same node name when one is behind the other.
    pub(crate) fn new(node: &str, random: u64) -> Self {
        let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
        let node: String = node.chars().map(plain).collect();
        let name = format!("{node}.{:08x}", random as u32);
        let line = |version: &str| text(&format!("{version} {name}"));
        Self { http10: line("1.0"), http11: line("1.1"), http2: line("2.0"), name }
    }

    /// Whether a request has been here before: passing it on once more would go on forever.
    pub(crate) fn is_in(&self, headers: &HeaderMap) -> bool {
        let lines = headers.get_all(VIA).iter().filter_map(|line| line.to_str().ok());
        let mut hops = lines.flat_map(|line| line.split(','));
        hops.any(|hop| hop.split_ascii_whitespace().nth(1) == Some(self.name.as_str()))
    }

    /// RFC 9110 §7.6.3: a proxy adds itself.
    fn add_to(&self, headers: &mut HeaderMap, version: Version) {
        let line = match version {
            Version::HTTP_2 => &self.http2,
            Version::HTTP_10 => &self.http10,
            _ => &self.http11,
        };
        headers.append(VIA, line.clone());
    }
}

/// Turns the header of a client's request into that of the request to an upstream. `Host` stays; framing
/// and per-attempt fields are added later.
pub(crate) fn to_upstream(
    headers: &mut HeaderMap,
    client: &Client,
    us: &Pseudonym,
    version: Version,
) {
    if headers.keys().any(is_hop_by_hop) {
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
    // The outbound body decides its own framing (F1); `Expect` was answered here (H7).
    remove_all(headers, if client.is_proxy { is_ours_alone } else { is_ours });
    // What is there still was said by a proxy that knows better.
    if let Some(address) = client.address {
        add_hop(headers, shown(address));
    }
    if let Some(host) = &client.host {
        headers.entry(X_FORWARDED_HOST).or_insert_with(|| host.clone());
    }
    let scheme = if client.is_secure { "https" } else { "http" };
    headers.entry(X_FORWARDED_PROTO).or_insert(HeaderValue::from_static(scheme));
    us.add_to(headers, version);
}

/// Adds an address to those that a request has come by, in one line: some servers read only the first.
fn add_hop(headers: &mut HeaderMap, address: HeaderValue) {
    match headers.entry(X_FORWARDED_FOR) {
        Entry::Vacant(none) => drop(none.insert(address)),
        Entry::Occupied(mut known) => {
            let hops = joined(known.iter().chain([&address]), b", ");
            known.insert(hops);
        }
    }
}

/// RFC 9113 §8.2.3: in HTTP/2 cookies may come one by one, in HTTP/1.1 they are one line.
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

/// Turns the header of an upstream's response into that of the response to the client.
pub(crate) fn to_client(headers: &mut HeaderMap) {
    if !headers.keys().any(is_hop_by_hop) {
        return;
    }
    let announced = announced_trailers(headers);
    // RFC 9112 §6.3: a length beside a transfer coding is not to be believed (F4).
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    strip_hop_by_hop(headers);
    announce(headers, announced);
}

/// The `Trailer` lines of a message. hyper writes only trailers that are announced, so they are
/// announced again on the next hop.
fn announced_trailers(headers: &HeaderMap) -> Vec<HeaderValue> {
    headers.get_all(TRAILER).iter().cloned().collect()
}

fn announce(headers: &mut HeaderMap, trailers: Vec<HeaderValue>) {
    for line in trailers {
        headers.append(TRAILER, line);
    }
}

/// An address as a value. Most are four numbers, which need none of the machinery of formatting.
fn shown(address: IpAddr) -> HeaderValue {
    let IpAddr::V4(address) = address else { return text(&address.to_string()) };
    let mut shown = Vec::with_capacity("255.255.255.255".len());
    let mut number = itoa::Buffer::new();
    for octet in address.octets() {
        if !shown.is_empty() {
            shown.push(b'.');
        }
        shown.extend_from_slice(number.format(octet).as_bytes());
    }
    HeaderValue::try_from(shown).expect("an IPv4 address is a valid header value")
}

/// A header value of text that is known to be printable ASCII.
pub(crate) fn text(value: &str) -> HeaderValue {
    HeaderValue::from_str(value).expect("addresses, numbers and ids are printable ASCII")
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

    fn pass(map: &mut HeaderMap, client: &Client) {
        to_upstream(map, client, &Pseudonym::new("gw", 1), Version::HTTP_11);
        assert_eq!(map.remove(VIA).unwrap(), "1.1 gw.00000001");
    }

    #[test]
    fn a_request_that_comes_back_is_recognized() {
        let us = Pseudonym::new("gate way", 7);
        let mut map = headers(&[("via", "1.0 fred, 1.1 other.00000007 (comment)")]);
        assert!(!us.is_in(&map));
        to_upstream(&mut map, &Client::default(), &us, Version::HTTP_2);
        assert!(us.is_in(&map));
        assert_eq!(map.get_all(VIA).iter().next_back().unwrap(), "2.0 gate-way.00000007");
    }

    #[test]
    fn h1_connection_fields_end_here() {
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
    fn h2_every_connection_line_counts() {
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
    fn h3_a_client_cannot_have_credentials_or_origin_removed() {
        let mut map = headers(&[
            ("connection", "x-forwarded-for, authorization, traceparent, host"),
            ("authorization", "Bearer t"),
            ("traceparent", "00-1-2-01"),
        ]);
        let client = Client { address: Some("192.0.2.7".parse().unwrap()), ..Client::default() };
        pass(&mut map, &client);
        assert_eq!(map["authorization"], "Bearer t");
        assert_eq!(map["traceparent"], "00-1-2-01");
        assert_eq!(map["x-forwarded-for"], "192.0.2.7");
    }

    #[test]
    fn h4_te_keeps_trailers_and_nothing_else() {
        let mut map = headers(&[("te", "gzip, Trailers;q=1"), ("te", "trailers")]);
        pass(&mut map, &Client::default());
        assert_eq!(map["te"], "trailers");
        let mut map = headers(&[("te", "gzip")]);
        pass(&mut map, &Client::default());
        assert!(!map.contains_key("te"));
    }

    #[test]
    fn h6_claims_of_the_client_are_replaced() {
        let mut map = headers(&[
            ("forwarded", "for=10.0.0.1"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x-forwarded-for", "10.0.0.2"),
            ("x-real-ip", "10.0.0.1"),
            ("x-quartet-forwarded-by", "broker-1"),
        ]);
        let client = Client {
            address: Some("2001:db8::1".parse().unwrap()),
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
    fn h6_those_of_a_trusted_proxy_are_kept() {
        let mut map = headers(&[
            ("forwarded", "for=10.0.0.1"),
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-for", "192.0.2.2, 192.0.2.3"),
            ("x-forwarded-host", "shop.example"),
            ("x-forwarded-port", "443"),
            ("x-real-ip", "192.0.2.1"),
        ]);
        let address = Some("10.0.0.7".parse().unwrap());
        let host = Some(HeaderValue::from_static("inner.example"));
        pass(&mut map, &Client { address, host, is_secure: false, is_proxy: true });
        let expected = headers(&[
            ("x-forwarded-for", "192.0.2.1, 192.0.2.2, 192.0.2.3, 10.0.0.7"),
            ("x-forwarded-host", "shop.example"),
            ("x-forwarded-port", "443"),
            ("x-forwarded-proto", "http"),
        ]);
        assert_eq!(map, expected);
    }

    #[test]
    fn an_address_is_shown_as_it_displays_itself() {
        for address in ["0.0.0.0", "127.0.0.1", "255.10.99.100", "2001:db8::1", "::ffff:1.2.3.4"] {
            assert_eq!(shown(address.parse().unwrap()), address);
        }
    }

    #[test]
    fn f4_a_length_beside_a_transfer_coding_is_dropped() {
        let mut map = headers(&[("content-length", "3"), ("transfer-encoding", "chunked")]);
        to_client(&mut map);
        assert!(map.is_empty());
        let mut map = headers(&[("content-length", "3")]);
        to_client(&mut map);
        assert_eq!(map["content-length"], "3");
    }

    #[test]
    fn an_upgrade_needs_both_fields() {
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
