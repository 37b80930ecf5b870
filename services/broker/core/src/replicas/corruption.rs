//! Takes a corrupt replica out of service and reports it to the catalog, whose planner replaces it.
//!
//! **Invariant:** a replica that the reconciler has removed is neither marked nor reported.

use std::sync::Arc;
use std::time::Duration;

use consensus::GroupId;
use messaging::catalog::{CatalogCommand, Placement};
use raft_node::Failure;
use runtime::Spawn as _;
use tokio_util::sync::CancellationToken;

use crate::directory::GroupRoute;
use crate::node::Node;

/// Interval between reports of a corrupt replica.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Handles the end of the Raft group of the replica whose task has the token `end`.
///
/// A group stops if its log or state machine is unusable, and also if the replica is removed. The
/// removal cancels `end` first, but the task may have polled the token just before that.
pub(super) fn handle_stopped_group<M: Send + 'static>(
    node: &Arc<Node>,
    route: &Arc<GroupRoute<M>>,
    end: &CancellationToken,
    failure: &Failure,
) {
    let fault = node.groups.wal().group(route.id).and_then(|log| log.faulty);
    let reason = match fault {
        Some(fault) => format!("the log is corrupt in {fault}"),
        None => failure.to_string(),
    };
    if route.fail_replica(end, &reason) {
        tracing::error!(group = route.id.0, title = route.title(), reason, "replica stopped");
        report_corrupt(node, route);
    }
}

/// Reports the corrupt local replica in the background.
pub(crate) fn report_corrupt<M: Send + 'static>(node: &Arc<Node>, route: &Arc<GroupRoute<M>>) {
    let reporter = node.clone();
    let route = route.clone();
    let reporting = async move {
        let report = || report_corrupt_once(&reporter, route.id, route.placement());
        repeat_while_corrupt(&route, report).await;
    };
    node.tasks.spawn_until("report_corruption", node.stop.clone(), reporting);
}

/// Calls `report` until it returns false or the replica is removed. The placement of a deleted
/// group no longer changes, so it never shows that a report has arrived.
async fn repeat_while_corrupt<M, F: Future<Output = bool>>(
    route: &GroupRoute<M>,
    report: impl Fn() -> F,
) {
    while route.is_corrupt() && !route.deleted.is_cancelled() && report().await {
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

/// Sends one report. Returns false if `placement` shows that none is needed any more.
pub(super) async fn report_corrupt_once(
    node: &Node,
    group: GroupId,
    placement: Arc<Placement>,
) -> bool {
    let me = node.id();
    let Some(replica) = placement.replica(me).filter(|replica| !replica.damaged) else {
        return false;
    };
    let command = CatalogCommand::ReportDamaged { node: me, group, since: replica.since };
    if let Err(error) = node.catalog.propose_freeing(node.payload(&command)).await {
        tracing::debug!(group = group.0, %error, "cannot report a corrupt replica to the catalog");
    }
    true
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use consensus::NodeId;
    use messaging::catalog::{Kind, Replica};
    use raft_node::{Config, Groups, Host};
    use telemetry::metrics::Registry;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::directory::{LocalReplica, ReplicaFault};
    use crate::storage::state_machine::QueueMachine;

    const GROUP: GroupId = GroupId(7);
    const NODE: NodeId = NodeId(1);

    fn route() -> GroupRoute<QueueMachine> {
        let placement = Placement {
            kind: Kind::Streams { number: 0 },
            wanted: 1,
            founders: vec![NODE],
            replicas: vec![Replica { node: NODE, since: 0, damaged: false }],
            preferred: NODE,
            move_: None,
            generation: 0,
            left: Vec::new(),
        };
        GroupRoute::new(GROUP, NODE, Arc::new(placement))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stopped_replica_is_corrupt_only_if_it_was_not_removed() {
        let dir = tempfile::tempdir().unwrap();
        let host = Host {
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            links: CancellationToken::new(),
            metrics: Registry::default(),
        };
        let tasks = host.tasks.clone();
        let tokens = [host.stop.clone(), host.links.clone()];
        let groups = Groups::open(Config::new(dir.path().to_owned()), host).unwrap();
        let group = groups.start(GROUP, QueueMachine::default()).await.unwrap();
        for is_removed in [true, false] {
            let route = route();
            let end = CancellationToken::new();
            route.set_replica(LocalReplica::Running { group: group.clone(), end: end.clone() });
            if is_removed {
                route.set_replica(LocalReplica::Absent);
            }
            assert_eq!(route.fail_replica(&end, "the group stopped"), !is_removed);
            assert_eq!(route.is_corrupt(), !is_removed);
            assert_eq!(route.is_here(), !is_removed);
            assert!(end.is_cancelled());
        }
        for token in &tokens {
            token.cancel();
        }
        drop((group, groups));
        tasks.close();
        tasks.wait().await;
    }

    #[tokio::test(start_paused = true)]
    async fn reports_end_when_replica_is_removed_or_group_is_deleted() {
        let remove = |route: &GroupRoute<QueueMachine>| route.set_replica(LocalReplica::Absent);
        for end_replica in [remove, GroupRoute::mark_deleted] {
            let route = route();
            route.set_replica(LocalReplica::Faulted(ReplicaFault::Corrupt("bad log".to_owned())));
            let reports = Cell::new(0);
            let report = || {
                reports.set(reports.get() + 1);
                if reports.get() == 3 {
                    end_replica(&route);
                }
                std::future::ready(reports.get() < 10)
            };
            repeat_while_corrupt(&route, report).await;
            assert_eq!(reports.get(), 3);
        }
    }
}
