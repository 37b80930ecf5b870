//! Collects fresh reports from the peers for the safe-to-stop check.
//!
//! Heartbeats and match indexes are not enough: they still show a peer that has just failed.

use std::collections::{BTreeMap, BTreeSet};

use consensus::{Index, NodeId};
use erased::{boxed, join_all};
use http::StatusCode;
use tokio::time::Duration;

use super::blockers::{Reports, StopBlocker, blockers, commit_indexes};
use crate::error::ControlError;
use crate::groups::Groups;
use crate::inbox::{Input, call};
use crate::transport::history::Query;
use crate::transport::replicas::{NodeReport, ReplicaReport};

/// Time that a peer has to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Under load every follower trails the leader, so it has this many rounds to reach the commit
/// index of the first one.
const ROUNDS: u32 = 5;
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

impl Groups {
    /// Returns the groups that would have no working majority without this node. A voter counts if
    /// it responds now, is healthy, and has applied everything that was committed before the call.
    ///
    /// # Errors
    ///
    /// Fails if this node is shutting down.
    pub async fn stop_blockers(&self) -> Result<Vec<StopBlocker>, ControlError> {
        let own = call(&self.shared.driver, Input::Report).await.ok_or(ControlError::Stopped)?;
        let voters = own.replicas.values().flat_map(ReplicaReport::voters);
        let peers = voters.filter(|node| *node != self.node()).collect();
        let mut reports = self.survey(peers, &own).await;
        let commits = commit_indexes(&own, &reports);
        let mut found = blockers(self.node(), &own, &reports, &commits);
        for _ in 1..ROUNDS {
            if !found.iter().any(StopBlocker::has_lagging_voter) {
                break;
            }
            tokio::time::sleep(ROUND_INTERVAL).await;
            reports = self.survey(reports.into_keys().collect(), &own).await;
            found = blockers(self.node(), &own, &reports, &commits);
        }
        Ok(found)
    }

    #[boxed]
    async fn survey(&self, peers: BTreeSet<NodeId>, own: &NodeReport) -> Reports {
        let query = |node| async move {
            let report = match self.transport().replicas(node, RESPONSE_TIMEOUT).await? {
                Ok(report) => report,
                Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {
                    self.report_of_older_release(node, own).await?
                }
                Err(_) => return None,
            };
            Some((node, report))
        };
        join_all(peers.into_iter().map(query)).await.into_iter().flatten().collect()
    }

    /// Builds the report of a 0.1.0 peer. Its history lists the groups that it runs, and it accepts
    /// a backfill request only for entries that it has applied.
    async fn report_of_older_release(&self, node: NodeId, own: &NodeReport) -> Option<NodeReport> {
        let transport = self.transport();
        // The peer resets its progress for the caller, so the query names no member.
        let query = Query { node: NodeId(0), is_rolled_back: true };
        let url = transport.dialed_url(node)?;
        let history = transport.history(&url, query, RESPONSE_TIMEOUT).await.ok()?;
        if history.node != node || own.unreachable.contains(&node) {
            return None;
        }
        let mut replicas = BTreeMap::new();
        for position in history.groups {
            let group = position.group;
            let Some(local) = own.replicas.get(&group) else { continue };
            if position.voter_sets.is_empty() {
                continue;
            }
            // The peer reports no commit index. The end of a leader's log is an upper bound, and a
            // follower's log may end in entries that it cannot apply yet.
            let is_leader = local.leader == Some(node);
            let (_, mut applied) = position.last;
            if !is_leader {
                let through = local.commit.min(applied);
                if !transport.has_applied(node, group, through, RESPONSE_TIMEOUT).await? {
                    applied = Index::ZERO;
                }
            }
            let commit = if is_leader { applied } else { Index::ZERO };
            let voter_sets = position.voter_sets;
            replicas.insert(group, ReplicaReport { commit, applied, voter_sets, ..local.clone() });
        }
        Some(NodeReport { replicas, ..NodeReport::default() })
    }
}
