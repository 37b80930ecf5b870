//! Decides from fresh reports whether the group keeps accepting writes without this node.

use std::time::Duration;

use chassis::health::Health;
use chassis::safe_to_stop::{self, MIN_REDUNDANT_MEMBERS, Params};
use erased::join_all;
use tokio_util::sync::CancellationToken;

use super::Survey;
use crate::config::Failover;
use crate::membership::RosterEntry;
use crate::peer::report::{Mode, Reply, Report, query};

/// Under load every replica trails the primary, so it has this many rounds to reach the primary's
/// position of the first one.
const ROUNDS: u32 = 5;
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const LAGGING: &str = "is catching up";

/// Removes the health checks from a survey when it is dropped. The checks hold the survey, so the
/// two would otherwise keep each other and the node's files alive.
struct HealthGuard(Survey);

impl Drop for HealthGuard {
    fn drop(&mut self) {
        let health = self.0.state().health.take();
        // The checks are dropped without the lock.
        drop(health);
    }
}

impl Survey {
    /// Includes `health` in the reports until `stop`, or until the future is dropped.
    pub(crate) async fn report_health(self, health: Health, stop: CancellationToken) {
        self.state().health = Some(health);
        let _guard = HealthGuard(self);
        stop.cancelled().await;
    }

    /// Adds the fields that the safe-to-stop check of another member needs.
    pub(super) fn add_condition(&self, report: &mut Report) {
        let view = self.view();
        let health = self.state().health.clone();
        report.impairment = view.failure().or_else(|| safe_to_stop::impairment(&health?));
        report.durable = Some(view.visible.index);
    }

    /// Returns the reason why this node is not safe to stop, if there is one.
    pub(crate) async fn reason_not_to_stop(&self, params: Params) -> Option<String> {
        let own = self.report();
        let is_primary = own.primary.as_ref() == Some(&own.node);
        let by_design = |reason: &str| (!params.ignore_non_redundant).then(|| reason.to_owned());
        let reason = match own.mode {
            _ if !self.shared.members.roster().is_voter() => None,
            _ if own.profile.members.len() < MIN_REDUNDANT_MEMBERS => {
                by_design("it has fewer than three members")
            }
            Mode::StaticPrimary => by_design("a static primary has no successor"),
            _ if is_primary && self.shared.config.replication.failover == Failover::Manual => {
                Some("failover is manual; run `quartet replica demote` first".to_owned())
            }
            _ => self.check_others(&own).await.err(),
        };
        Some(format!("replication group `{}` needs this node: {}", own.group, reason?))
    }

    /// Fails unless the other members that are healthy and caught up are a majority.
    async fn check_others(&self, own: &Report) -> Result<(), String> {
        let members = &self.shared.members;
        let request = |member: RosterEntry| async move {
            let reply = query(members, &member, RESPONSE_TIMEOUT).await;
            (member, reply)
        };
        let voters: Vec<_> = members.roster().other_voters().cloned().collect();
        let mut replies = join_all(voters.into_iter().map(request)).await;
        let reports = replies.iter().filter_map(|(_, reply)| reply.report()).chain([own]);
        let primaries = reports.filter(|report| report.primary.as_ref() == Some(&report.node));
        let primary = primaries.max_by_key(|report| report.epoch).cloned();
        let mut round = 1;
        loop {
            let fault_of = |(member, reply): &(RosterEntry, Reply)| {
                Some((member.id, fault(reply, primary.as_ref())?))
            };
            let faults: Vec<_> = replies.iter().filter_map(fault_of).collect();
            if replies.len() - faults.len() > own.profile.members.len() / 2 {
                return Ok(());
            }
            if round == ROUNDS || faults.iter().all(|(_, fault)| fault != LAGGING) {
                let named =
                    faults.iter().map(|(id, fault)| format!("{} {fault}", members.name(*id)));
                return Err(named.collect::<Vec<_>>().join(", "));
            }
            round += 1;
            tokio::time::sleep(ROUND_INTERVAL).await;
            let responsive: Vec<_> = replies
                .extract_if(.., |(_, reply)| reply.is_response())
                .map(|(member, _)| member)
                .collect();
            replies.extend(join_all(responsive.into_iter().map(request)).await);
        }
    }
}

/// Returns the reason why a member does not count.
fn fault(reply: &Reply, primary: Option<&Report>) -> Option<String> {
    let report = match reply {
        Reply::Report(report) => report,
        Reply::OlderRelease { .. } => return Some("runs a release without reports".to_owned()),
        Reply::OtherNode { .. } | Reply::Unreachable(_) => {
            return Some("does not respond".to_owned());
        }
    };
    if let Some(impairment) = &report.impairment {
        return Some(format!("is unhealthy ({impairment})"));
    }
    let Some(primary) = primary.filter(|primary| report.primary == primary.primary) else {
        return Some("is not connected to a working primary".to_owned());
    };
    // Async writes are acknowledged before they commit, so the whole log counts.
    let last = primary.profile.log.last;
    let is_behind = report.is_filling
        || report.profile.log.lacks(last)
        || report.durable.is_some_and(|durable| durable < last.index);
    is_behind.then(|| LAGGING.to_owned())
}
