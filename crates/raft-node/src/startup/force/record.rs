//! `recovery.json`: the durable state of forced recoveries in one data directory.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;

use consensus::{NodeId, Term};
use serde::{Deserialize, Serialize};
use storage::internal::{read_file, replace_file};

use super::ForceError;

const FILE: &str = "recovery.json";
const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    version: u32,
    /// The last start had `--force-new-cluster`, so the flag has no effect at the next one.
    pub(super) flag_consumed: bool,
    /// The members that finished recoveries have removed.
    pub(super) fenced: BTreeSet<NodeId>,
    /// The recovery in progress.
    pub(super) intent: Option<Intent>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Intent {
    /// The first term of the new cluster. The group has reached it after the commit point.
    pub(super) term: Term,
    pub(super) removed: Vec<NodeId>,
}

impl Record {
    /// Reads the record of `dir`. A directory without one was never forced.
    pub(super) fn load(dir: &Path) -> Result<Self, ForceError> {
        let path = dir.join(FILE);
        let record = match read_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let fenced = BTreeSet::new();
                Ok(Self { version: VERSION, flag_consumed: false, fenced, intent: None })
            }
            read => read.and_then(|bytes| Self::decode(&bytes)),
        };
        record.map_err(|source| ForceError::Record { path, source })
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        let record: Self = serde_json::from_slice(bytes)?;
        if record.version > VERSION {
            return Err(io::Error::other("a newer release wrote this file; run that release"));
        }
        Ok(record)
    }

    pub(super) fn store(&self, dir: &Path) -> Result<(), ForceError> {
        let bytes = serde_json::to_vec(self).expect("a record is always serializable");
        replace_file(&dir.join(FILE), &bytes)
            .map_err(|source| ForceError::Record { path: dir.join(FILE), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = include_str!("../../../tests/fixtures/recovery-v1.json");

    #[test]
    fn version_1_fixture_decodes() {
        let intent = Some(Intent { term: Term(2 << 32), removed: vec![NodeId(4)] });
        let fenced = [NodeId(2), NodeId(3)].into();
        let expected = Record { version: 1, flag_consumed: true, fenced, intent };
        assert_eq!(Record::decode(VERSION_1.as_bytes()).unwrap(), expected);
    }

    #[test]
    fn newer_version_is_rejected() {
        let newer = VERSION_1.replace("\"version\":1", "\"version\":2");
        let error = Record::decode(newer.as_bytes()).unwrap_err();
        assert!(error.to_string().contains("newer release"), "{error}");
    }
}
