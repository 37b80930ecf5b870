//! Translates etcd's listen and advertise URLs.
//!
//! In etcd the scheme of a URL selects TLS. Here the main listeners use TLS if they have a
//! certificate, so URLs that contradict the certificate flags are rejected.

use std::net::SocketAddr;

use chassis::config::is_local_only_url;
use erased::SortErased as _;

use super::etcd::{FlagError, Settings};
use super::etcd_tls::{CLIENT, PEER, TlsFlags};
use super::etcd_values::{self as values, ListenUrl};

const LISTEN_CLIENTS: &str = "listen-client-urls";
const LISTEN_HTTP: &str = "listen-client-http-urls";
const LISTEN_PEERS: &str = "listen-peer-urls";
const LISTEN_METRICS: &str = "listen-metrics-urls";
const ADVERTISE_CLIENTS: &str = "advertise-client-urls";

impl Settings<'_> {
    pub(super) fn listeners(&mut self) -> Result<(), FlagError> {
        let mut clients = self.listen_urls(LISTEN_CLIENTS, &CLIENT)?;
        let http_clients = self.http_urls(&clients);
        let peers = self.listen_urls(LISTEN_PEERS, &PEER)?;
        let metrics = self.listen_urls(LISTEN_METRICS, &CLIENT)?;
        // One TLS address is enough for clients, but no peer address may bypass TLS.
        for (flag, url, tls) in
            [(LISTEN_CLIENTS, clients.first(), &CLIENT), (LISTEN_PEERS, peers.last(), &PEER)]
        {
            if let Some(url) = url {
                self.check_scheme(flag, url.is_tls, tls)?;
            }
        }
        // Every client listener serves both gRPC and HTTP.
        let has_client_urls = !clients.is_empty();
        clients.extend(http_clients);
        let requires_certificate = self.has(CLIENT.ca);
        for url in clients.iter().filter(|url| requires_certificate && !url.is_tls) {
            self.warnings.push(format!(
                "--{LISTEN_CLIENTS}: {url} serves plain HTTP and requires no client certificate"
            ));
        }
        let open_clients = clients.iter().filter(|url| !(url.is_tls && requires_certificate));
        let mut open = open_clients.chain(peers.iter().filter(|url| !url.is_tls));
        if open.any(|url| !url.address.ip().is_loopback()) {
            self.arguments.push("--insecure".to_owned());
        }
        if has_client_urls {
            self.listen("listen", "extra_listen", &clients);
        } else if !clients.is_empty() {
            // The main listener keeps its default address.
            self.set_list("extra_listen", &clients);
        }
        self.listen("peer-listen", "extra_peer_listen", &peers);
        if !metrics.is_empty() {
            self.set_list("metrics_listen", &metrics);
        }
        self.advertise()
    }

    /// Returns the addresses of `--listen-client-http-urls` that `clients` do not cover. The flag
    /// only adds listeners, so an unusable value causes a warning.
    fn http_urls(&mut self, clients: &[ListenUrl]) -> Vec<ListenUrl> {
        let mut urls = self.listen_urls(LISTEN_HTTP, &CLIENT).unwrap_or_else(|error| {
            self.warnings.push(format!("ignoring {error}"));
            Vec::new()
        });
        urls.retain(|url| {
            let overlaps = |client: &ListenUrl| {
                covers(client.address, url.address) || covers(url.address, client.address)
            };
            let is_taken = clients.iter().any(overlaps);
            if is_taken {
                self.warnings.push(format!(
                    "--{LISTEN_HTTP}: ignoring {url}; --{LISTEN_CLIENTS} already uses that port"
                ));
            }
            !is_taken
        });
        urls
    }

    /// Fails unless a URL uses `https` exactly if the listener has a certificate.
    pub(super) fn check_scheme(
        &self,
        flag: &'static str,
        is_tls: bool,
        tls: &TlsFlags,
    ) -> Result<(), FlagError> {
        let certificate = tls.certificate;
        match (is_tls, self.has(certificate)) {
            (true, false) => Err(FlagError::NoCertificate { flag, certificate }),
            (false, true) => Err(FlagError::PlainUrl { flag, certificate }),
            _ => Ok(()),
        }
    }

    /// Returns the addresses to bind, those with TLS first.
    fn listen_urls(&self, flag: &'static str, tls: &TlsFlags) -> Result<Vec<ListenUrl>, FlagError> {
        let listed = self.read(flag, values::listen)?.unwrap_or_default();
        let mut urls = Vec::<ListenUrl>::new();
        for url in listed {
            let includes = |wide: &ListenUrl, narrow: &ListenUrl| {
                wide.is_tls == narrow.is_tls && covers(wide.address, narrow.address)
            };
            if !urls.iter().any(|other| includes(other, &url)) {
                urls.retain(|other| !includes(&url, other));
                urls.push(url);
            }
        }
        urls.sort_erased_by_key(|url| !url.is_tls);
        if urls.first().is_some_and(|url| url.is_tls) {
            self.check_scheme(flag, true, tls)?;
        }
        Ok(urls)
    }

    fn listen(&mut self, flag: &str, extra_key: &str, urls: &[ListenUrl]) {
        let Some((first, others)) = urls.split_first() else { return };
        self.flag(flag, first.address.to_string());
        // An address without a scheme follows the main one, also if native settings give that TLS.
        let text = |url: &ListenUrl| {
            if url.is_tls == first.is_tls { url.address.to_string() } else { url.to_string() }
        };
        if !others.is_empty() {
            self.set_list(extra_key, &others.iter().map(text).collect::<Vec<_>>());
        }
    }

    /// Advertises the first URL that has the scheme of the main listener, and prefers one that other
    /// machines can use.
    fn advertise(&mut self) -> Result<(), FlagError> {
        let Some(mut urls) = self.read(ADVERTISE_CLIENTS, values::urls)? else { return Ok(()) };
        let has_tls = self.has(CLIENT.certificate);
        urls.sort_erased_by_key(|url| (values::is_tls(url) != has_tls, is_local_only_url(url)));
        self.check_scheme(ADVERTISE_CLIENTS, values::is_tls(&urls[0]), &CLIENT)?;
        self.set("advertise", values::authority(&urls[0]));
        for url in &urls[1..] {
            self.warnings
                .push(format!("--{ADVERTISE_CLIENTS}: ignoring {url}; only {} is used", urls[0]));
        }
        Ok(())
    }
}

/// Returns true if a socket on `wide` also accepts connections to `narrow`, so that binding both
/// would fail. The IPv6 wildcard includes IPv4.
fn covers(wide: SocketAddr, narrow: SocketAddr) -> bool {
    let is_wider = wide.ip().is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4());
    wide.port() == narrow.port() && (is_wider || wide.ip() == narrow.ip())
}
