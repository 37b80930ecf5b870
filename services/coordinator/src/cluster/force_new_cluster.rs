//! `--force-new-cluster`: continues as the only member after the permanent loss of a majority.

use chassis::{Context, StartError};
use raft_node::LocalMember;

use crate::config::Settings;
use crate::state_machine::{SharedStore, StoreMachine};
use crate::store::{Restoring, Store};

/// Executes the forced recovery, if the settings request one or one was interrupted.
pub(crate) async fn recover(
    context: &Context<Settings>,
    local: &LocalMember,
) -> Result<(), StartError> {
    let settings = &context.config;
    let survivor = local.groups.node().0;
    let bump_revision = settings.force_bump_revision;
    let is_default = bump_revision == Settings::default().force_bump_revision;
    let now_ms = context.clock.unix_ms();
    let fork = move |mut store: Store| {
        store.record_ancestor();
        let bump_revision =
            if is_default { store.bump_within_clock(bump_revision, now_ms) } else { bump_revision };
        let (cluster_id, _) = uuid::Uuid::new_v4().as_u64_pair();
        let last_revision = store.revision().0;
        let restoring = Restoring { cluster_id, bump_revision, mark_compacted: false };
        let store = store.forced(restoring, survivor);
        let new_revision = store.revision().0;
        tracing::warn!(last_revision, new_revision, "writes after the last revision are lost");
        store
    };
    let machine = StoreMachine::new(&SharedStore::new(context.config.quota_bytes));
    let request = settings.base.force_new_cluster.into();
    let pending = local
        .startup
        .recover(&local.data_dir, request, machine, move |machine| machine.amend(fork));
    let pending = pending.await.map_err(StartError::from_error)?;
    if let Some(pending) = pending {
        pending.finish(&local.groups).map_err(StartError::from_error)?;
    }
    Ok(())
}
