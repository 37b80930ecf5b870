//! The settings by which nodes find each other, the same in every service.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// How a cluster comes about, and how fast it notices silence. A directory that holds data takes
/// its members from its log, and the names here must not contradict them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cluster {
    /// This node's name among the members; empty: `node`.
    pub name: String,
    /// Peer URL of each first member by name, this node too; empty: a cluster of this node alone.
    pub initial_peers: BTreeMap<String, String>,
    /// `new`: found the cluster. `existing`: wait to be added to it.
    pub initial_state: InitialState,
    /// Keeps nodes of different clusters apart that reach each other by mistake.
    pub token: String,
    /// How often a leader is heard from.
    pub heartbeat_ms: u64,
    /// Silence after which another leads.
    pub election_ms: u64,
}

/// Whether there is a cluster already.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum InitialState {
    /// It is founded.
    #[default]
    New,
    /// Somebody has added this node to it.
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
    /// Says what cannot work. `node` is the name of a node that is given none for the cluster.
    ///
    /// # Errors
    ///
    /// With the setting and what it has to be, for the one who made it.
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

    /// What this node is called, if `node` is its name outside the cluster.
    #[must_use]
    pub fn name_or<'a>(&'a self, node: &'a str) -> &'a str {
        if self.name.is_empty() { node } else { &self.name }
    }

    /// FNV-1a of the token. Only keeps clusters apart that reach each other by mistake.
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

/// Peer URLs of all but `name`.
pub(crate) fn others(peers: &BTreeMap<String, String>, name: &str) -> BTreeSet<String> {
    let others = peers.iter().filter(|(other, _)| *other != name);
    others.map(|(_, url)| url.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(change: impl Fn(&mut Cluster), complaint: &str) {
        let mut cluster = Cluster::default();
        change(&mut cluster);
        let said = cluster.validate("n1").unwrap_err();
        assert!(said.contains(complaint), "{said}");
    }

    #[test]
    fn what_cannot_work_is_named() {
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
    fn a_node_may_be_called_otherwise_in_its_cluster() {
        let mut cluster = Cluster { name: "a".into(), ..Cluster::default() };
        cluster.initial_peers.insert("a".into(), "https://a.example:2380".into());
        assert_eq!(cluster.validate("n1"), Ok(()));
        assert_eq!((cluster.name_or("n1"), Cluster::default().name_or("n1")), ("a", "n1"));
    }
}
