//! Inspects the replicas of groups on the brokers that host them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus::{GroupId, NodeId};
use erased::join_all;
use futures_util::{StreamExt as _, stream};
use messaging::catalog::{Catalog, Placement};
use mutex::Mutex;
use tokio::time::Instant;

use super::diagnosis::{Diagnosis, Health, ReplicaFinding, diagnose};
use super::hosts;
use crate::cluster::ClusterAdmin;
use crate::cluster::recover_replica::{RecoverReplica, ReplicaCondition, ReplicaReport};
use crate::error::{LogError, MessageError};
use crate::retry::{Backoff, Failure, Limit, Retry};

/// Time that a broker gets to start a replica, to become reachable, or to respond.
pub(super) const REPLICA_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const BACKOFF: Backoff = Backoff::constant_ms(50);
/// Number of groups that are inspected concurrently.
const CONCURRENCY: usize = 32;

/// The inspections of one recovery. It waits for an unavailable broker once, not once per group.
pub(super) struct Survey<'a> {
    admin: &'a ClusterAdmin,
    /// The brokers that are not lost.
    brokers: BTreeSet<NodeId>,
    retry_until: Instant,
    /// The brokers that did not respond, each with the cause.
    unresponsive: Mutex<BTreeMap<NodeId, &'static str>>,
}

impl<'a> Survey<'a> {
    pub(super) fn new(admin: &'a ClusterAdmin, brokers: BTreeSet<NodeId>) -> Self {
        let retry_until = Instant::now() + REPLICA_TIMEOUT;
        Self { admin, brokers, retry_until, unresponsive: Mutex::default() }
    }

    /// Returns the brokers that are neither lost nor known to be unresponsive.
    pub(super) fn brokers(&self) -> BTreeSet<NodeId> {
        let unresponsive = self.unresponsive.lock();
        self.brokers.iter().copied().filter(|node| !unresponsive.contains_key(node)).collect()
    }

    /// Inspects every group. The catalog alone does not show whether a group has a quorum, because
    /// it learns of failed brokers and corrupt replicas late.
    pub(super) async fn groups_without_quorum(&self, catalog: &Catalog) -> Vec<GroupId> {
        let groups: Vec<GroupId> = catalog.groups().keys().copied().collect();
        let inspections = stream::iter(groups).map(|group| async move {
            let placement = &catalog.groups()[&group];
            let findings = self.inspect(group, placement).await;
            let diagnosis = diagnose(&findings, placement.replicas.len());
            (diagnosis != Diagnosis::HasQuorum).then_some(group)
        });
        inspections.buffered(CONCURRENCY).filter_map(std::future::ready).collect().await
    }

    pub(super) async fn inspect(
        &self,
        group: GroupId,
        placement: &Placement,
    ) -> Vec<ReplicaFinding> {
        let inspections = hosts(placement).into_iter().map(|node| async move {
            ReplicaFinding { node, health: self.inspect_replica(node, group, placement).await }
        });
        join_all(inspections).await
    }

    async fn inspect_replica(&self, node: NodeId, group: GroupId, placement: &Placement) -> Health {
        if !self.brokers.contains(&node) {
            return Health::Lost;
        }
        if let Some(cause) = self.unresponsive.lock().get(&node) {
            return Health::Unavailable((*cause).to_owned());
        }
        let inspection = call(self.admin, node, group, RecoverReplica::Inspect, self.retry_until);
        let deadline = self.retry_until.max(Instant::now()) + REPLICA_TIMEOUT;
        let cause = match tokio::time::timeout_at(deadline, inspection).await {
            Ok(Ok(report)) => {
                let is_reported = placement.replica(node).is_some_and(|replica| replica.damaged);
                return health(report, is_reported);
            }
            Ok(Err(MessageError::Log(LogError::Unreachable { .. }, _))) => {
                "the broker is unreachable"
            }
            Ok(Err(MessageError::Log(LogError::NoLocalReplica, _))) => {
                return Health::Unavailable("the broker has not started it".to_owned());
            }
            Ok(Err(error)) => return Health::Unavailable(error.to_string()),
            Err(_) => "the broker does not respond",
        };
        self.unresponsive.lock().insert(node, cause);
        Health::Unavailable(cause.to_owned())
    }
}

/// Interprets a broker's report. An older broker does not say why a replica is unusable, so the
/// catalog decides: `is_reported` is true if it lists the replica as corrupt.
fn health(report: ReplicaReport, is_reported: bool) -> Health {
    match (report.condition, report.state) {
        (Some(ReplicaCondition::Incomplete), _) => Health::Incomplete,
        (Some(ReplicaCondition::Corrupt), _) => Health::Corrupt,
        (Some(ReplicaCondition::Behind), Some(state)) => Health::Behind(state),
        (_, Some(state)) => Health::Intact(state),
        (None, None) if is_reported => Health::Corrupt,
        (_, None) => Health::CatchingUp,
    }
}

/// Executes `request` on the broker `node`. Retries until `retry_until` while it was not applied.
pub(super) async fn call(
    admin: &ClusterAdmin,
    node: NodeId,
    group: GroupId,
    request: RecoverReplica,
    retry_until: Instant,
) -> Result<ReplicaReport, MessageError> {
    let attempt = || async {
        if node == admin.node.id() {
            request.execute(&admin.node, group).await
        } else {
            admin.router.call(node, group, &request).await
        }
    };
    Retry::new(BACKOFF, Limit::Deadline(retry_until)).run(attempt, Failure::of).await
}
