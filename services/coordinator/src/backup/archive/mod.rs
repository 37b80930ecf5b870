//! The coordinator's side of continuous backups: see the `archive` crate and
//! `docs/design/point-in-time-recovery.md`.
//!
//! A base has one part, whose data is a backup file. Each `Data` frame of the changes is the postcard
//! encoding of a list of consecutive [`ArchivedEntry`]s.

pub(crate) mod changes;
pub(crate) mod extract;
mod operations;
pub(crate) mod replay;

use archive::{Checkpoint, Start};
use bytes::Bytes;
use consensus::Index;
use serde::{Deserialize, Serialize};

use crate::coordinator::Coordinator;
use crate::store::{Revision, Store};

const SERVICE: &str = "coordinator";
/// The name of the only part of a base. It also is the version of the data and of the cursor.
pub(crate) const PART: &str = "store-v1";

/// The place in the log at which an archive ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// Identifies the archive's pin on the log.
    holder: u64,
    /// The last archived entry.
    index: u64,
    /// The revision after that entry, or an earlier one.
    revision: Revision,
    /// The earliest time that a later entry gets. It keeps the promise of the checkpoint.
    next_ms: u64,
}

impl Cursor {
    /// Returns the cursor of a base that was captured at `now_ms`.
    pub(crate) fn of_base(store: &Store, applied: Index, now_ms: u64) -> Self {
        let (holder, _) = uuid::Uuid::new_v4().as_u64_pair();
        Self { holder, index: applied.0, revision: store.revision(), next_ms: now_ms + 1 }
    }

    /// Creates or renews the archive's pin on this node's log.
    pub(crate) fn pin(self, coordinator: &Coordinator) {
        coordinator.pin_log(self.holder, Index(self.index).next());
    }

    fn decode(bytes: &[u8]) -> postcard::Result<Self> {
        postcard::from_bytes(bytes)
    }

    pub(crate) fn checkpoint(self) -> Checkpoint {
        Checkpoint::new(self.next_ms.saturating_sub(1), self.revision.to_string(), encode(&self))
    }
}

/// A committed log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ArchivedEntry {
    index: u64,
    term: u64,
    /// Unix time in milliseconds. It never decreases within an archive.
    time_ms: u64,
    /// `None` for an entry of Raft itself, such as a membership change.
    command: Option<Bytes>,
}

/// Returns the first frame of a response from this store.
pub(crate) fn start(store: &Store) -> Start {
    let ancestors = store.ancestors().iter().map(u64::to_string).collect();
    Start::new(SERVICE, store.cluster_id().to_string(), ancestors)
}

fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_allocvec(value).expect("archived data is always serializable").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_and_entries_have_stable_encoding() {
        let cursor = Cursor { holder: 9, index: 1, revision: Revision(2), next_ms: 3 };
        assert_eq!(cursor.checkpoint().cursor, [9, 1, 2, 3][..]);
        let entry = ArchivedEntry { index: 1, term: 2, time_ms: 3, command: Some("c".into()) };
        assert_eq!(encode(&vec![entry]), [1, 1, 2, 3, 1, 1, b'c'][..]);
    }
}
