//! The redundancy of the cluster: whether it is degraded, and whether it can do without this node.

use chassis::Context;
use chassis::group_health::{Condition, GroupHealth};
use chassis::safe_to_stop::{self, MIN_REDUNDANT_MEMBERS, Params};
use consensus::NodeId;
use raft_node::{Groups, MemberError, ReplicaMonitor, ReplicaState};
use runtime::Spawn as _;

use crate::config::Settings;
use crate::state_machine::GROUP;

const TITLE: &str = "the coordinator cluster";

/// Publishes the state of the group, and tells peers when they must not count on this node.
pub(super) fn watch(context: &Context<Settings>, groups: &Groups) {
    let health = context.health.clone();
    let members = groups.members(GROUP);
    let mut monitor = ReplicaMonitor::new(groups.clone());
    let mut output = GroupHealth::new(&context.metrics, &health);
    let report = groups.clone().report_impairment(move || safe_to_stop::impairment(&health));
    context.tasks.spawn_until("report_impairment", context.stop.clone(), report);
    context.tasks.spawn_until("replica_health", context.stop.clone(), async move {
        loop {
            let list = members.list().await.unwrap_or_default();
            let lacks_voter =
                list.members.iter().any(|member| !member.is_voter && member.info.is_to_vote);
            let condition = match monitor.sample().await.get(&GROUP) {
                Some(ReplicaState::Leaderless) => Some(Condition::Leaderless),
                Some(ReplicaState::Corrupt) => Some(Condition::Corrupt),
                Some(ReplicaState::UnderReplicated) => Some(Condition::UnderReplicated),
                _ => lacks_voter.then_some(Condition::UnderReplicated),
            };
            let degraded = condition.map(|condition| (condition, TITLE.to_owned()));
            output.publish(Vec::from_iter(degraded)).await;
        }
    });
}

/// Returns the reasons why this node is not safe to stop.
pub(crate) async fn reasons_not_to_stop(
    groups: &Groups,
    params: Params,
) -> Result<Vec<String>, MemberError> {
    let list = groups.members(GROUP).list().await?;
    let voters =
        list.members.iter().filter(|member| member.is_voter || member.info.is_to_vote).count();
    if params.ignore_non_redundant && voters < MIN_REDUNDANT_MEMBERS {
        return Ok(Vec::new());
    }
    let blockers = groups.stop_blockers().await.map_err(|_| MemberError::Stopped)?;
    let name_of = |node: NodeId| {
        list.member(node).map_or_else(|| node.to_string(), |member| member.info.name.clone())
    };
    Ok(blockers
        .iter()
        .map(|blocker| format!("{TITLE} needs this node: {}", blocker.reason(&name_of)))
        .collect())
}
