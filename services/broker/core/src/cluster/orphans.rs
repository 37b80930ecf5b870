//! Counts orphans: replicas in this broker's WAL that belong to nothing in the catalog.
//!
//! Normally there are none, because a broker removes a replica before the catalog forgets it. An
//! orphan remains from a crash, or from a lost catalog whose data an operator may still want.
//! Orphans are therefore reported and never deleted.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use consensus::{GroupId, Index, NodeId};
use messaging::catalog::{CATALOG, Catalog};
use raft_node::Groups;

use crate::node::Node;

const COUNT_INTERVAL: Duration = Duration::from_secs(30);
/// Poll interval until this broker has caught up with the catalog.
const STARTUP_INTERVAL: Duration = Duration::from_millis(500);

/// Updates `count` periodically.
pub(crate) async fn count(node: Arc<Node>, count: Arc<AtomicUsize>) {
    loop {
        let is_caught_up = node.complete_directory().is_ok();
        // The WAL is read first: a group that is created meanwhile is in the catalog before it
        // is in the WAL.
        let stored = node.groups.wal().groups();
        let Ok(catalog) = node.local_catalog().await else {
            return;
        };
        if is_caught_up {
            count.store(orphans(&node.groups, &stored, &catalog), Ordering::Relaxed);
        }
        tokio::time::sleep(if is_caught_up { COUNT_INTERVAL } else { STARTUP_INTERVAL }).await;
    }
}

fn orphans(groups: &Groups, stored: &[GroupId], catalog: &Catalog) -> usize {
    let me: NodeId = groups.node();
    let unknown = stored.iter().filter(|id| **id != CATALOG && catalog.has_no_copy(**id, me));
    // A departed replica keeps its vote but no entries, and a deleted one has no state.
    let has_entries = |id: &&GroupId| {
        let state = groups.wal().group(**id);
        state.is_some_and(|state| state.first > Index(1) || state.first <= state.last)
    };
    unknown.filter(has_entries).count()
}

#[cfg(test)]
mod tests {
    use raft_node::{Config, Host};
    use telemetry::metrics::Registry;
    use tokio_util::sync::CancellationToken;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::storage::state_machine::QueueMachine;

    #[tokio::test(flavor = "multi_thread")]
    async fn unlisted_replicas_are_counted_until_removed() {
        let dir = tempfile::tempdir().unwrap();
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let links = stop.clone();
        let metrics = Registry::default();
        let host = Host { tasks: tasks.clone(), stop: stop.clone(), links, metrics };
        let groups = Groups::open(Config::new(dir.path().to_owned()), host).unwrap();
        for id in [CATALOG, GroupId(7), GroupId(8)] {
            let group = groups.start(id, QueueMachine::default()).await.unwrap();
            group.barrier().await.unwrap();
        }
        let count = || orphans(&groups, &groups.wal().groups(), &Catalog::default());
        assert_eq!(count(), 2);
        groups.leave(GroupId(7)).await.unwrap();
        groups.remove(GroupId(8)).await.unwrap();
        assert_eq!(count(), 0);
        stop.cancel();
        drop(groups);
        tasks.close();
        tasks.wait().await;
    }
}
