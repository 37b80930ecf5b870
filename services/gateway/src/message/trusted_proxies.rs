//! Proxies in front of the gateway: what they say of their clients counts, and what others say does not.

use std::net::{IpAddr, SocketAddr};

use http::request::Parts;
use ipnet::IpNet;

use crate::message::headers::{X_FORWARDED_FOR, X_FORWARDED_PROTO};

/// The networks of `trusted_proxies`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proxies(Vec<IpNet>);

/// A network or address that is none.
#[derive(Debug, thiserror::Error)]
#[error(
    "trusted_proxies: invalid entry `{0}`; use an IP address such as 10.0.0.7 or a CIDR range such as 10.0.0.0/8"
)]
pub(crate) struct InvalidNetwork(String);

impl Proxies {
    /// Reads addresses and networks.
    pub(crate) fn of(texts: &[String]) -> Result<Self, InvalidNetwork> {
        let network = |text: &String| {
            let address = || text.parse::<IpAddr>().map(IpNet::from);
            text.parse().or_else(|_| address()).map_err(|_| InvalidNetwork(text.clone()))
        };
        texts.iter().map(network).collect::<Result<_, _>>().map(Self)
    }

    /// Whether a request came from one of them.
    pub(crate) fn sent(&self, head: &Parts) -> bool {
        !self.0.is_empty() && peer(head).is_some_and(|peer| self.contain(peer))
    }

    /// Who sent a request: the last address on its way that is none of theirs.
    pub(crate) fn client(&self, head: &Parts) -> Option<IpAddr> {
        let peer = peer(head)?;
        if !self.sent(head) {
            return Some(peer);
        }
        let lines = head.headers.get_all(X_FORWARDED_FOR).iter().rev();
        let lines = lines.map(|line| line.to_str().unwrap_or_default());
        let mut client = peer;
        // What stands before something that cannot be read is anybody's word.
        for hop in lines.flat_map(|line| line.rsplit(',')).map_while(address) {
            client = hop;
            if !self.contain(hop) {
                break;
            }
        }
        Some(client)
    }

    /// How the client asked: `https` or `http`.
    pub(crate) fn scheme(&self, head: &Parts) -> &'static str {
        let is_secure = match head.headers.get(X_FORWARDED_PROTO).filter(|_| self.sent(head)) {
            Some(said) => said.as_bytes().to_ascii_lowercase().starts_with(b"https"),
            None => chassis::is_secure(&head.extensions),
        };
        if is_secure { "https" } else { "http" }
    }

    /// Returns true if `address` is that of a trusted proxy.
    pub(crate) fn contain(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(&address))
    }
}

/// The other end of the connection.
pub(crate) fn peer(head: &Parts) -> Option<IpAddr> {
    chassis::peer_address(&head.extensions).map(|address| address.ip())
}

/// An address as proxies write it, some with a port.
fn address(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let with_port = || text.parse::<SocketAddr>().map(|address| address.ip());
    text.parse().or_else(|_| with_port()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_and_addresses_are_read() {
        let of = |text: &str| Proxies::of(&[text.to_owned()]);
        let contains = |text, address: &str| of(text).unwrap().contain(address.parse().unwrap());
        assert!(contains("10.0.0.0/8", "10.1.2.3") && !contains("10.0.0.0/8", "11.1.2.3"));
        assert!(contains("10.0.0.7", "::ffff:10.0.0.7") && !contains("10.0.0.7", "10.0.0.8"));
        assert!(contains("2001:db8::/32", "2001:db8::1") && !contains("::1", "127.0.0.1"));
        for bad in ["", "10.0.0.0/33", "lb.example", "10.0.0.7:80"] {
            assert!(of(bad).unwrap_err().to_string().contains(bad), "{bad}");
        }
    }

    #[test]
    fn an_address_may_have_a_port() {
        for text in ["192.0.2.7", " 192.0.2.7 ", "192.0.2.7:4711"] {
            assert_eq!(address(text), "192.0.2.7".parse().ok(), "{text}");
        }
        assert_eq!(address("[2001:db8::1]:80"), address("2001:db8::1"));
        assert_eq!(address("unknown"), None);
    }
}
