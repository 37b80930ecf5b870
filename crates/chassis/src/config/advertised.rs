//! The addresses that a node gives to clients and to other nodes.
//!
//! **Invariant:** a node advertises no wildcard address, no port 0, and no IPv6 address without
//! brackets in a URL. A setting that a release has accepted is corrected, with a warning, and any
//! other is rejected.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::LazyLock;

use super::{BaseSettings, Endpoint, Listener, Purpose};

/// The addresses of this machine's running interfaces, without loopback, in the order of the system.
static MACHINE_ADDRESSES: LazyLock<Vec<IpAddr>> = LazyLock::new(|| {
    let mut interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces.retain(|interface| interface.is_oper_up() && !interface.is_link_local());
    interfaces.iter().map(if_addrs::Interface::ip).filter(|ip| !ip.is_loopback()).collect()
});

/// A valid host name or IP address, without brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Host(String);

impl Host {
    fn of_ip(ip: IpAddr) -> Self {
        Self(ip.to_string())
    }

    fn of_url(url: &str) -> Option<Self> {
        let uri: http::Uri = url.parse().ok()?;
        Some(Self(uri.host()?.trim_matches(['[', ']']).to_owned()))
    }

    /// Returns the address at which other machines probably reach a listener on `wildcard`.
    fn of_machine(wildcard: IpAddr) -> Self {
        // A listener on `[::]` accepts both families.
        let usable = MACHINE_ADDRESSES.iter().filter(|ip| wildcard.is_ipv6() || ip.is_ipv4());
        let loopback = match wildcard {
            IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        };
        Self::of_ip(usable.copied().min_by_key(IpAddr::is_ipv6).unwrap_or(loopback))
    }

    fn ip(&self) -> Option<IpAddr> {
        self.0.parse().ok().map(|ip: IpAddr| ip.to_canonical())
    }

    fn is_wildcard(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_unspecified())
    }

    fn is_loopback(&self) -> bool {
        self.0.eq_ignore_ascii_case("localhost") || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    /// Returns true if every machine that connects to this host reaches itself.
    fn is_local_only(&self) -> bool {
        self.is_wildcard() || self.is_loopback()
    }

    fn in_url(&self) -> String {
        if self.0.contains(':') { format!("[{}]", self.0) } else { self.0.clone() }
    }
}

/// Parses `HOST` or `HOST:PORT`. The error is the cause.
fn parse(text: &str) -> Result<(Host, Option<u16>), String> {
    let text = text.trim();
    // An IPv6 address without brackets ends in a port, unless the rest would be incomplete.
    let with_brackets = match text.rsplit_once(':') {
        Some((host, port)) if host.parse::<Ipv6Addr>().is_ok() && port.parse::<u16>().is_ok() => {
            format!("[{host}]:{port}")
        }
        _ => text.to_owned(),
    };
    let (host, port) = api::address::split(&with_brackets).map_err(|cause| cause.to_string())?;
    let host = Host(host.trim_matches(['[', ']']).to_owned());
    if host.ip().is_some_and(|ip| ip.is_multicast() || ip == Ipv4Addr::BROADCAST) {
        return Err("a multicast or broadcast address accepts no connection".to_owned());
    }
    Ok((host, port))
}

/// Returns true if every machine that connects to the host of `url` reaches itself.
#[must_use]
pub fn is_local_only_url(url: &str) -> bool {
    Host::of_url(url).is_some_and(|host| host.is_local_only())
}

/// Returns the host and the port of the setting `TABLE.advertise`, which has the value `advertise`.
/// If that is empty, they are those of the listener at `bound`. A listener on all interfaces takes
/// its host from `node_address`.
///
/// # Errors
///
/// Returns a message for the operator if there is no valid host.
pub fn advertised_address(
    table: &str,
    advertise: &str,
    bound: SocketAddr,
    node_address: &str,
) -> Result<(String, u16), String> {
    let text = advertise.trim();
    if text.is_empty() && !bound.ip().is_unspecified() {
        return Ok((bound.ip().to_string(), bound.port()));
    }
    if text.is_empty() {
        return match parse(node_address) {
            Ok((host, _)) if !host.is_wildcard() => Ok((host.0, bound.port())),
            _ => Err(format!(
                "{table}.listen = {bound} has no host that clients can connect to; set \
                 {table}.advertise to HOST:PORT"
            )),
        };
    }
    let cause = match parse(text) {
        Ok((host, _)) if host.is_wildcard() => "clients cannot connect to a wildcard".to_owned(),
        Ok((host, Some(port))) => return Ok((host.0, port)),
        Ok((_, None)) => "the port is missing".to_owned(),
        Err(cause) => cause,
    };
    let port = bound.port();
    Err(format!(
        "{table}.advertise must be HOST:PORT, such as node-1:{port}, not `{text}`: {cause}"
    ))
}

