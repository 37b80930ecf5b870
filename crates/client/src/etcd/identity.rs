//! Cluster identities, and the coordinator keys that record which cluster provides a service.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::KeyValue;

/// Prefix of the keys `SERVICE` ([`ClusterRecord`]) and `SERVICE/rejected/LEASE` ([`Rejection`]).
pub const CLUSTER_PREFIX: &str = "quartet/clusters/";
/// Number of entries that a record keeps in each of its lists.
const RECORD_ENTRIES_MAX: usize = 64;

/// The cluster that a node belongs to, as published in its registration and by `GET /livez`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterIdentity {
    /// Empty while the node does not know it. `None` if the node does not publish identities.
    cluster_id: Option<String>,
    /// Replication group. Only replica nodes have one.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    /// All groups of a sharded store.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
    /// The node is configured as the primary of its group.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    static_primary: bool,
    /// The node is a member of a group that elects its primary.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    elects: bool,
}

impl ClusterIdentity {
    /// Registration metadata key of the cluster id.
    pub const ID_KEY: &str = "cluster_id";
    /// Registration metadata key of the comma-separated groups of a sharded store.
    pub const GROUPS_KEY: &str = "groups";
    /// Response header of `GET /livez` that contains the identity as JSON.
    pub const HEADER: &str = "x-quartet-cluster";

    /// Reads the identity from the metadata of a registration.
    #[must_use]
    pub fn from_meta(meta: &BTreeMap<String, String>) -> Self {
        let groups = meta.get(Self::GROUPS_KEY).into_iter().flat_map(|list| list.split(','));
        Self {
            cluster_id: meta.get(Self::ID_KEY).cloned(),
            group: meta.get("group").cloned(),
            groups: groups.map(str::to_owned).collect(),
            static_primary: meta.get("role").is_some_and(|role| role == "primary"),
            elects: meta.contains_key("group") && !meta.contains_key("role"),
        }
    }

    /// Sets the cluster id. `None` means that the node does not know it yet.
    #[must_use]
    pub fn with_id(self, id: Option<String>) -> Self {
        Self { cluster_id: Some(id.unwrap_or_default()), ..self }
    }

    /// Returns the cluster id, if it is known.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        self.cluster_id.as_deref().filter(|id| !id.is_empty())
    }

    /// Returns the replication group of a replica node.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.group.as_deref()
    }

    /// Returns false for a node that never reports a cluster id, such as one of an older release.
    #[must_use]
    pub const fn is_published(&self) -> bool {
        self.cluster_id.is_some()
    }

    /// Returns true if both nodes are known to be members of one cluster or replication group.
    #[must_use]
    pub fn is_same_cluster(&self, other: &Self) -> bool {
        self.id().is_some() && self.id() == other.id() && self.group == other.group
    }

    /// Returns true if the two nodes are known to hold unrelated data.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        if self.group.is_some() && other.group.is_some() && self.group != other.group {
            // While a group is being added, only its own nodes list it.
            let shares_slots = self
                .all_groups()
                .any(|group| other.all_groups().any(|other_group| other_group == group));
            return !shares_slots && (self.is_published() || other.is_published());
        }
        if !self.is_published() || !other.is_published() {
            // A static primary is the only node of its group that can accept writes.
            let may_lead = |node: &Self| node.static_primary || node.elects;
            return (self.static_primary && may_lead(other))
                || (other.static_primary && self.elects);
        }
        self.id().zip(other.id()).is_some_and(|(own, other)| own != other)
    }

    fn all_groups(&self) -> impl Iterator<Item = &String> {
        self.group.iter().chain(&self.groups)
    }
}

impl fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id() {
            Some(id) => write!(f, "cluster {id}")?,
            None => f.write_str("an unidentified cluster")?,
        }
        if let Some(group) = &self.group {
            write!(f, " (group {group})")?;
        }
        Ok(())
    }
}

/// The clusters that provide a service. The record has no lease, so it outlives their nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterRecord {
    /// One cluster, or one per group of a sharded store.
    pub(super) clusters: Vec<RecordedCluster>,
    /// Clusters that have run beside a recorded one, or were replaced by it. Oldest first.
    pub(super) barred: Vec<ClusterIdentity>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RecordedCluster {
    pub(super) identity: ClusterIdentity,
    /// Last registered `host:port`, by node name.
    pub(super) nodes: BTreeMap<String, String>,
}

impl ClusterRecord {
    /// The recorded clusters.
    pub fn identities(&self) -> impl Iterator<Item = &ClusterIdentity> {
        self.clusters.iter().map(|cluster| &cluster.identity)
    }

    /// Returns true if the node is a member of a recorded cluster.
    #[must_use]
    pub fn contains(&self, identity: &ClusterIdentity) -> bool {
        self.identities().any(|recorded| recorded.is_same_cluster(identity))
    }

