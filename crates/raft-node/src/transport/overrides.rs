//! Exceptions to the stored peer addresses: fenced nodes, and members that were found elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use consensus::NodeId;
use erased::InsertEach as _;
use mutex::MutexGuard;
use serde_json::Value;

use super::Transport;
use super::peers::Shared;

/// Maximum number of nodes whose advertised URL is remembered. Callers choose their node IDs.
const ADVERTISED_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Overrides {
    /// Former members, which this node neither dials nor accepts.
    fenced: BTreeSet<NodeId>,
    /// This node is checking whether it may force a new cluster.
    is_forcing: bool,
    /// The URLs that the driver gave last.
    stored: BTreeMap<NodeId, String>,
    /// URLs at which a member has confirmed its node ID. They replace the stored ones.
    redirects: BTreeMap<NodeId, String>,
    /// The URL in each node's last hello frame, which is not verified.
    advertised: BTreeMap<NodeId, String>,
}

impl Overrides {
    /// Returns the URLs to dial, given the stored ones.
    pub(super) fn apply(&mut self, stored: BTreeMap<NodeId, String>) -> BTreeMap<NodeId, String> {
        self.redirects.retain(|node, url| stored.get(node).is_some_and(|stored| stored != url));
        self.stored = stored;
        let allowed = self.stored.iter().filter(|(node, _)| !self.fenced.contains(node));
        allowed
            .map(|(node, url)| (*node, self.redirects.get(node).unwrap_or(url).clone()))
            .insert_each()
    }

    pub(super) fn is_fenced(&self, node: NodeId) -> bool {
        self.fenced.contains(&node)
    }

    pub(super) fn note_advertised(&mut self, node: NodeId, url: &str) {
        if self.advertised.len() >= ADVERTISED_MAX {
            self.advertised.retain(|node, _| self.stored.contains_key(node));
        }
        if !url.is_empty() {
            self.advertised.insert(node, url.to_owned());
        }
    }
}

impl Shared {
    pub(super) fn overrides(&self) -> MutexGuard<'_, Overrides> {
        self.overrides.lock()
    }

    /// The body of `GET /peer/v1/identity`.
    pub(super) fn identity_json(&self) -> Value {
        let mut descriptor = Value::clone(&self.identity.load());
        if let Some(fields) = descriptor.as_object_mut()
            && self.overrides().is_forcing
        {
            fields.insert("forcing".to_owned(), Value::Bool(true));
        }
        descriptor
    }
}

impl Transport {
    /// Closes and rejects the streams of these nodes. Call it before any group starts.
    pub(crate) fn fence(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
        self.shared.overrides().fenced.extend(&nodes);
        let inbound = self.shared.inbound.lock();
        for stream in nodes.iter().filter_map(|node| inbound.get(node)) {
            stream.superseded.cancel();
        }
    }

    pub(crate) fn is_fenced(&self, node: NodeId) -> bool {
        self.shared.overrides().is_fenced(node)
    }

    /// Sets the `forcing` flag in this node's identity response.
    pub(crate) fn set_forcing(&self, is_forcing: bool) {
        self.shared.overrides().is_forcing = is_forcing;
    }

    /// Returns true if the outbound stream to `node` is open.
    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.shared.peer(node).is_some_and(|peer| peer.outbox.is_connected())
    }

    /// The URL that is dialed for `node`.
    pub(crate) fn dialed_url(&self, node: NodeId) -> Option<String> {
        self.shared.peer(node).map(|peer| peer.url.borrow().clone())
    }

    /// The URL that is dialed for each peer.
    pub(crate) fn dialed_urls(&self) -> BTreeMap<NodeId, String> {
        let peers = self.shared.peers.load();
        peers.values().map(|peer| (peer.node, peer.url.borrow().clone())).insert_each()
    }

    /// The URL that the driver gave for `node`, and the one that `node` advertised.
    pub(crate) fn known_urls(&self, node: NodeId) -> Vec<String> {
        let overrides = self.shared.overrides();
        let urls = [overrides.stored.get(&node), overrides.advertised.get(&node)];
        urls.into_iter().flatten().cloned().collect()
    }

    /// Dials `node` at `url` from now on. The caller has verified the node ID there.
    pub(crate) fn redirect(&self, node: NodeId, url: String) {
        let _changing = self.changing.lock();
        if let Some(peer) = self.shared.peer(node) {
            self.shared.overrides().redirects.insert(node, url.clone());
            peer.url.send_replace(url);
        }
    }
}
