//! The `[cluster]` settings that the Raft-based services share.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Cluster bootstrap and failure detection settings. A node with existing data takes the membership
/// from its log, and the names here must not contradict it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cluster {
    /// This node's member name. Defaults to `node` if empty.
    pub name: String,
    /// Peer URL of each initial member by name, including this node. Empty for a standalone node.
    pub initial_peers: BTreeMap<String, String>,
    /// `new` bootstraps a cluster; `existing` waits to be added to one.
    pub initial_state: InitialState,
    /// Prevents nodes of different clusters from connecting by accident.
    pub token: String,
    /// Heartbeat interval in milliseconds.
    pub heartbeat_ms: u64,
    /// Election timeout in milliseconds.
    pub election_ms: u64,
}

/// Selects between bootstrapping a cluster and joining one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum InitialState {
    /// Bootstrap a new cluster.
    #[default]
    New,
    /// Join a cluster to which an operator has added this node.
    Existing,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            name: String::new(),
            initial_peers: BTreeMap::new(),
            initial_state: InitialState::New,
            token: "quartet".to_owned(),
            heartbeat_ms: 100,
            election_ms: 1000,
        }
    }
}

impl Cluster {
    /// Validates the settings. `node` is the fallback for an empty [`name`](Self::name).
    ///
    /// # Errors
    ///
    /// Returns a message that names the invalid setting and its requirement.
    pub fn validate(&self, node: &str) -> Result<(), String> {
        self.validate_peer_urls()?;
        let name = self.name_or(node);
        if !self.initial_peers.is_empty() && !self.initial_peers.contains_key(name) {
            return Err(format!(
                "cluster.initial_peers must include this node, {name}; add it, or set node to one \
                 of the listed names"
            ));
        }
        if self.initial_state == InitialState::Existing && self.initial_peers.len() < 2 {
            return Err(
                "cluster.initial_state = \"existing\" requires cluster.initial_peers with the peer \
                 URLs of this node and at least one current member"
                    .to_owned(),
            );
        }
        if !(10..=10_000).contains(&self.heartbeat_ms) {
            return Err("cluster.heartbeat_ms must be between 10 and 10000".to_owned());
        }
        if !(self.heartbeat_ms * 5..=50_000).contains(&self.election_ms) {
            return Err(
                "cluster.election_ms must be between 5 times cluster.heartbeat_ms and 50000".into(),
            );
        }
        Ok(())
    }

    /// Checks that every initial member has a valid peer URL of its own.
    fn validate_peer_urls(&self) -> Result<(), String> {
        let mut owners = BTreeMap::new();
        for (name, url) in &self.initial_peers {
            let Ok(address) = crate::membership::address(url) else {
                return Err(format!(
                    "cluster.initial_peers: {name} = {url:?} must be a URL such as \
                     http://10.0.0.1:2380, with a port and without a path"
                ));
            };
            if let Some(other) = owners.insert(address, name) {
                return Err(format!(
                    "cluster.initial_peers: {other} and {name} have the same address, {url}; \
                     give each member its own peer URL"
                ));
            }
        }
        Ok(())
    }

    /// Returns this node's entry in `initial_peers`. `node` is the fallback for an empty name.
    #[must_use]
    pub fn own_peer_url(&self, node: &str) -> Option<&str> {
        self.initial_peers.get(self.name_or(node)).map(String::as_str)
    }

    /// Returns the URLs in `initial_peers`.
    #[must_use]
    pub fn initial_peer_urls(&self) -> Vec<&str> {
        self.initial_peers.values().map(String::as_str).collect()
    }

    /// Returns this node's member name, or `node` if none is set.
    #[must_use]
    pub fn name_or<'a>(&'a self, node: &'a str) -> &'a str {
        if self.name.is_empty() { node } else { &self.name }
    }

    /// Returns the FNV-1a hash of the token. It prevents accidents and is not a credential.
    #[must_use]
    pub fn id(&self) -> u64 {
        fnv1a(self.token.bytes())
    }
}

/// The 64-bit FNV-1a hash.
pub(crate) fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

/// Returns the peer URLs of all members except `name`.
pub(crate) fn other_urls(peers: &BTreeMap<String, String>, name: &str) -> BTreeSet<String> {
    let urls = peers.iter().filter(|(other, _)| *other != name);
    urls.map(|(_, url)| url.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(change: impl Fn(&mut Cluster), expected: &str) {
        let mut cluster = Cluster::default();
        change(&mut cluster);
        let message = cluster.validate("n1").unwrap_err();
        assert!(message.contains(expected), "{message}");
    }

    #[test]
    fn invalid_setting_is_named_in_error() {
        check(|c| drop(c.initial_peers.insert("n1".into(), "n1:2380".into())), "must be a URL");
        check(
            |c| drop(c.initial_peers.insert("n2".into(), "http://n:1".into())),
            "include this node",
        );
        check(|c| c.initial_state = InitialState::Existing, "requires cluster.initial_peers");
        check(|c| c.heartbeat_ms = 0, "heartbeat_ms");
        check(|c| c.election_ms = 400, "election_ms");
    }

    #[test]
    fn initial_peers_with_unusable_or_shared_urls_are_rejected() {
        for url in ["http://:2380", "http://a b:2380", "http://a/b:2380", "http://a"] {
            check(|c| drop(c.initial_peers.insert("n1".into(), url.into())), "must be a URL");
        }
        let shared = [("n1", "http://a:1"), ("n2", "http://A:1/")];
        let shared = shared.map(|(name, url)| (name.to_owned(), url.to_owned()));
        check(|c| c.initial_peers.extend(shared.clone()), "n1 and n2 have the same address");
    }

    #[test]
    fn member_name_overrides_node_name() {
        let mut cluster = Cluster { name: "a".into(), ..Cluster::default() };
        cluster.initial_peers.insert("a".into(), "https://a.example:2380".into());
        assert_eq!(cluster.validate("n1"), Ok(()));
        assert_eq!((cluster.name_or("n1"), Cluster::default().name_or("n1")), ("a", "n1"));
    }
}