    /// Records a node and its cluster, if the cluster id is known.
    pub(super) fn add(&mut self, identity: &ClusterIdentity, node: &str, address: String) {
        if identity.id().is_none() {
            return;
        }
        let identity = ClusterIdentity { static_primary: false, elects: false, ..identity.clone() };
        self.barred.retain(|barred| !barred.is_same_cluster(&identity));
        if !self.contains(&identity) {
            self.clusters
                .push(RecordedCluster { identity: identity.clone(), ..Default::default() });
        }
        for cluster in
            self.clusters.iter_mut().filter(|cluster| cluster.identity.is_same_cluster(&identity))
        {
            cluster.identity = identity.clone();
            cluster.nodes.retain(|_, recorded| *recorded != address);
            if cluster.nodes.len() >= RECORD_ENTRIES_MAX {
                cluster.nodes.pop_first();
            }
            cluster.nodes.insert(node.to_owned(), address.clone());
        }
    }

    pub(super) fn is_barred(&self, identity: &ClusterIdentity) -> bool {
        self.barred.iter().any(|barred| barred.is_same_cluster(identity))
    }

    pub(super) fn bar(&mut self, identity: &ClusterIdentity) {
        if identity.id().is_some() && !self.is_barred(identity) {
            if self.barred.len() >= RECORD_ENTRIES_MAX {
                self.barred.remove(0);
            }
            self.barred.push(identity.clone());
        }
    }
}

/// The cause of a rejected registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RejectionKind {
    /// Another cluster provides the service.
    ConflictingCluster,
    /// Another process is registered under the same name.
    DuplicateName,
}

impl RejectionKind {
    /// Returns the prefix of every message about this kind of rejection.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::ConflictingCluster => "conflicting cluster",
            Self::DuplicateName => "duplicate node name",
        }
    }

    /// Returns the action that resolves the rejection.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::ConflictingCluster => {
                "Stop the node that does not belong here, and keep its data directory. To join it \
                 to the cluster or to switch clusters, see docs/reference/runbooks/conflicting-clusters.md."
            }
            Self::DuplicateName => {
                "Stop one of the two processes, or give it a unique name with --node."
            }
        }
    }
}

/// A rejected registration. The rejected node publishes it under its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rejection {
    pub kind: RejectionKind,
    /// Name of the rejected node.
    pub node: String,
    /// Base URL of the rejected node.
    pub url: String,
    /// Cluster of the rejected node.
    pub identity: ClusterIdentity,
    /// Description of the conflict.
    pub detail: String,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind.title(), self.detail)
    }
}

/// The decoded keys of one service under [`CLUSTER_PREFIX`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterKeys {
    pub record: ClusterRecord,
    pub rejections: Vec<Rejection>,
    /// Modification revision of the record; zero if it does not exist.
    pub(super) record_revision: i64,
}

impl ClusterKeys {
    /// Decodes the keys of `service` and ignores all others. An invalid record counts as empty.
    pub fn read<'a>(service: &str, keys: impl IntoIterator<Item = &'a KeyValue>) -> Self {
        let record_key = record_key(service);
        let rejected = rejection_prefix(service);
        let mut decoded = Self::default();
        for kv in keys {
            if kv.key == record_key {
                decoded.record = serde_json::from_slice(&kv.value).unwrap_or_default();
                decoded.record_revision = kv.mod_revision;
            } else if kv.key.starts_with(rejected.as_bytes())
                && let Ok(rejection) = serde_json::from_slice::<Rejection>(&kv.value)
            {
                decoded.rejections.push(rejection);
            }
        }
        decoded
    }
}

pub(super) fn record_key(service: &str) -> String {
    format!("{CLUSTER_PREFIX}{service}")
}

pub(super) fn rejection_prefix(service: &str) -> String {
    format!("{CLUSTER_PREFIX}{service}/rejected/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(meta: &str) -> ClusterIdentity {
        let pairs = meta.split_whitespace().filter_map(|pair| pair.split_once('='));
        ClusterIdentity::from_meta(&pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect())
    }

    #[test]
    fn identities_conflict_only_when_data_is_known_to_be_unrelated() {
        for (one, other, expected) in [
            ("cluster_id=a", "cluster_id=a", false),
            ("cluster_id=a", "cluster_id=b", true),
            ("cluster_id=a", "cluster_id=", false),
            ("cluster_id=a", "", false),
            ("cluster_id=a group=main", "cluster_id=b group=main", true),
            ("cluster_id=a group=main", "cluster_id=b group=other", true),
            ("cluster_id=a group=main", "cluster_id=b group=second groups=main,second", false),
            ("cluster_id=a group=x groups=x,y", "cluster_id=b group=v groups=v,w", true),
            ("cluster_id=a group=main groups=main,second", "group=second", false),
            ("group=main", "group=second", false),
            ("cluster_id=a group=main", "group=main", false),
            ("cluster_id=a group=main role=primary", "group=main", true),
            ("cluster_id=a group=main role=primary", "group=main role=primary", true),
            ("cluster_id=a group=main role=replica", "group=main role=primary", false),
        ] {
            assert_eq!(identity(one).conflicts_with(&identity(other)), expected, "{one} / {other}");
            assert_eq!(identity(other).conflicts_with(&identity(one)), expected, "{other} / {one}");
        }
    }
}
