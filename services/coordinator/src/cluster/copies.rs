//! The progress of the members that are catching up from a snapshot or from the leader's log.

use std::time::Duration;

use api::copy_progress::CopyStatus;
use chassis::Context;
use chassis::copy_progress::{self, CopyReport};
use chassis::jobs::Jobs;
use consensus::{NodeId, Status};
use erased::join_all;
use raft_node::{Groups, MemberInfo};

use crate::config::Settings;

/// The data that every copy of the coordinator transfers.
const SUBJECT: &str = "the store";
/// Time that a member has to report. A status request must stay quick while members are down.
const REPORT_TIMEOUT: Duration = Duration::from_millis(300);

/// Publishes the copies that this member receives as metrics, a health notice and stalled jobs.
pub(crate) fn observe(context: &Context<Settings>, jobs: &Jobs, groups: &Groups) {
    let node = context.node.clone();
    let describe = move |report: &CopyReport| {
        let mut status = copy_progress::status(&node, report);
        SUBJECT.clone_into(&mut status.subject);
        status.source = status.source.map(|id| format!("member {id}"));
        status
    };
    copy_progress::observe(context, jobs, groups.copies().clone(), describe);
}

/// Returns the copies of all members that respond.
pub(crate) async fn collect(groups: &Groups, status: &Status) -> Vec<CopyStatus> {
    let mut members: Vec<NodeId> = status.membership.members().into_iter().collect();
    members.retain(|member| *member != groups.node() && may_be_copying(status, *member));
    // A new member is not in its own membership until its first copy has finished.
    members.push(groups.node());
    let queries: Vec<_> =
        members.iter().map(|member| groups.copies_of(*member, REPORT_TIMEOUT)).collect();
    let reports = join_all(queries).await;
    let mut statuses = Vec::new();
    for (member, copies) in members.iter().zip(reports) {
        for copy in copies.unwrap_or_default() {
            statuses.push(copy.status(*member, SUBJECT.to_owned(), |node| name_of(status, node)));
        }
    }
    statuses
}

/// Returns false if this node knows that a request to `member` would find no copy.
fn may_be_copying(status: &Status, member: NodeId) -> bool {
    match status.peers.iter().find(|peer| peer.node == member) {
        Some(peer) => peer.reachable && peer.matched < status.commit,
        None => status.leader != Some(member),
    }
}

fn name_of(status: &Status, node: NodeId) -> String {
    let info = status.membership.info.get(&node).and_then(|info| MemberInfo::decode(info));
    let name = info.map(|info| info.name).filter(|name| !name.is_empty());
    name.unwrap_or_else(|| node.to_string())
}
