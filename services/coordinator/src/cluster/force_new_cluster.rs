//! `--force-new-cluster` for the coordinator.

use raft_node::{DataDirGuard, Entrance, ForceError, Groups};

use crate::config::Config;
use crate::state_machine::{Machine, Newest};
use crate::store::{Restoring, Store};

/// Executes the forced recovery, if the settings request one or one was interrupted.
pub(crate) async fn recover(
    config: &Config,
    entrance: &Entrance,
    groups: &Groups,
    data_dir: &DataDirGuard,
) -> Result<(), ForceError> {
    let (survivor, bump_revision) = (groups.node().0, config.force_bump_revision);
    let fork = move |store: Store| {
        let (cluster_id, _) = uuid::Uuid::new_v4().as_u64_pair();
        let last_revision = store.revision().0;
        let restoring = Restoring { cluster_id, bump_revision, mark_compacted: false };
        let store = store.forced(restoring, survivor);
        let new_revision = store.revision().0;
        tracing::warn!(last_revision, new_revision, "writes after the last revision are lost");
        store
    };
    let machine = Machine::new(&Newest::new(config.quota_bytes));
    let request = config.force_new_cluster.into();
    let pending = entrance.recover(data_dir, request, machine, move |machine| machine.amend(fork));
    pending.await?.map_or(Ok(()), |pending| pending.finish(groups))
}