impl BaseSettings {
    /// Rejects an `advertise` that cannot be corrected.
    pub(super) fn check_advertise(&self) -> Result<(), String> {
        if self.advertise.is_empty() {
            return Ok(());
        }
        parse(&self.advertise).map(drop).map_err(|cause| {
            format!("invalid advertise = `{}`: {cause}; use HOST:PORT", self.advertise)
        })
    }

    /// Rejects the settings if they leave the address of a registration to a guess.
    pub(crate) fn check_registered_address(&self) -> Result<(), String> {
        let Self { advertise, listen, .. } = self;
        if advertise.is_empty() && listen.ip().is_unspecified() {
            return Err(format!(
                "cannot register with the coordinator: listen = {listen} is a wildcard address; set \
                 `advertise` to the HOST:PORT at which other services reach this node"
            ));
        }
        if advertise.is_empty() || parse(advertise).is_ok_and(|(_, port)| port.is_some()) {
            return Ok(());
        }
        Err(format!("invalid advertise = `{advertise}`; use HOST:PORT, such as broker:7070"))
    }

    /// Returns the host, without brackets, and the port at which others reach the client listener at
    /// `bound`. `peer_url` is this node's entry in a list of members.
    pub(crate) fn advertised(&self, bound: SocketAddr, peer_url: Option<&str>) -> (String, u16) {
        let (host, port) = self.client_address(bound, peer_url);
        if parse(&self.advertise).is_ok_and(|(configured, _)| configured == host) {
            return (host.0, port);
        }
        (self.verifiable_host(&host.0, bound.port()), port)
    }

    fn client_address(&self, bound: SocketAddr, peer_url: Option<&str>) -> (Host, u16) {
        let listener_host = || {
            let client = Host::of_ip(bound.ip());
            let peer = Host::of_ip(self.peer_listen.ip());
            let listed = peer_url.and_then(Host::of_url).filter(|host| !host.is_wildcard());
            match listed {
                _ if !client.is_wildcard() => client,
                Some(listed) => listed,
                None if !peer.is_local_only() => peer,
                None => Host::of_machine(bound.ip()),
            }
        };
        let Ok((host, port)) = parse(&self.advertise) else {
            return (listener_host(), bound.port());
        };
        let port = port.unwrap_or(bound.port());
        // Another port or listener suggests a tunnel or a local client, which loopback does serve.
        let misses_listener = host.is_loopback()
            && port == bound.port()
            && self.extra_listen.is_empty()
            && !Host::of_ip(bound.ip()).is_local_only();
        if host.is_wildcard() || misses_listener { (listener_host(), port) } else { (host, port) }
    }

    pub(crate) fn client_url(&self, bound: SocketAddr, peer_url: Option<&str>) -> String {
        let scheme = if self.tls.is_on() { "https" } else { "http" };
        let (host, port) = self.advertised(bound, peer_url);
        format!("{scheme}://{}:{port}", Host(host).in_url())
    }

    /// Returns the `HOST:PORT` at which others reach another listener of this node at `bound`.
    pub(crate) fn advertised_authority(&self, bound: SocketAddr) -> String {
        let port = bound.port();
        let host = Host(self.verifiable_host(&self.reachable_host(bound).0, port));
        format!("{}:{port}", host.in_url())
    }

    /// Like [`Self::advertised_authority`], for the peer listener.
    pub(crate) fn advertised_peer_authority(&self, bound: SocketAddr) -> String {
        let port = bound.port();
        let host = self.reachable_host(bound);
        let host = self.required_peer_name(&host.0, port).unwrap_or_else(|| host.in_url());
        format!("{host}:{port}")
    }

    fn reachable_host(&self, bound: SocketAddr) -> Host {
        if !bound.ip().is_unspecified() {
            return Host::of_ip(bound.ip());
        }
        let (mut host, _) = self.client_address(self.listen, None);
        if host.is_loopback() && self.advertise.is_empty() {
            host = Host::of_machine(bound.ip());
        }
        host
    }

