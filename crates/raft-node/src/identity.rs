//! Node identity. The node ID is generated once and stored in the data directory, so a node that
//! loses its data returns as a different node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use consensus::{GroupId, Index, NodeId, NodeSet};
use serde::{Deserialize, Serialize};
use storage::internal::{file_system, replace_file};

use crate::error::OpenError;
use crate::membership::MemberInfo;

const FILE: &str = "node.json";

/// The response to `GET /peer/v1/identity`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeDescriptor {
    /// The node ID in hex.
    node: String,
    pub(crate) info: MemberInfo,
    /// Digest of the restored backup from which the node will start, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "seed")]
    pub(crate) backup_digest: Option<String>,
    /// Digest of the initial membership that the node proposes during bootstrap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "met")]
    pub(crate) bootstrap_digest: Option<String>,
    /// The node is checking whether it may force a new cluster. The transport sets this field.
    #[serde(default, skip_serializing)]
    pub(crate) forcing: bool,
    /// The member IDs (hex) of each group (decimal) on the node.
    groups: BTreeMap<String, Vec<String>>,
}

impl NodeDescriptor {
    pub(crate) fn new(node: NodeId, info: MemberInfo) -> Self {
        Self {
            node: format!("{:016x}", node.0),
            info,
            backup_digest: None,
            bootstrap_digest: None,
            forcing: false,
            groups: BTreeMap::new(),
        }
    }

    pub(crate) fn node(&self) -> Option<NodeId> {
        parse_id(&self.node)
    }

    /// Returns the members of `group`, if the node has a replica of it.
    pub(crate) fn members(&self, group: GroupId) -> Option<BTreeSet<NodeId>> {
        let members = self.groups.get(&group.to_string())?;
        Some(members.iter().filter_map(|id| parse_id(id)).collect())
    }

    pub(crate) fn set_members(&mut self, group: GroupId, members: &NodeSet) {
        let ids = members.iter().map(|node| format!("{:016x}", node.0)).collect();
        self.groups.insert(group.to_string(), ids);
    }

    pub(crate) fn to_json(&self) -> serde_json::Value {
        serde_json::to_value(self).expect("serializing a node identity cannot fail")
    }
}

/// The identity of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    /// The index of the entry that admitted this node, if it joined an existing cluster.
    pub(crate) joined: Option<Index>,
}

#[derive(Serialize, Deserialize)]
struct IdentityFile {
    /// In hex, as etcd's tools show it.
    node: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    joined: Option<Index>,
}

/// Reads the identity of the data directory, or generates and stores one. The caller must have
/// exclusive use of the directory.
pub(crate) fn load_or_generate(data_dir: &Path) -> Result<Identity, OpenError> {
    let path = data_dir.join(FILE);
    let failed = |source| OpenError::Identity { path: path.clone(), source };
    match file_system().open(&path) {
        Ok(file) => {
            let size = usize::try_from(file.size().map_err(failed)?).unwrap_or(0).min(4096);
            let mut bytes = vec![0; size];
            file.read_at(&mut bytes, 0).map_err(failed)?;
            parse(&bytes).ok_or_else(|| failed(io::ErrorKind::InvalidData.into()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let identity = Identity { node: random_node_id(), joined: None };
            store(data_dir, identity)?;
            Ok(identity)
        }
        Err(error) => Err(failed(error)),
    }
}

pub(crate) fn store(data_dir: &Path, Identity { node, joined }: Identity) -> Result<(), OpenError> {
    let on_disk = IdentityFile { node: format!("{:016x}", node.0), joined };
    let bytes = serde_json::to_vec(&on_disk).expect("serializing a node ID cannot fail");
    let path = data_dir.join(FILE);
    let written = replace_file(&path, &bytes);
    written.map_err(|source| OpenError::Identity { path, source })
}

pub(crate) fn parse(bytes: &[u8]) -> Option<Identity> {
    let IdentityFile { node, joined } = serde_json::from_slice(bytes).ok()?;
    Some(Identity { node: parse_id(&node)?, joined })
}

fn parse_id(hex: &str) -> Option<NodeId> {
    u64::from_str_radix(hex, 16).ok().filter(|id| *id != 0).map(NodeId)
}

/// Generates a node ID. It is positive as an `i64` too, for clients that parse IDs as signed.
pub(crate) fn random_node_id() -> NodeId {
    let (random, _) = uuid::Uuid::new_v4().as_u64_pair();
    NodeId((random >> 1).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_id_is_generated_once() {
        let dir = tempfile::tempdir().unwrap();
        let first = load_or_generate(dir.path()).unwrap();
        assert_ne!(first.node.0, 0);
        assert_eq!(load_or_generate(dir.path()).unwrap(), first);
    }

    #[test]
    fn assigned_identity_is_persisted() {
        let dir = tempfile::tempdir().unwrap();
        load_or_generate(dir.path()).unwrap();
        let given = Identity { node: NodeId(7), joined: Some(Index(9)) };
        store(dir.path(), given).unwrap();
        assert_eq!(load_or_generate(dir.path()).unwrap(), given);
    }

    #[test]
    fn corrupt_identity_file_is_error_and_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), b"{\"node\":\"\"}").unwrap();
        let error = load_or_generate(dir.path()).unwrap_err();
        assert!(error.to_string().contains(FILE), "{error}");
    }
}
