//! The checks that a listener's new certificates and CAs must pass to replace the current ones.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;

use client::credentials::{Requirements, Usage, is_valid_for, read_certificates};
use rustls::pki_types::CertificateDer;

use crate::context::Members;

pub(super) type Chain = Vec<CertificateDer<'static>>;

/// The parsed certificates of one version of a listener's files.
pub(super) struct Certificates {
    /// The first chain is the default.
    pub(super) chains: Vec<Chain>,
    /// The CAs for client certificates.
    pub(super) authorities: Chain,
}

/// The name and the CA by which the rest of the cluster verifies this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeIdentity {
    pub(crate) host: Option<String>,
    /// The CA file of the client listener's certificate, if it is known.
    pub(crate) ca_file: Option<PathBuf>,
}

/// The conditions for a listener's default certificate.
pub(super) struct Expectations {
    hosts: Vec<String>,
    /// `None` on the peer listener, whose own CA file applies.
    issuers: Option<Chain>,
}

impl Expectations {
    /// Expects the node's host, or else one of the members' hosts that `current` names. Other names
    /// may be dropped, as when each node gets its own certificate in place of a shared one.
    pub(super) fn of_peer(node: &NodeIdentity, members: &Members, current: &Certificates) -> Self {
        let named = RefCell::new(BTreeSet::new());
        members.any(&|host| {
            if is_valid_for(&current.chains[0][0], host) {
                named.borrow_mut().insert(host.to_owned());
            }
            false
        });
        let named = named.into_inner();
        let hosts = match &node.host {
            Some(host) if named.is_empty() || named.contains(host) => vec![host.clone()],
            _ => named.into_iter().collect(),
        };
        Self { hosts, issuers: None }
    }

    /// Expects the node's host, unless an additional certificate in `renewed` serves it.
    pub(super) fn of_server(node: &NodeIdentity, renewed: &Certificates) -> Self {
        let additional = &renewed.chains[1..];
        let mut hosts = Vec::from_iter(node.host.clone());
        hosts.retain(|host| !additional.iter().any(|chain| is_valid_for(&chain[0], host)));
        let issuers = node.ca_file.as_deref().and_then(|file| read_certificates(file).ok());
        Self { hosts, issuers: Some(issuers.unwrap_or_default()) }
    }

    /// Returns the requirements for the chain at `index` of `version`.
    pub(super) fn requirements<'a>(
        &'a self,
        version: &'a Certificates,
        index: usize,
    ) -> Requirements<'a> {
        let server = Requirements::new(&[Usage::Server]);
        match &self.issuers {
            _ if index > 0 => server,
            Some(issuers) => server.for_hosts(&self.hosts).issued_by(issuers),
            None => Requirements::new(&[Usage::Server, Usage::Client])
                .for_hosts(&self.hosts)
                .issued_by(&version.authorities),
        }
    }
}
