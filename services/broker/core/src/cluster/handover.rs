//! Planned changes of a group's leader. The leader first pauses its deliveries and logs their leases,
//! so that its successor accepts their acks and knows which messages were never sent.

use std::sync::Arc;
use std::time::Duration;

use consensus::{NodeId, Term};
use raft_node::{Group, StateMachine};
use runtime::Spawn as _;

use crate::directory::{GroupRoute, Pause};
use crate::route::Router;

/// Maximum time to log the leases. The change then proceeds like a failover.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Pauses the deliveries of a group, and waits until the log has them.
pub(super) async fn pause<M: StateMachine>(route: &GroupRoute<M>, group: &Group<M>) -> Pause {
    let pause = route.deliveries.request_pause();
    let mut leadership = group.leadership();
    tokio::select! {
        () = route.deliveries.pause_completed() => (),
        _ = leadership.wait_for(|now| !now.is_here) => (),
        () = tokio::time::sleep(PAUSE_TIMEOUT) => (),
    }
    pause
}

/// Returns false if a transfer is running, or if `to` is stopping.
pub(super) fn may_transfer<M>(router: &Router, route: &GroupRoute<M>, to: NodeId) -> bool {
    !route.deliveries.is_pause_requested() && !router.departures.stopping().contains(&to)
}

/// Starts a transfer in the background, if [`may_transfer`] allows it.
pub(super) fn start_transfer<M: StateMachine>(
    router: &Router,
    route: &Arc<GroupRoute<M>>,
    to: NodeId,
) {
    if !may_transfer(router, route, to) {
        return;
    }
    let route = route.clone();
    let node = &router.node;
    node.tasks.spawn_until("leadership_transfer", node.stop.clone(), async move {
        transfer(&route, to).await;
    });
}

/// Transfers leadership, and waits until the attempt has ended.
pub(super) async fn transfer<M: StateMachine>(route: &GroupRoute<M>, to: NodeId) {
    let Some(group) = route.group() else { return };
    let term = group.term();
    let _pause = pause(route, &group).await;
    if let Ok(Err(error)) = group.transfer(to).await {
        tracing::debug!(group = route.id.0, refused = ?error, "leadership transfer postponed");
        return;
    }
    group.wait_for_successor(term).await;
}

/// Pauses the deliveries of the leader of `term`, which is about to remove its own replica. They resume
/// if no successor follows.
pub(super) async fn prepare_removal<M: StateMachine>(
    router: &Router,
    route: &GroupRoute<M>,
    term: Term,
) {
    let Some(group) = route.group() else { return };
    let pause = pause(route, &group).await;
    let node = &router.node;
    node.tasks.spawn_until("leadership_transfer", node.stop.clone(), async move {
        group.wait_for_successor(term).await;
        drop(pause);
    });
}
