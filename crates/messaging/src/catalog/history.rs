//! The cluster's history, which identifies the archives of continuous backups that it can continue.
//!
//! The first archiver gives the cluster its history ID. A restore and a forced recovery end that history,
//! because the logs no longer continue those in the archive.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogReply, Changed};
use crate::entry_tag::EntryTag;
use crate::ids::Millis;

/// Identifies the command in the log, and precedes the history in a snapshot.
pub(super) const TAG: EntryTag = EntryTag { tag: 116, version: Catalog::HISTORY_VERSION };
/// The number of earlier histories that a cluster remembers.
const MAX_ANCESTORS: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    id: Option<String>,
    ancestors: Vec<String>,
}

impl History {
    /// Makes the current history the newest ancestor.
    pub(super) fn end(&mut self) {
        self.ancestors.extend(self.id.take());
        self.ancestors.drain(..self.ancestors.len().saturating_sub(MAX_ANCESTORS));
    }
}

impl Catalog {
    /// The entry version that introduced histories.
    pub const HISTORY_VERSION: u8 = 11;

    /// Encodes the log entry that sets the history ID, unless the cluster has one.
    #[must_use]
    pub fn history_payload(stamp: Millis, id: &str) -> Bytes {
        TAG.encode(stamp, &id, &[])
    }

    /// Returns the history ID, or `None` if the cluster has not been archived.
    #[must_use]
    pub fn history(&self) -> Option<&str> {
        self.history.id.as_deref()
    }

    /// Returns the histories from which the cluster was restored or recovered, oldest first.
    #[must_use]
    pub fn ancestors(&self) -> &[String] {
        &self.history.ancestors
    }

    /// Returns `None` if the entry is another command.
    pub(super) fn apply_history(&mut self, payload: &[u8]) -> Option<CatalogReply> {
        let id = TAG.decode::<String>(payload)?.command;
        if self.history.id.is_some() {
            return Some(Ok(Changed::Unchanged));
        }
        self.history.id = Some(id);
        Some(Ok(Changed::Created))
    }
}

#[cfg(test)]
mod tests {
    use consensus::NodeId;

    use super::*;

    #[test]
    fn entry_has_stable_encoding() {
        assert_eq!(
            Catalog::history_payload(1, "a")[..],
            [11, 1, 0, 0, 0, 0, 0, 0, 0, 116, 1, b'a']
        );
    }

    #[test]
    fn first_id_stays_until_restore_or_forced_recovery() {
        let mut catalog = Catalog::default();
        assert_eq!(catalog.apply(&Catalog::history_payload(1, "first")), Ok(Changed::Created));
        assert_eq!(catalog.apply(&Catalog::history_payload(2, "other")), Ok(Changed::Unchanged));
        let mut restored = Catalog::default();
        restored.restore(&catalog.snapshot()()).unwrap();
        assert_eq!(restored.history(), Some("first"));

        restored.restore(&catalog.into_restored(NodeId(1), 3).snapshot).unwrap();
        assert_eq!(restored.history(), None);
        restored.apply(&Catalog::history_payload(4, "second")).unwrap();
        restored.keep_only(NodeId(1), |_| true);
        assert_eq!(restored.history(), None);
        assert_eq!(restored.ancestors(), ["first", "second"]);
    }
}
