//! Selects the state that a backup contains.

use std::sync::Arc;

use consensus::{EntryKind, Index};
use raft_node::{Groups, ReadError};
use storage::Wal;

use super::BackupStartError;
use crate::coordinator::Coordinator;
use crate::error::Failure;
use crate::state_machine::{GROUP, apply_entry};
use crate::store::{Revision, Snapshot, Store};

/// Payload bytes read from the log at a time.
const READ_BYTES: usize = 4 << 20;

/// The consistency of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// It contains every acknowledged write, which a quorum must confirm.
    Linearizable,
    /// It contains what this node has.
    Stale,
}

/// Returns the state to back up, if the caller is an administrator in that state.
pub(crate) async fn select(
    coordinator: &Coordinator,
    groups: &Groups,
    freshness: Freshness,
) -> Result<Snapshot, BackupStartError> {
    if freshness == Freshness::Stale {
        // Checked first as well, because replaying the log is expensive.
        coordinator.may_administer(&*coordinator.recent().await)?;
        let store = local_state(coordinator, groups).await?;
        coordinator.may_administer(&store)?;
        // Only a quorum can confirm that an empty store is the state of the cluster.
        if has_data(&store) {
            return Ok(store);
        }
    }
    let store = coordinator.snapshot().await.map_err(|failure| match (failure, freshness) {
        (Failure::NoLeader, Freshness::Linearizable) => BackupStartError::NotCaughtUp,
        (Failure::NoLeader, Freshness::Stale) => BackupStartError::NoData,
        (failure, _) => failure.into(),
    })?;
    coordinator.may_administer(&store)?;
    Ok(store)
}

fn has_data(store: &Store) -> bool {
    store.revision() > Revision::FIRST || !store.leases.is_empty() || !store.auth.is_new()
}

/// Returns the applied state. Without a leader, the rest of the log is applied to a private copy: a
/// lost leader may have acknowledged those entries without reporting their commit to this node.
async fn local_state(
    coordinator: &Coordinator,
    groups: &Groups,
) -> Result<Snapshot, BackupStartError> {
    if coordinator.has_leader() {
        return Ok(coordinator.recent().await);
    }
    let coordinator = coordinator.clone();
    let wal = groups.wal().clone();
    let replayed = runtime::spawn_blocking("replay_log", move || {
        let (store, applied) = coordinator.recent_with_index();
        replay(Store::clone(&store), &wal, applied)
    });
    Ok(Arc::new(replayed.await??))
}

/// Applies the entries that follow `applied` without a gap.
fn replay(mut store: Store, wal: &Wal, mut applied: Index) -> Result<Store, ReadError> {
    let last = wal.group(GROUP).map_or(Index::ZERO, |state| state.last);
    while applied < last {
        let entries = wal.read(GROUP, applied.next(), READ_BYTES)?;
        if entries.is_empty() {
            break;
        }
        for entry in entries {
            if entry.index != applied.next() {
                return Ok(store);
            }
            if entry.kind == EntryKind::Command {
                apply_entry(&mut store, &entry, |_, _| {});
            }
            applied = entry.index;
        }
    }
    Ok(store)
}