    /// Describes each correction of an advertised address, and each address that only this machine can
    /// use although the node serves others.
    pub(crate) fn address_warnings(&self, endpoints: &[Endpoint]) -> Vec<String> {
        let mut warnings = Vec::new();
        let (host, port) = self.client_address(self.listen, None);
        let used = format!("{}:{port}", host.in_url());
        let configured = self.advertise.trim();
        if !configured.is_empty() && configured != used {
            warnings.push(format!(
                "other nodes and clients cannot connect to advertise = `{configured}`, so this node \
                 derives an address from its listeners, such as {used}; set `advertise` to HOST:PORT"
            ));
        }
        let registers = !self.coordinator.endpoints.is_empty();
        // Without a registration, a loopback `advertise` is the usual setting for a container's port.
        let is_intended =
            self.listen.ip().is_unspecified() && (configured.is_empty() || !registers);
        for Endpoint { key, address, purpose, .. } in endpoints {
            let is_loopback = address.ip().is_loopback();
            match purpose {
                Purpose::Named(Listener::ADMIN) if is_loopback && registers && !host.is_loopback() => {
                    warnings.push(format!(
                        "{key} = {address} is registered for the probes and metrics of this node, but \
                         other machines cannot reach it; listen on {} if they need to",
                        host.in_url()
                    ));
                }
                Purpose::Named(Listener::ADMIN | Listener::METRICS) | Purpose::Raw(_) | Purpose::Peers => (),
                _ if !is_loopback && host.is_loopback() && !is_intended => warnings.push(format!(
                    "{key} = {address} serves other machines, but this node advertises the loopback \
                     address {used}; set `advertise` to the HOST:PORT at which they reach `listen`"
                )),
                _ => (),
            }
        }
        warnings
    }

    /// Rejects the peer URLs of a new cluster if one is a wildcard and another is on another machine.
    /// A node with data uses the URLs in its membership. `key` names the setting.
    ///
    /// # Errors
    ///
    /// Returns a message for the operator.
    pub fn check_initial_peer_urls(&self, key: &str, urls: &[&str]) -> Result<(), String> {
        let hosts = || urls.iter().filter_map(|url| Host::of_url(url));
        let is_foreign = |ip: IpAddr| UdpSocket::bind((ip, 0)).is_err();
        let is_remote = |host: Host| !host.is_local_only() && host.ip().is_some_and(is_foreign);
        let is_wildcard = |url: &&&str| Host::of_url(url).is_some_and(|host| host.is_wildcard());
        let has_data = || self.data_dir.read_dir().is_ok_and(|mut files| files.next().is_some());
        match urls.iter().find(is_wildcard) {
            Some(url) if hosts().any(is_remote) && !has_data() => Err(unreachable_peer(key, url)),
            _ => Ok(()),
        }
    }
}

/// Warns of each peer URL that works only on its own machine, if another names a machine. `key` names
/// the setting.
#[must_use]
pub fn peer_url_warnings(key: &str, urls: &[&str]) -> Vec<String> {
    let (local, others): (Vec<&str>, Vec<&str>) =
        urls.iter().partition(|url| is_local_only_url(url));
    if others.is_empty() {
        return Vec::new();
    }
    local.into_iter().map(|url| unreachable_peer(key, url)).collect()
}

