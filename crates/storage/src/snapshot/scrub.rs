//! Verification of snapshot files that are in use, and the list of the damaged ones.

use std::collections::BTreeSet;

use consensus::GroupId;
use mutex::Mutex;
use tokio::sync::Notify;

use super::{SnapshotError, SnapshotStore};
use crate::scrub::is_media_error;

/// The groups whose snapshot must be written again.
#[derive(Default)]
pub struct DamagedSnapshots {
    state: Mutex<DamageState>,
    added: Notify,
}

#[derive(Default)]
struct DamageState {
    groups: BTreeSet<GroupId>,
    found: u64,
}

impl DamagedSnapshots {
    /// Records that the snapshot of `group` is corrupt or missing, until it is saved or removed.
    pub fn add(&self, group: GroupId) {
        let mut state = self.state.lock();
        if state.groups.insert(group) {
            tracing::error!(%group, "snapshot file is damaged; check the disk");
            state.found += 1;
            self.added.notify_one();
        }
    }

    pub(super) fn remove(&self, group: GroupId) {
        self.state.lock().groups.remove(&group);
    }

    /// Returns the groups, sorted.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.state.lock().groups.iter().copied().collect()
    }

    /// Returns the number of damaged snapshots found so far, repaired or not.
    #[must_use]
    pub fn found(&self) -> u64 {
        self.state.lock().found
    }

    /// Resolves when a group has been added since the previous call.
    pub async fn added(&self) {
        self.added.notified().await;
    }
}

impl SnapshotStore {
    /// Returns the list of damaged snapshots, which clones of this store share.
    #[must_use]
    pub fn damaged(&self) -> &DamagedSnapshots {
        &self.damaged
    }

    /// Verifies the snapshot of `group` on the disk and lists it if it is damaged. Returns false if
    /// there is none. For `pace`, see [`Scrub::scrub`](crate::Scrub::scrub).
    pub fn scrub(
        &self,
        group: GroupId,
        pace: &mut dyn FnMut(u64) -> bool,
    ) -> Result<bool, SnapshotError> {
        let verified = self.reader(group).and_then(|reader| {
            let Some(reader) = reader else { return Ok(false) };
            reader.file.evict();
            reader.verify_paced(pace).map(|()| true)
        });
        match verified {
            Err(SnapshotError::Corrupt { .. }) => (),
            Err(SnapshotError::Io { source, .. }) if is_media_error(&source) => (),
            other => return other,
        }
        self.damaged.add(group);
        Ok(true)
    }
}
