//! Compares the member list with the node's listeners.

use super::{Address, Findings, Severity};
use crate::config::{BaseSettings, Endpoint, MemberList, Purpose, ServiceInfo, is_local_only_url};

impl MemberList {
    /// Returns the severity of a finding that cuts this node off from the listed members.
    pub(super) fn severity(&self, base: &BaseSettings) -> Severity {
        let mut files = base.data_dir.read_dir().into_iter().flatten().flatten();
        let is_superseded = self.is_initial && files.any(|file| file.file_name() != "lost+found");
        let is_alone = self.peer_urls.len() < 2 || base.force_new_cluster;
        if self.needs_quorum && !is_superseded && !is_alone {
            Severity::Error
        } else {
            Severity::Warning
        }
    }

    pub(super) fn check(&self, info: &ServiceInfo, severity: Severity, findings: &mut Findings) {
        if self.peer_urls.len() < 2 {
            return;
        }
        self.check_schemes(&info.base, severity, findings);
        let own_urls =
            [(Purpose::Peers, &self.own_peer_url), (Purpose::Clients, &self.own_client_url)];
        for (purpose, url) in own_urls {
            let mut listeners = info.endpoints.clone();
            listeners.retain(|endpoint| endpoint.purpose == purpose);
            self.check_loopback(&listeners, findings);
            if let Some(url) = url {
                self.check_own_url(url, &listeners, findings);
            }
        }
        self.check_advertise(&info.base, findings);
    }

    fn has_remote_members(&self) -> bool {
        self.peer_urls.iter().any(|url| !is_local_only_url(url))
    }

    fn check_schemes(&self, base: &BaseSettings, severity: Severity, findings: &mut Findings) {
        let has_tls = base.peer_tls.is_on();
        let remedy = if has_tls {
            "peer_tls is on; use https:// on every member"
        } else {
            "peer_tls is off; set secrets_dir or [peer_tls], or use http://"
        };
        for url in &self.peer_urls {
            let Some(address) = Address::parse(url) else { continue };
            if address.is_tls == has_tls {
                continue;
            }
            // A proxy on another port, or in front of a loopback listener, can add or remove TLS.
            let is_direct = self.own_peer_url.as_ref() == Some(url)
                && address.port == base.peer_listen.port()
                && (!base.peer_listen.ip().is_loopback() || is_local_only_url(url));
            let severity = if is_direct { severity } else { Severity::Warning };
            findings.add(severity, format!("{} has {url}, but {remedy}", self.key));
        }
    }

    fn check_loopback(&self, listeners: &[Endpoint], findings: &mut Findings) {
        let Some(Endpoint { key, address, .. }) = listeners.first() else { return };
        let is_local = listeners.iter().all(|listener| listener.address.ip().is_loopback());
        if is_local && self.has_remote_members() {
            findings.warn(format!(
                "{key} = {address} is a loopback address, but {} has other machines; listen on \
                 0.0.0.0:{} or on this host's address",
                self.key,
                address.port()
            ));
        }
    }

    fn check_own_url(&self, url: &str, listeners: &[Endpoint], findings: &mut Findings) {
        let Some(listed) = Address::parse(url) else { return };
        let Some(Endpoint { key, address, .. }) = listeners.first() else { return };
        let list = self.key;
        match listeners.iter().find(|listener| [0, listed.port].contains(&listener.address.port()))
        {
            None => findings.warn(format!(
                "{list} has this node at {url}, but {key} = {address}; use the same port, unless \
                 it is forwarded"
            )),
            Some(listener)
                if listener.purpose == Purpose::Clients && listener.is_tls != listed.is_tls =>
            {
                findings.warn(format!(
                    "{list} has this node at {url}, which does not match the [tls] settings; use {}://",
                    listener.scheme()
                ));
            }
            Some(_) => (),
        }
    }

    fn check_advertise(&self, base: &BaseSettings, findings: &mut Findings) {
        let advertise = base.advertise.trim();
        let Some(advertised) = Address::parse(advertise) else { return };
        if !self.has_remote_members() {
            return;
        }
        let has_host =
            |url: &String| Address::parse(url).is_some_and(|peer| peer.host == advertised.host);
        let problem = if is_local_only_url(advertise) {
            "reaches only this machine"
        } else if self.peer_urls.iter().any(has_host)
            && self.own_peer_url.as_ref().is_some_and(|url| !has_host(url))
        {
            "is the host of another member"
        } else {
            return;
        };
        findings.warn(format!(
            "advertise = `{advertise}` {problem}; make `node` and `advertise` match this host's \
             entry in {}",
            self.key
        ));
    }
}
