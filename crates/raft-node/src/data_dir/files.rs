//! The records that a Raft node keeps beside its manifest.
//!
//! Both are derived from the log and from the peers, so a node can start without them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;

use consensus::{Membership, NodeId};
use serde::{Deserialize, Serialize};
use storage::internal::{file_system, read_file, replace_file, replace_file_unsynced};

use super::DirectoryError;
use crate::identity::Identity;
use crate::membership::info_of;
use crate::transport::history::RecordedMember;
use crate::transport::{Conflict, Watermark};

const MEMBERSHIP: &str = "membership.json";
const WATERMARKS: &str = "watermarks.json";
const VERSION: u32 = 1;

/// The contents of `membership.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct MembershipRecord {
    /// Hash of `cluster.token`, recorded once the node has had a leader with it.
    pub(super) token: Option<String>,
    /// A copy of `node.json`.
    pub(super) identity: Option<Identity>,
    pub(super) members: Vec<RecordedMember>,
    /// Names that `cluster.initial_peers` may list: current and former members.
    pub(super) known_names: BTreeSet<String>,
    /// Configured names that an adopted directory could neither confirm nor rule out, because its
    /// log was compacted.
    pub(super) unconfirmed_names: BTreeSet<String>,
    /// Number of recoveries from a rollback.
    pub(super) generation: u64,
    /// A rollback was detected, and the recovery has not finished.
    pub(super) is_rolled_back: bool,
    /// A member of another cluster that expects a different directory at this node's address.
    pub(super) contested_by: Option<Conflict>,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    contents: T,
}

/// The contents of `watermarks.json`.
#[derive(Serialize, Deserialize)]
struct WatermarkList {
    peers: Vec<(NodeId, Watermark)>,
}

impl MembershipRecord {
    pub(super) fn load(dir: &Path) -> Result<Option<Self>, DirectoryError> {
        let path = dir.join(MEMBERSHIP);
        let bytes = match read_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(io_error("read", &path))?,
        };
        match serde_json::from_slice::<Versioned<Self>>(&bytes) {
            Ok(Versioned { version: VERSION, contents }) => Ok(Some(contents)),
            _ => Err(DirectoryError::UnreadableRecord { path }),
        }
    }

    /// True if the file has the format of a newer release.
    pub(super) fn is_newer(dir: &Path) -> bool {
        let bytes = read_file(&dir.join(MEMBERSHIP)).unwrap_or_default();
        let file: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
        file["version"].as_u64() > Some(VERSION.into())
    }

    /// The recorded identity, if the member list confirms it for `name` and has other members.
    pub(super) fn identity_of(&self, name: &str) -> Option<Identity> {
        if self.members.len() <= 1 {
            return None;
        }
        let identity = self.identity?;
        let mut members = self.members.iter();
        members
            .any(|member| member.node == identity.node && member.name == name)
            .then_some(identity)
    }

    /// Replaces the file atomically and durably.
    pub(super) fn store(&self, dir: &Path) -> Result<(), DirectoryError> {
        let path = dir.join(MEMBERSHIP);
        replace_file(&path, &encode(self)).map_err(io_error("write", &path))
    }

    /// Records `membership` as the current one, unless it is empty because the log is.
    pub(super) fn set_members(&mut self, membership: &Membership) {
        let member = |node| {
            let info = info_of(membership, node);
            let is_awaited = info.is_awaited;
            RecordedMember { node, name: info.name, peer_url: info.peer_url, is_awaited }
        };
        let members: Vec<_> = membership.members().into_iter().map(member).collect();
        if !members.is_empty() {
            self.members = members;
            let names = self.member_names();
            self.unconfirmed_names.retain(|name| !names.contains(name));
            self.known_names.extend(names);
        }
    }

    pub(super) fn member_names(&self) -> BTreeSet<String> {
        let names = self.members.iter().map(|member| member.name.clone());
        names.filter(|name| !name.is_empty()).collect()
    }
}

/// Reads the peers' watermarks. A file that a power loss has corrupted counts as empty.
pub(super) fn load_watermarks(dir: &Path) -> BTreeMap<NodeId, Watermark> {
    let bytes = read_file(&dir.join(WATERMARKS)).unwrap_or_default();
    match serde_json::from_slice::<Versioned<WatermarkList>>(&bytes) {
        Ok(Versioned { version: VERSION, contents }) => contents.peers.into_iter().collect(),
        _ => BTreeMap::new(),
    }
}

/// Replaces the peers' watermarks. It changes every second under load, so it is not synced: an
/// fsync would compete with the log's, and an outdated file only detects less.
pub(super) fn store_watermarks(
    dir: &Path,
    peers: &BTreeMap<NodeId, Watermark>,
) -> Result<(), DirectoryError> {
    let path = dir.join(WATERMARKS);
    let list = WatermarkList { peers: peers.clone().into_iter().collect() };
    replace_file_unsynced(&path, &encode(&list)).map_err(io_error("write", &path))
}

pub(super) fn create_dir(dir: &Path) -> Result<(), DirectoryError> {
    file_system().create_dir_all(dir).map_err(io_error("create", dir))
}

pub(super) fn io_error(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> DirectoryError + use<> {
    let path = path.to_owned();
    move |source| DirectoryError::Io { action, path, source }
}

fn encode(contents: &impl Serialize) -> Vec<u8> {
    let versioned = Versioned { version: VERSION, contents };
    let mut bytes = serde_json::to_vec_pretty(&versioned).expect("a record is always serializable");
    bytes.push(b'\n');
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERSHIP_1: &str = r#"{"version": 1, "token": "00ff",
        "members": [{"node": 7, "name": "n1", "peer_url": "http://a:1", "is_awaited": false}],
        "known_names": ["n1", "n2"], "unconfirmed_names": ["n3"], "generation": 2,
        "is_rolled_back": true, "contested_by": {"url": "http://b:1", "expected": 9}}"#;
    const WATERMARKS_1: &str = r#"{"version": 1, "peers": [[7,
        {"epoch": 18446744073709551615, "generation": 1, "lsn": 40, "is_sole_voter": true}]]}"#;

    #[test]
    fn version_1_records_load_and_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(MEMBERSHIP), MEMBERSHIP_1).unwrap();
        let record = MembershipRecord::load(dir.path()).unwrap().unwrap();
        assert_eq!((record.generation, record.is_rolled_back), (2, true));
        assert_eq!((record.members[0].node, record.known_names.len()), (NodeId(7), 2));
        record.store(dir.path()).unwrap();
        assert_eq!(MembershipRecord::load(dir.path()).unwrap(), Some(record));

        std::fs::write(dir.path().join(WATERMARKS), WATERMARKS_1).unwrap();
        let peers = load_watermarks(dir.path());
        let expected = Watermark { epoch: u64::MAX, generation: 1, lsn: 40, is_sole_voter: true };
        assert_eq!(peers, BTreeMap::from([(NodeId(7), expected)]));
        store_watermarks(dir.path(), &peers).unwrap();
        assert_eq!(load_watermarks(dir.path()), peers);
    }

    #[test]
    fn newer_membership_record_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(MEMBERSHIP), r#"{"version": 2}"#).unwrap();
        let loaded = MembershipRecord::load(dir.path());
        assert!(matches!(loaded, Err(DirectoryError::UnreadableRecord { .. })));
    }
}
