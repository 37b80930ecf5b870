//! The addresses on which a node listens, and the rule against exposing one without authentication.

use std::net::SocketAddr;

use super::{BaseSettings, address};
use crate::virtual_hosts::ClientListener;

const EXTRA_LISTEN: &str = "extra_listen";
const EXTRA_PEER_LISTEN: &str = "extra_peer_listen";

/// An additional listener with its own routes, which a service declares in
/// [`ServiceSettings::listeners`](super::ServiceSettings::listeners) and serves with
/// [`Listeners::serve`](crate::Listeners::serve).
///
/// It shares the limits, TLS settings, authentication, drain, metrics and traces of the client
/// listener, and also serves the probes and `/metrics`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    name: &'static str,
    addresses: Vec<String>,
    is_raw: bool,
}

impl Listener {
    /// The name of the listener for probes and metrics, which every service has.
    pub const METRICS: &'static str = "metrics_listen";

    /// The name of a proxy's optional listener that serves [`Service::public`](crate::Service::public),
    /// the API reference and the probes in place of the client listener. That then serves only the
    /// routes of [`Listeners::serve_traffic`](crate::Listeners::serve_traffic).
    pub const ADMIN: &'static str = "admin_listen";

    /// Declares a listener. `name` is the key of the setting that holds its `addresses`.
    ///
    /// An address is `HOST:PORT`, which uses TLS if the client listener does, or starts with
    /// `http://` or `https://`.
    #[must_use]
    pub fn new(name: &'static str, addresses: impl IntoIterator<Item = String>) -> Self {
        Self { name, addresses: addresses.into_iter().collect(), is_raw: false }
    }

    /// Declares a listener for another protocol than HTTP, which the service serves with
    /// [`wire::Listener`](crate::wire::Listener). It shares only the connection limits,
    /// the TLS settings and the drain. The service must authenticate its clients.
    #[must_use]
    pub fn raw(name: &'static str, addresses: impl IntoIterator<Item = String>) -> Self {
        Self { is_raw: true, ..Self::new(name, addresses) }
    }

    const fn purpose(&self) -> Purpose {
        if self.is_raw { Purpose::Raw(self.name) } else { Purpose::Named(self.name) }
    }
}

/// The routes that an address serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Clients,
    Peers,
    /// Those of the [`Listener`] with this name.
    Named(&'static str),
    /// None, because the [`Listener`] with this name has another protocol.
    Raw(&'static str),
}

impl Purpose {
    /// Returns the listener's name in logs and metrics, which is the key of its setting.
    pub(crate) const fn listener_name(self) -> &'static str {
        match self {
            Self::Clients => "listen",
            Self::Peers => "peer_listen",
            Self::Named(name) | Self::Raw(name) => name,
        }
    }
}

/// One address on which the node listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// The setting that names the address.
    pub(crate) key: &'static str,
    pub(crate) purpose: Purpose,
    pub(crate) address: SocketAddr,
    pub(crate) is_tls: bool,
    /// The address ends with `?public_scheme=https`.
    pub(crate) is_public_https: bool,
    /// Other machines can reach the address and change data without credentials.
    pub(crate) is_exposed: bool,
}

impl BaseSettings {
    /// Describes `listen` and `extra_listen`. Returns nothing if an address is invalid.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn client_listeners(&self, own: &[Listener]) -> Vec<ClientListener> {
        let endpoints = endpoints(self, false, own).unwrap_or_default();
        endpoints.iter().filter_map(Endpoint::client_listener).collect()
    }

    /// Checks the `addresses` of the setting `key`, which the service binds itself, against each other
    /// and against all listeners.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn check_own_addresses(
        &self,
        own: &[Listener],
        key: &'static str,
        addresses: &[SocketAddr],
    ) -> Result<(), String> {
        let endpoints = endpoints(self, false, own)?;
        let mut taken: Vec<_> =
            endpoints.iter().map(|endpoint| (endpoint.key, endpoint.address)).collect();
        for &address in addresses {
            if let Some((other_key, other)) =
                taken.iter().find(|(_, other)| addresses_overlap(*other, address))
            {
                return Err(format!(
                    "{other_key} = {other} and {key} = {address} overlap; use different ports"
                ));
            }
            taken.push((key, address));
        }
        Ok(())
    }
}

