//! Initializes the data directory of a new cluster from the store of a backup.

use std::collections::BTreeMap;
use std::path::Path;

use chassis::clock::Clock;
use raft_node::ImportError;
use sha2::{Digest as _, Sha256};

use crate::state_machine::GROUP;
use crate::store::{Restoring, Store};

/// The highest revision that a restored cluster may start at. etcd's API has signed revisions.
pub(crate) const MAX_REVISION: u64 = 1 << 62;

/// The initial members of a new cluster.
#[derive(Clone, Debug)]
pub(crate) struct InitialCluster {
    /// The name of this member.
    pub(crate) name: String,
    /// The peer URL of each member, by name.
    pub(crate) peers: BTreeMap<String, String>,
    pub(crate) token: String,
}

/// The settings of one restore.
#[derive(Debug)]
pub(crate) struct Restore {
    /// `None` for a single node.
    pub(crate) cluster: Option<InitialCluster>,
    /// Added to the revision. With `None`, the first write skips the revisions of the lost history.
    pub(crate) bump_revision: Option<u64>,
    pub(crate) mark_compacted: bool,
}

impl Restore {
    /// Durably initializes the empty directory `dir`, and returns the store that it holds.
    /// `checksum` identifies the backup.
    pub(crate) async fn write(
        &self,
        mut backup: Store,
        checksum: &[u8],
        dir: &Path,
    ) -> Result<Store, ImportError> {
        backup.record_ancestor();
        let mut store = backup.restored(Restoring {
            cluster_id: self.cluster_id(checksum),
            bump_revision: self.bump_revision.unwrap_or(0),
            mark_compacted: self.mark_compacted,
        });
        if self.bump_revision.is_none() {
            store.open_revision_gap();
        }
        let now_ms = Clock::system().unix_ms();
        if let Some(InitialCluster { name, peers, .. }) = self.cluster.clone() {
            // The members must agree on the time, so they extend the gap when they first start.
            raft_node::assign_timed_id(dir, now_ms)?;
            raft_node::stage_restore(dir, GROUP, name, peers, store.encode().into())?;
        } else {
            store.extend_revision_gap(now_ms);
            raft_node::restore_standalone(dir, GROUP, store.encode().into()).await?;
        }
        Ok(store)
    }

    /// A random ID for a single node. Several members must write the same snapshot, so theirs is
    /// derived from what they share, and `bootstrap::renew_restored` makes it unique when they
    /// first start.
    fn cluster_id(&self, backup_checksum: &[u8]) -> u64 {
        let Some(InitialCluster { peers, token, .. }) = &self.cluster else {
            return uuid::Uuid::new_v4().as_u64_pair().0;
        };
        let mut hash = Sha256::new();
        hash.update(backup_checksum);
        hash.update(token.as_bytes());
        hash.update([0]);
        for (name, url) in peers {
            hash.update(format!("{name}={url}\n"));
        }
        hash.update(self.bump_revision.unwrap_or(0).to_le_bytes());
        hash.update([u8::from(self.mark_compacted)]);
        let digest: [u8; 32] = hash.finalize().into();
        let [a, b, c, d, e, f, g, h, ..] = digest;
        u64::from_le_bytes([a, b, c, d, e, f, g, h]).max(1)
    }
}
