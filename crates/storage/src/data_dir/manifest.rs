//! `manifest.json`: the owner and the required parts of a data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{DataDirError, STAGING};
use crate::file_system::current::{exists, is_present, read_file, replace_file};

const FILE: &str = "manifest.json";
const VERSION: u32 = 1;
/// The version of a directory that releases before 0.3.0 must not open. The fields are the same.
const VERSION_SINCE_0_3: u32 = 2;
/// The version of a directory that releases before 0.4.0 must not open. The fields are the same.
const VERSION_SINCE_0_4: u32 = 3;

/// The owner and the required parts of a data directory.
///
/// A directory without a manifest is new, or was written by a release that had none. The service
/// adopts it by storing a manifest after it has checked the contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    version: u32,
    /// The service, such as `broker`.
    pub service: String,
    /// The node name.
    pub node: String,
    /// The identity of the cluster or replica group, once the node knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Names of all members as this node last knew them, including its own.
    #[serde(default)]
    pub members: BTreeSet<String>,
    /// Files and non-empty subdirectories that must exist, relative to the data directory.
    #[serde(default)]
    pub parts: BTreeSet<String>,
    /// Further facts that only this service interprets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
}

/// The only field that every format version has.
#[derive(Deserialize)]
struct FormatVersion {
    version: u32,
}

impl Manifest {
    /// Creates a manifest with no cluster, members or parts.
    #[must_use]
    pub fn new(service: impl Into<String>, node: impl Into<String>) -> Self {
        Self {
            version: VERSION,
            service: service.into(),
            node: node.into(),
            cluster: None,
            members: BTreeSet::new(),
            parts: BTreeSet::new(),
            attributes: BTreeMap::new(),
        }
    }

    /// Makes releases before 0.3.0 reject the directory, because they would misread its data.
    pub const fn require_release_0_3(&mut self) {
        if !self.requires_release_0_3() {
            self.version = VERSION_SINCE_0_3;
        }
    }

    /// Returns whether releases before 0.3.0 reject the directory.
    #[must_use]
    pub const fn requires_release_0_3(&self) -> bool {
        self.version >= VERSION_SINCE_0_3
    }

    /// Makes releases before 0.4.0 reject the directory.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub const fn require_release_0_4(&mut self) {
        self.version = VERSION_SINCE_0_4;
    }

    /// Returns whether releases before 0.4.0 reject the directory.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub const fn requires_release_0_4(&self) -> bool {
        self.version >= VERSION_SINCE_0_4
    }

    /// Reads the manifest of `dir`, or returns `None` if it has none.
    ///
    /// # Errors
    ///
    /// Fails if the manifest is unreadable or too new, or if a restore into `dir` is unfinished.
    pub fn load(dir: &Path) -> Result<Option<Self>, DataDirError> {
        if exists(&dir.join(STAGING)) {
            return Err(DataDirError::UnfinishedRestore { dir: dir.to_owned() });
        }
        let path = dir.join(FILE);
        let bytes = match read_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(DataDirError::io("read", &path))?,
        };
        let corrupt = |source| DataDirError::Corrupt { path: path.clone(), source };
        let FormatVersion { version } = serde_json::from_slice(&bytes).map_err(corrupt)?;
        if version > VERSION_SINCE_0_4 {
            return Err(DataDirError::NewerVersion { path, version });
        }
        serde_json::from_slice(&bytes).map(Some).map_err(corrupt)
    }

    /// Checks that `dir` belongs to this service and node and has all its parts. Writes nothing.
    ///
    /// # Errors
    ///
    /// Returns the first contradiction.
    pub fn verify(&self, dir: &Path, service: &str, node: &str) -> Result<(), DataDirError> {
        let dir = dir.to_owned();
        if self.service != service {
            let recorded = self.service.clone();
            let configured = service.to_owned();
            return Err(DataDirError::OtherService { dir, recorded, configured });
        }
        if self.node != node {
            let recorded = self.node.clone();
            let configured = node.to_owned();
            return Err(DataDirError::OtherNode { dir, recorded, configured });
        }
        for part in &self.parts {
            let path = dir.join(part);
            // An empty directory counts as missing, because that is how an unmounted volume looks.
            if !is_present(&path).map_err(DataDirError::io("read", &path))? {
                return Err(DataDirError::MissingPart { dir, part: part.clone() });
            }
        }
        Ok(())
    }

    /// Replaces the manifest of `dir` atomically and durably. An unchanged manifest is not
    /// rewritten, so a node can restart on a full disk.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn store(&self, dir: &Path) -> Result<(), DataDirError> {
        let path = dir.join(FILE);
        let mut bytes = serde_json::to_vec_pretty(self).expect("a manifest is always serializable");
        bytes.push(b'\n');
        if read_file(&path).is_ok_and(|stored| stored == bytes) {
            return Ok(());
        }
        replace_file(&path, &bytes).map_err(DataDirError::io("write", &path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"version": 1, "service": "broker", "node": "b1", "cluster": "00ff",
        "members": ["b1", "b2"], "parts": ["wal"]}"#;

    #[test]
    fn version_1_manifest_loads_and_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Manifest::load(dir.path()).unwrap(), None);
        std::fs::write(dir.path().join(FILE), VERSION_1).unwrap();
        let manifest = Manifest::load(dir.path()).unwrap().unwrap();
        assert_eq!((manifest.cluster.as_deref(), manifest.members.len()), (Some("00ff"), 2));
        manifest.store(dir.path()).unwrap();
        assert_eq!(Manifest::load(dir.path()).unwrap(), Some(manifest));
    }

    #[test]
    fn required_release_is_stored_as_version_2() {
        let dir = tempfile::tempdir().unwrap();
        let mut manifest = Manifest::new("replica", "r1");
        assert!(!manifest.requires_release_0_3());
        manifest.require_release_0_3();
        manifest.store(dir.path()).unwrap();
        let text = std::fs::read_to_string(dir.path().join(FILE)).unwrap();
        assert!(text.contains(r#""version": 2"#), "{text}");
        assert!(Manifest::load(dir.path()).unwrap().unwrap().requires_release_0_3());
    }

    #[test]
    fn version_3_manifest_loads_and_keeps_its_version() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/manifest-3");
        let mut manifest = Manifest::new("replica", "r1");
        manifest.require_release_0_4();
        manifest.require_release_0_3();
        assert_eq!(Manifest::load(&dir).unwrap(), Some(manifest));
    }

    #[test]
    fn other_service_other_node_and_missing_part_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let manifest: Manifest = serde_json::from_str(VERSION_1).unwrap();
        let verify = |service, node| manifest.verify(dir.path(), service, node);
        assert!(matches!(verify("replica", "b1"), Err(DataDirError::OtherService { .. })));
        assert!(matches!(verify("broker", "b2"), Err(DataDirError::OtherNode { .. })));
        assert!(matches!(verify("broker", "b1"), Err(DataDirError::MissingPart { .. })));
        std::fs::create_dir(dir.path().join("wal")).unwrap();
        assert!(matches!(verify("broker", "b1"), Err(DataDirError::MissingPart { .. })));
        std::fs::write(dir.path().join("wal/segment"), "").unwrap();
        verify("broker", "b1").unwrap();
    }

    #[test]
    fn corrupt_or_newer_manifest_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(matches!(Manifest::load(dir.path()), Err(DataDirError::Corrupt { .. })));
        std::fs::write(dir.path().join(FILE), r#"{"version": 4}"#).unwrap();
        assert!(matches!(Manifest::load(dir.path()), Err(DataDirError::NewerVersion { .. })));
    }
}