/// Returns true if a node cannot listen on both addresses.
pub(crate) fn addresses_overlap(first: SocketAddr, second: SocketAddr) -> bool {
    if first.port() != second.port() || first.port() == 0 {
        return false;
    }
    let first_ip = first.ip().to_canonical();
    let second_ip = second.ip().to_canonical();
    let is_wildcard = first_ip.is_unspecified() || second_ip.is_unspecified();
    first == second || (is_wildcard && first_ip.is_ipv4() == second_ip.is_ipv4())
}

impl Endpoint {
    pub(crate) fn client_listener(&self) -> Option<ClientListener> {
        let Self { address, is_tls, is_public_https, .. } = *self;
        let listener = ClientListener { port: address.port(), is_tls, is_public_https };
        (self.purpose == Purpose::Clients).then_some(listener)
    }

    pub(crate) fn scheme(&self) -> &'static str {
        match (self.purpose, self.is_tls) {
            (Purpose::Raw(_), true) => "tls",
            (Purpose::Raw(_), false) => "tcp",
            (_, true) => "https",
            (_, false) => "http",
        }
    }
}

/// Resolves all addresses. The first is `listen` and the second is `peer_listen`.
pub(super) fn endpoints(
    base: &BaseSettings,
    has_tokens: bool,
    listeners: &[Listener],
) -> Result<Vec<Endpoint>, String> {
    let endpoint = |key, purpose, address: SocketAddr, is_tls| {
        let is_protected = match purpose {
            Purpose::Peers => is_tls,
            Purpose::Named(Listener::METRICS) => true,
            _ => has_tokens || is_tls && base.tls.requires_client_certificate(),
        };
        let is_exposed = !is_protected && !address.ip().is_loopback();
        Endpoint { key, purpose, address, is_tls, is_public_https: false, is_exposed }
    };
    let mut endpoints = vec![
        endpoint("listen", Purpose::Clients, base.listen, base.tls.is_on()),
        endpoint("peer_listen", Purpose::Peers, base.peer_listen, base.peer_tls.is_on()),
    ];
    let shared = [
        (EXTRA_LISTEN, Purpose::Clients, &base.extra_listen),
        (EXTRA_PEER_LISTEN, Purpose::Peers, &base.extra_peer_listen),
        (Listener::METRICS, Purpose::Named(Listener::METRICS), &base.metrics_listen),
    ];
    let own =
        listeners.iter().map(|listener| (listener.name, listener.purpose(), &listener.addresses));
    // Only a proxy declares this listener, with or without an address.
    let is_proxy = listeners.iter().any(|listener| listener.name == Listener::ADMIN);
    for (key, purpose, addresses) in shared.into_iter().chain(own) {
        for text in addresses {
            let named = |message: String| format!("{key}: {message}");
            let (text, is_public_https) = if is_proxy {
                split_public_scheme(text).map_err(named)?
            } else {
                (text.as_str(), false)
            };
            let (address, is_tls) = match text.strip_prefix("https://") {
                // A proxy's hosts have certificates of their own.
                Some(rest) if is_proxy && purpose == Purpose::Clients => {
                    (address::resolve(rest.trim_end_matches('/')).map_err(named)?, true)
                }
                _ => parse(text, purpose, base).map_err(named)?,
            };
            endpoints.push(Endpoint { is_public_https, ..endpoint(key, purpose, address, is_tls) });
        }
    }
    Ok(endpoints)
}

/// Returns the address without its option, and true if its public scheme is `https`.
fn split_public_scheme(text: &str) -> Result<(&str, bool), String> {
    let text = text.trim();
    match text.split_once('?') {
        None => Ok((text, false)),
        Some((address, option)) if option.eq_ignore_ascii_case("public_scheme=https") => {
            Ok((address, true))
        }
        Some(_) => Err(format!("invalid option in `{text}`; use `?public_scheme=https`")),
    }
}

/// Returns the address, and true if it uses TLS.
fn parse(text: &str, purpose: Purpose, base: &BaseSettings) -> Result<(SocketAddr, bool), String> {
    let text = text.trim();
    let (table, has_tls) = match purpose {
        Purpose::Peers => ("peer_tls", base.peer_tls.is_on()),
        _ => ("tls", base.tls.is_on()),
    };
    let (address, is_tls) = match text.split_once("://") {
        Some((scheme, _)) if matches!(purpose, Purpose::Raw(_)) => {
            return Err(format!("remove `{scheme}://` from `{text}`; the listener follows [tls]"));
        }
        Some(("https", _)) if !has_tls => {
            return Err(format!("`{text}` requires {table}.certificate_file"));
        }
        Some(("http", _)) if has_tls && purpose == Purpose::Peers => {
            return Err(format!("`{text}` would bypass peer_tls; use https://"));
        }
        Some((scheme @ ("http" | "https"), rest)) => {
            (rest.trim_end_matches('/'), scheme == "https")
        }
        _ => (text, has_tls),
    };
    Ok((address::resolve(address)?, is_tls))
}

