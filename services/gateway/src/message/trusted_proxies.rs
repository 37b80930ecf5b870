//! Trusted downstream proxies. Only their `X-Forwarded-*` headers determine the client's address
//! and scheme.

use std::net::IpAddr;

pub(crate) use chassis::forwarded::parse_network;
use http::request::Parts;
use ipnet::IpNet;

use crate::message::headers::X_FORWARDED_PROTO;

/// The networks of `trusted_proxies`.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrustedProxies(Vec<IpNet>);

/// An entry of `trusted_proxies` that is neither an address nor a network.
#[derive(Debug, thiserror::Error)]
#[error(
    "trusted_proxies: invalid entry `{0}`; use an IP address such as 10.0.0.7 or a CIDR range such as 10.0.0.0/8"
)]
pub(crate) struct InvalidNetwork(String);

impl TrustedProxies {
    /// Parses IP addresses and CIDR ranges.
    pub(crate) fn parse(texts: &[String]) -> Result<Self, InvalidNetwork> {
        let network =
            |text: &String| parse_network(text).ok_or_else(|| InvalidNetwork(text.clone()));
        texts.iter().map(network).collect::<Result<_, _>>().map(Self)
    }

    /// Returns true if the request's peer is a trusted proxy.
    pub(crate) fn is_peer_trusted(&self, head: &Parts) -> bool {
        !self.0.is_empty() && peer(head).is_some_and(|peer| self.contains(peer))
    }

    /// Returns the client address: the last hop that is not a trusted proxy.
    pub(crate) fn client(&self, head: &Parts) -> Option<IpAddr> {
        let is_trusted = |address| self.contains(address);
        Some(chassis::forwarded::client_address(&head.headers, peer(head)?, &is_trusted))
    }

    /// Returns the scheme that the client used: `https` or `http`.
    pub(crate) fn scheme(&self, head: &Parts) -> &'static str {
        if self.is_https(&head.headers, &head.extensions) { "https" } else { "http" }
    }

    /// Returns true if the client used HTTPS.
    pub(crate) fn is_https(
        &self,
        headers: &http::HeaderMap,
        extensions: &http::Extensions,
    ) -> bool {
        let is_trusted =
            || chassis::peer_address(extensions).is_some_and(|peer| self.contains(peer.ip()));
        match headers.get(X_FORWARDED_PROTO) {
            Some(header) if is_trusted() => {
                let scheme = header.as_bytes().to_ascii_lowercase();
                scheme.starts_with(b"https") || scheme.starts_with(b"wss")
            }
            _ => chassis::is_secure(extensions),
        }
    }

    /// Returns true if `address` is that of a trusted proxy.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(&address))
    }
}

/// Returns the peer address of the connection.
pub(crate) fn peer(head: &Parts) -> Option<IpAddr> {
    chassis::peer_address(&head.extensions).map(|address| address.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_cidr_ranges_are_parsed() {
        let parse = |text: &str| TrustedProxies::parse(&[text.to_owned()]);
        let contains =
            |text, address: &str| parse(text).unwrap().contains(address.parse().unwrap());
        assert!(contains("10.0.0.0/8", "10.1.2.3") && !contains("10.0.0.0/8", "11.1.2.3"));
        assert!(contains("10.0.0.7", "::ffff:10.0.0.7") && !contains("10.0.0.7", "10.0.0.8"));
        assert!(contains("2001:db8::/32", "2001:db8::1") && !contains("::1", "127.0.0.1"));
        for bad in ["", "10.0.0.0/33", "lb.example", "10.0.0.7:80"] {
            assert!(parse(bad).unwrap_err().to_string().contains(bad), "{bad}");
        }
    }
}
