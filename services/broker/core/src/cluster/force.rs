//! `--force-new-cluster` for the broker: first the catalog, then every group that this broker hosts.

use std::sync::Arc;

use chassis::{Context, StartError};
use consensus::{GroupId, Index};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use raft_node::{Groups, LocalMember, PendingRecovery};

use super::{Reconciler, RecoverReplica};
use crate::config::Settings;
use crate::retry::Backoff;
use crate::route::{LOST_GROUP_REMEDY, Router};
use crate::storage::state_machine::CatalogMachine;

/// Groups that are forced concurrently, so that they share their fsyncs.
const CONCURRENCY: usize = 64;
/// Pause between attempts to start the replicas, as on a full disk.
const BACKOFF: Backoff = Backoff::constant_ms(1_000);

/// Makes this broker the only one in the catalog, if the settings request it. The result must be
/// passed to [`recover_groups`] before the broker serves.
pub(super) async fn recover_catalog(
    context: &Context<Settings>,
    member: &LocalMember,
) -> Result<Option<PendingRecovery>, StartError> {
    let local = member.groups.clone();
    let amend = move |catalog: &mut CatalogMachine| {
        catalog.state.keep_only(local.node(), |group| is_usable(&local, group));
    };
    let request = context.config.base.force_new_cluster.into();
    let recovery =
        member.startup.recover(&member.data_dir, request, CatalogMachine::default(), amend);
    recovery.await.map_err(StartError::from_error)
}

/// Returns true if this broker's replica of `group` is neither empty, corrupt nor still
/// backfilling.
fn is_usable(groups: &Groups, group: GroupId) -> bool {
    let state = groups.wal().group(group);
    state.is_some_and(|state| state.last != Index::ZERO && state.faulty.is_none() && !state.filling)
}

/// Makes this broker the only member of every group that it hosts, and logs the lost groups.
pub(crate) async fn recover_groups(
    router: &Arc<Router>,
    reconciler: &mut Reconciler,
    recovery: PendingRecovery,
) -> Result<(), StartError> {
    loop {
        // The result shows in `behind`, together with replicas that are not started yet.
        let _ = reconciler.reconcile().await;
        let Some(reason) = router.node.behind.borrow().clone() else { break };
        tracing::warn!(reason, "cannot complete --force-new-cluster yet; retrying");
        BACKOFF.sleep().await;
    }
    let directory = router.node.directory();
    let groups: Vec<GroupId> = directory.groups.keys().copied().collect();
    let forced = stream::iter(groups).map(|group| {
        let node = router.node.clone();
        async move { RecoverReplica::Force.execute(&node, group).await }
    });
    let reports: Result<Vec<_>, _> = forced.buffer_unordered(CONCURRENCY).try_collect().await;
    let reports = reports.map_err(|error| {
        StartError::with_source(
            "cannot complete --force-new-cluster; start this broker again",
            error,
        )
    })?;
    tracing::warn!(
        groups = reports.iter().filter(|report| report.state.is_some()).count(),
        "continuing from this broker's replicas; messages and acks that did not reach it are lost"
    );
    for title in super::lost::lost_groups(router) {
        tracing::error!(title, remedy = LOST_GROUP_REMEDY, "no replica of a group survived");
    }
    recovery.finish(&router.node.groups).map_err(StartError::from_error)
}