pub(super) fn check(endpoints: &[Endpoint], is_insecure: bool) -> Result<(), String> {
    if let Some(exposed) = endpoints.iter().find(|endpoint| endpoint.is_exposed && !is_insecure) {
        let Endpoint { key, address, purpose, .. } = exposed;
        let remedy = match purpose {
            Purpose::Peers => "peer_tls (or node.pem in secrets_dir)",
            _ => "auth.tokens_file (or tokens.toml in secrets_dir) or TLS with tls.client_ca_file",
        };
        return Err(format!(
            "{key} = {address} is reachable from other machines but has no authentication; listen \
             on 127.0.0.1:{}, configure {remedy}, or pass --insecure",
            address.port()
        ));
    }
    for (index, Endpoint { key, address, .. }) in endpoints.iter().enumerate() {
        let is_same = |other: &&Endpoint| other.address == *address && address.port() != 0;
        if let Some(other) = endpoints[..index].iter().find(is_same) {
            return Err(format!("{} and {key} are both {address}; use different ports", other.key));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_with(has_client_ca: bool, listener: &str, metrics: &str) -> Result<(), String> {
        let mut base = BaseSettings::new("trial", 1, 2);
        base.tls.certificate_file = "node.pem".into();
        base.tls.client_ca_file = if has_client_ca { "ca.pem" } else { "" }.into();
        base.metrics_listen = vec![metrics.to_owned()];
        let own = [Listener::new("other_listen", [listener.to_owned()])];
        check(&endpoints(&base, false, &own)?, false)
    }

    #[test]
    fn client_certificates_count_as_authentication_only_on_tls_addresses() {
        for address in [":3", "https://10.0.0.1:3/", "http://localhost:3"] {
            assert_eq!(check_with(true, address, "http://0.0.0.0:4"), Ok(()), "{address}");
        }
        for (has_client_ca, address) in [(true, "http://10.0.0.1:3"), (false, "10.0.0.1:3")] {
            let error = check_with(has_client_ca, address, "4").unwrap_err();
            assert!(error.starts_with("other_listen = 10.0.0.1:3 is reachable"), "{error}");
        }
    }

    #[test]
    fn only_unauthenticated_addresses_beyond_loopback_are_exposed() {
        let exposed = |base: &BaseSettings, has_tokens| -> Vec<_> {
            let endpoints = endpoints(base, has_tokens, &[]).unwrap();
            endpoints
                .iter()
                .filter(|endpoint| endpoint.is_exposed)
                .map(|endpoint| endpoint.key)
                .collect()
        };
        let mut base = BaseSettings::new("broker", 7070, 7071);
        assert!(exposed(&base, false).is_empty());
        base.peer_listen = "0.0.0.0:7071".parse().unwrap();
        assert_eq!(exposed(&base, false), ["peer_listen"]);
        base.listen = "0.0.0.0:7070".parse().unwrap();
        assert_eq!(exposed(&base, false), ["listen", "peer_listen"]);
        assert_eq!(exposed(&base, true), ["peer_listen"]);
        base.peer_tls.certificate_file = "node.pem".into();
        assert!(exposed(&base, true).is_empty());
    }

    #[test]
    fn duplicate_or_malformed_address_is_named() {
        let error = check_with(true, "3", "http://localhost:3").unwrap_err();
        assert!(error.starts_with("metrics_listen and other_listen are both"), "{error}");
        let error = check_with(true, "https://localhost", "4").unwrap_err();
        assert!(error.starts_with("other_listen: `localhost` has no port"), "{error}");
    }

    #[test]
    fn scheme_must_agree_with_tls_settings() {
        let mut base = BaseSettings::new("trial", 1, 2);
        let error = parse("https://127.0.0.1:3", Purpose::Clients, &base).unwrap_err();
        assert!(error.contains("tls.certificate_file"), "{error}");
        base.peer_tls.certificate_file = "node.pem".into();
        let error = parse("http://127.0.0.1:3", Purpose::Peers, &base).unwrap_err();
        assert!(error.contains("would bypass peer_tls"), "{error}");
    }
}
