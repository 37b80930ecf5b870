//! The probes that report to [`chassis::progress`].

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use chassis::progress::Cause;
use tokio::sync::watch;

use super::{ReplicaHandle, Shared};
use crate::config::Role;
use crate::store::apply::ApplyActivity;
use crate::survey::Survey;
use crate::view::{RoleState, View};

/// Longer than the disk probe's timeout, because a busy engine delays writes on purpose.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(8);

/// Runs all probes, forever.
pub(crate) async fn detect(replica: ReplicaHandle, apply: ApplyActivity) {
    let Shared { progress, config, log, view, survey, .. } = &*replica.shared;
    let disk = progress.clone().watch_disk(config.base.data_dir.clone(), log.wal().clone());
    let fenced = progress.clone().watch(Cause::Replaced, Duration::ZERO, || {
        ready(match view.borrow().role_state {
            RoleState::Primary { fenced_by: Some(by), .. } => {
                Err(format!("a newer primary has taken over in epoch {by}"))
            }
            RoleState::Primary { .. } | RoleState::Replica { .. } => Ok(()),
        })
    });
    // The operator chooses for how long a replica may serve without its primary.
    let max_lag = Duration::from_millis(config.replication.ready_max_lag_ms);
    let timeout = max_lag.max(config.replication.quorum_timeout());
    progress.expect_quorum_wait(Duration::from_millis(config.replication.heartbeat_ms));
    let primary = progress
        .clone()
        .watch(Cause::Quorum, timeout, || gets_fresher(view.clone(), survey.clone()));
    let engine = watch_engine(&replica.shared, apply);
    let majority = watch_majority(&replica.shared);
    tokio::join!(disk, fenced, primary, engine, majority);
}

/// Detects a hung engine, which blocks the apply thread or a read in the driver.
async fn watch_engine(shared: &Shared, apply: ApplyActivity) {
    let mut view = shared.view.clone();
    let mut previous_task = None;
    let probe = move || {
        // The driver publishes a view on every tick.
        let is_driver_blocked = !view.borrow_and_update().has_changed();
        let task = apply.current_write();
        let is_apply_blocked = task.is_some() && task == previous_task;
        previous_task = task;
        // On a full disk, both wait for space.
        ready(if (is_driver_blocked || is_apply_blocked) && !shared.disk.is_low() {
            Err("the disk is stalled: the storage engine makes no progress".to_owned())
        } else {
            Ok(())
        })
    };
    shared.progress.clone().watch(Cause::Disk, ENGINE_TIMEOUT, probe).await;
}

/// Detects a primary without a majority. If it steps down, the stall lasts until it follows another.
async fn watch_majority(shared: &Shared) {
    let replication = &shared.config.replication;
    if !replication.elects() {
        // A deployment may start the replicas only when their static primary is ready.
        let _ = shared.view.clone().wait_for(|view| view.is_connected()).await;
    }
    let probe = || {
        let mut views = shared.view.clone();
        async move {
            if views.borrow().role == Role::Primary {
                let _ = views.wait_for(|view| view.is_connected()).await;
            }
            Ok(())
        }
    };
    shared.progress.clone().watch(Cause::Quorum, replication.quorum_timeout(), probe).await;
}

/// Resolves when a replica has reached a later state of its primary, or is the primary itself. A static
/// primary that waits for its replicas to start has no other node to send its clients to.
async fn gets_fresher(mut views: watch::Receiver<Arc<View>>, survey: Survey) -> Result<(), String> {
    if survey.is_starting_primary() {
        return Ok(());
    }
    let as_of_ms = |view: &View| match view.role_state {
        RoleState::Replica { freshness, .. } => freshness.map(|freshness| freshness.as_of_ms()),
        RoleState::Primary { .. } => None,
    };
    let before = as_of_ms(&views.borrow());
    let is_fresher = |view: &View| as_of_ms(view).is_some_and(|now| Some(now) != before);
    let _ = views.wait_for(|view| view.role == Role::Primary || is_fresher(view)).await;
    Ok(())
}