fn unreachable_peer(key: &str, url: &str) -> String {
    format!(
        "{key}: members on other machines cannot connect to {url}; use the host name or IP address \
         of that member's machine"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::listeners;

    fn settings(listen: &str, advertise: &str) -> BaseSettings {
        let mut base = BaseSettings::new("trial", 70, 71);
        base.listen = listen.parse().unwrap();
        base.advertise = advertise.to_owned();
        base
    }

    fn warnings(base: &BaseSettings, own: &[Listener]) -> String {
        base.address_warnings(&listeners::endpoints(base, true, own).unwrap()).join("\n")
    }

    #[test]
    fn usable_address_is_advertised_without_warning() {
        for (listen, advertise, expected) in [
            ("127.0.0.1:70", "", "127.0.0.1:70"),
            ("[2001:db8::1]:70", "", "[2001:db8::1]:70"),
            ("0.0.0.0:70", " node:80 ", "node:80"),
            ("0.0.0.0:70", "localhost:70", "localhost:70"),
        ] {
            let base = settings(listen, advertise);
            assert_eq!(base.client_url(base.listen, None), format!("http://{expected}"));
            assert_eq!(warnings(&base, &[]), "");
        }
    }

    #[test]
    fn unusable_address_is_corrected_with_warning() {
        for (listen, advertise, expected) in [
            ("192.0.2.1:70", "0.0.0.0:80", "192.0.2.1:80"),
            ("192.0.2.1:70", "[::]:80", "192.0.2.1:80"),
            ("192.0.2.1:70", "localhost:70", "192.0.2.1:70"),
            ("0.0.0.0:70", "node", "node:70"),
            ("[::]:70", "2001:db8::1", "[2001:db8::1]:70"),
            ("[::]:70", "2001:db8::1:80", "[2001:db8::1]:80"),
        ] {
            let base = settings(listen, advertise);
            assert_eq!(base.check_advertise(), Ok(()));
            assert_eq!(base.client_url(base.listen, None), format!("http://{expected}"));
            assert!(warnings(&base, &[]).contains(expected), "{advertise}");
        }
    }

    #[test]
    fn wildcard_listener_takes_host_of_peer_url_or_machine() {
        for advertise in ["", "0.0.0.0:70"] {
            let base = settings("0.0.0.0:70", advertise);
            assert_eq!(base.client_url(base.listen, Some("http://a:71")), "http://a:70");
            let (host, _) = base.advertised(base.listen, Some("http://0.0.0.0:71"));
            assert!(!host.parse::<Ipv4Addr>().unwrap().is_unspecified());
            let peer = base.advertised_authority("0.0.0.0:71".parse().unwrap());
            assert_eq!(peer, format!("{host}:71"));
        }
    }

    #[test]
    fn uncorrectable_address_is_rejected_for_every_listener() {
        let bound = "0.0.0.0:70".parse().unwrap();
        for advertise in [
            ":70",
            "a:0",
            "a:+70",
            "http://a:70",
            "a:70/v1",
            "a:70,b:70",
            "a..b:70",
            "10.0.0.256:70",
            "70:70",
            "224.0.0.1:70",
            "255.255.255.255:70",
        ] {
            assert!(settings("0.0.0.0:70", advertise).check_advertise().is_err(), "{advertise}");
            assert!(advertised_address("kafka", advertise, bound, "a:1").is_err(), "{advertise}");
        }
        assert!(advertised_address("kafka", "[::ffff:0.0.0.0]:70", bound, "a:1").is_err());
    }

    #[test]
    fn registration_needs_host_and_port() {
        for (listen, advertise, is_valid) in [
            ("127.0.0.1:7", "", true),
            ("0.0.0.0:7", "broker:70", true),
            ("0.0.0.0:7", "", false),
            ("127.0.0.1:7", "broker", false),
            ("127.0.0.1:7", "::1", false),
            ("127.0.0.1:7", "http://broker:70", false),
        ] {
            let checked = settings(listen, advertise).check_registered_address();
            assert_eq!(checked.is_ok(), is_valid, "{listen} {advertise}");
        }
    }

    #[test]
    fn loopback_address_beside_public_listener_is_reported() {
        let consul = [Listener::new("consul.listen", [":8500".to_owned()])];
        let reported = warnings(&settings("127.0.0.1:70", ""), &consul);
        assert!(reported.starts_with("consul.listen = 0.0.0.0:8500 serves"), "{reported}");

        let mut base = settings("0.0.0.0:70", "node:70");
        base.coordinator.endpoints = vec!["http://a:1".to_owned()];
        let reported = warnings(&base, &[Listener::new(Listener::ADMIN, ["81".to_owned()])]);
        assert!(reported.starts_with("admin_listen = 127.0.0.1:81 is registered"), "{reported}");
    }

    #[test]
    fn wildcard_peer_of_new_cluster_on_several_machines_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let mut base = settings("127.0.0.1:70", "");
        base.data_dir = directory.path().to_owned();
        let one_machine = ["http://0.0.0.0:1", "http://localhost:2"];
        assert_eq!(base.check_initial_peer_urls("peers", &one_machine), Ok(()));
        assert_eq!(peer_url_warnings("peers", &one_machine), [""; 0]);

        let two_machines = ["http://0.0.0.0:1", "http://198.51.100.99:2"];
        let error = base.check_initial_peer_urls("peers", &two_machines).unwrap_err();
        assert!(error.contains("cannot connect to http://0.0.0.0:1"), "{error}");
        std::fs::write(directory.path().join("wal"), "").unwrap();
        assert_eq!(base.check_initial_peer_urls("peers", &two_machines), Ok(()));
        assert_eq!(peer_url_warnings("peers", &two_machines), [error]);
    }
}
