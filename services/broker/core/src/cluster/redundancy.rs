//! The redundancy of the groups: which are degraded, and which cannot do without this broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use chassis::Context;
use chassis::group_health::{Condition, GroupHealth};
use chassis::safe_to_stop::{self, MIN_REDUNDANT_MEMBERS, Params};
use consensus::{GroupId, NodeId};
use erased::boxed;
use messaging::catalog::{CATALOG, Catalog};
use raft_node::{ReplicaMonitor, ReplicaState, StopBlocker};
use runtime::Spawn as _;

use super::ClusterAdmin;
use crate::config::Settings;
use crate::route::Router;

const CATALOG_TITLE: &str = "the catalog";

/// Publishes the degraded groups, and tells peers when they must not count on this broker.
pub(crate) fn watch(context: &Context<Settings>, router: Arc<Router>) {
    let groups = router.node.groups.clone();
    let health = context.health.clone();
    let mut monitor = ReplicaMonitor::new(groups.clone());
    let mut output = GroupHealth::new(&context.metrics, &health);
    let report = groups.report_impairment(move || safe_to_stop::impairment(&health));
    context.tasks.spawn_until("report_impairment", context.stop.clone(), report);
    context.tasks.spawn_until("watch_redundancy", context.stop.clone(), async move {
        while let Ok(catalog) = router.node.local_catalog().await {
            let local = monitor.sample().await;
            output.publish(degraded(&router, &catalog, &local)).await;
        }
    });
}

/// Lists each degraded group with its condition and title. It covers all groups of the cluster,
/// because a group whose brokers are all down has no replica to report it.
fn degraded(
    router: &Router,
    catalog: &Catalog,
    local: &BTreeMap<GroupId, ReplicaState>,
) -> Vec<(Condition, String)> {
    let mut found = match local.get(&CATALOG) {
        Some(ReplicaState::Leaderless) => vec![(Condition::Leaderless, CATALOG_TITLE.to_owned())],
        Some(ReplicaState::UnderReplicated) => {
            vec![(Condition::UnderReplicated, CATALOG_TITLE.to_owned())]
        }
        _ => Vec::new(),
    };
    let me = router.node.id();
    let brokers = catalog.brokers();
    let up =
        brokers.iter().filter(|(node, broker)| broker.up && !router.peers.is_unresponsive(**node));
    let up: Vec<NodeId> = up.map(|(node, _)| *node).chain([me]).collect();
    for (id, handle) in &router.node.directory().groups {
        let placement = handle.placement();
        let replicas = &placement.replicas;
        let usable = replicas
            .iter()
            .filter(|replica| !replica.damaged && up.contains(&replica.node))
            .count();
        // A replica that is being added or removed need not know the leader.
        let state = local.get(id).copied().filter(|_| handle.is_on(me));
        let is_leaderless = match state {
            None | Some(ReplicaState::Corrupt) => usable <= replicas.len() / 2,
            Some(state) => state == ReplicaState::Leaderless,
        };
        let wanted = usize::from(placement.wanted).min(brokers.len());
        if is_leaderless {
            found.push((Condition::Leaderless, handle.title()));
        }
        if usable < wanted || state == Some(ReplicaState::UnderReplicated) {
            found.push((Condition::UnderReplicated, handle.title()));
        }
        if handle.is_corrupt() || replicas.iter().any(|replica| replica.damaged) {
            found.push((Condition::Corrupt, handle.title()));
        }
    }
    found
}

impl ClusterAdmin {
    /// Returns the reasons why this broker is not safe to stop, or `None` if it is shutting down.
    #[boxed]
    pub async fn reasons_not_to_stop(&self, params: Params) -> Option<Vec<String>> {
        let blockers = self.node.groups.stop_blockers().await.ok()?;
        let catalog = self.node.local_catalog().await.ok()?;
        let brokers = self.node.catalog.status().await.ok()?.membership.members().len();
        let describe = |blocker: &StopBlocker| {
            let (title, wanted) = if blocker.group() == CATALOG {
                (CATALOG_TITLE.to_owned(), brokers)
            } else {
                let placement = catalog.groups().get(&blocker.group())?;
                (placement.kind.to_string(), brokers.min(placement.wanted.into()))
            };
            if params.ignore_non_redundant && wanted < MIN_REDUNDANT_MEMBERS {
                return None;
            }
            let reason = blocker.reason(&|node| self.router.name_of(node));
            Some(format!("{title} needs this node: {reason}"))
        };
        let mut reasons: Vec<_> = blockers.iter().filter_map(describe).collect();
        if self.node.complete_directory().is_err() {
            reasons.push("this broker does not know all of its groups yet".to_owned());
        }
        Some(reasons)
    }
}
