//! Decides whether the node with `role = "primary"` may accept writes in `static` mode.
//!
//! The node checks the other members' reports before it requests their [promises](super::appointment).
//! The last report of a member that has become unreachable still counts against it: otherwise a
//! misconfigured second primary would take over whenever the real one restarts.

use replication::promotion::FormerRole;
use replication::{Index, Position};

use super::Peer;
use super::appointment::Appointment;
use crate::data_dir::list;
use crate::peer::report::{Mode, Reply, Report};

/// The node that is configured as the primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claimant<'a> {
    pub(super) report: &'a Report,
    /// It was the primary when its previous process stopped, or has been since.
    pub(super) was_primary: bool,
    /// A majority has followed it, and it knows of no later primary.
    pub(super) is_incumbent: bool,
}

impl<'a> Claimant<'a> {
    pub(super) const fn appointment(self, voters: &'a [Peer]) -> Appointment<'a> {
        let role = if self.was_primary { FormerRole::Primary } else { FormerRole::Replica };
        Appointment { own: self.report, role, voters }
    }

    const fn is_active(self) -> bool {
        self.report.primary.is_some()
    }

    /// It accepts writes, and a majority has acknowledged an entry of its current epoch.
    fn is_established(self) -> bool {
        self.is_active() && self.report.profile.log.commit.epoch == self.report.epoch
    }
}

/// Reason why a static primary does not accept writes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Objection {
    #[error(
        "this node has no vote, so it cannot be the primary; restart it with replication.role = \
         \"replica\""
    )]
    NoVote,
    #[error(
        "several primaries are configured: this node and {0} have replication.role = \"primary\". \
         Restart all but one with role = \"replica\". If the other primary has been stopped \
         permanently, restart this node"
    )]
    SeveralPrimaries(String),
    #[error(
        "member `{member}` is connected to another primary process, `{primary}`; stop that \
         process first, or restart this node with replication.role = \"replica\""
    )]
    OtherPrimary { member: String, primary: String },
    #[error(
        "this node is a static primary, but member `{0}` elects its primary; use the same \
         replication.failover on every member"
    )]
    OtherFailover(String),
    #[error(
        "this node is configured as the primary but has no committed data, while member `{0}` \
         holds a different history. If this node lost its disk, restart it with replication.role \
         = \"replica\" and make the most up-to-date member the primary. Otherwise move that \
         member's data directory aside"
    )]
    Empty(String),
    #[error(
        "this node is configured as the primary, but member `{member}` has writes up to \
         {position} that this node lacks and that may have been acknowledged; restart this node \
         with replication.role = \"replica\" and make the most up-to-date member the primary"
    )]
    Outdated { member: String, position: Position },
    #[error(
        "this node is configured as the primary, but member `{0}` holds a different history. If \
         this node was restored on purpose, move the other members' data directories aside and \
         restart them. Otherwise make the most up-to-date member the primary, and start this node \
         as a replica with a new data directory"
    )]
    OtherHistory(String),
    #[error("this node is configured as the primary but cannot form a majority: {0}")]
    Rejected(String),
    #[error(
        "this node is configured as the primary, but its data directory is a copy, damaged or an \
         incomplete resync and may lack acknowledged writes; it is waiting for {0} to compare \
         logs. Start these members. If they are permanently lost, remove them from \
         replication.members or use --force-new-cluster"
    )]
    Unverified(String),
    #[error(
        "this node is configured as the primary, and is waiting for {0} to compare logs. It needs \
         a majority, or all members while the group is new or a member has lost its data. Start \
         these members. If they are permanently lost, see --force-new-cluster"
    )]
    AwaitingMembers(String),
}

/// Returns the first reason why `claimant` must not accept writes.
pub(super) fn objection(claimant: Claimant<'_>, peers: &[Peer]) -> Option<Objection> {
    if claimant.report.has_quorum {
        return None;
    }
    other_primary(claimant, peers)
        .or_else(|| missing_commits(claimant, peers))
        .or_else(|| no_majority(claimant, peers))
        .or_else(|| possibly_outdated(claimant, peers))
        .or_else(|| too_few_reports(claimant, peers))
}

/// Returns the size of a majority of the group, which consists of `peers` and this node.
const fn majority(peers: &[Peer]) -> usize {
    peers.len().div_ceil(2) + 1
}

fn reports(peers: &[Peer]) -> impl Iterator<Item = &Report> + Clone {
    peers.iter().filter_map(|peer| peer.last_response.as_ref()?.report())
}

/// Covers members that elect a primary, are configured as one, or follow another one.
fn other_primary(claimant: Claimant<'_>, peers: &[Peer]) -> Option<Objection> {
    let elects = |peer: &&Peer| match &peer.last_response {
        Some(Reply::Report(report)) => report.mode == Mode::Elected,
        Some(Reply::OlderRelease { elects }) => *elects,
        _ => false,
    };
    if !claimant.is_established()
        && let Some(peer) = peers.iter().find(elects)
    {
        return Some(Objection::OtherFailover(peer.name.clone()));
    }
    let rivals: Vec<_> =
        reports(peers).filter(|report| report.mode == Mode::StaticPrimary).collect();
    let is_outranked = rivals
        .iter()
        .any(|rival| rival.has_quorum || (rival.primary.is_some() && !claimant.is_active()));
    let has_majority_left = peers.len() + 1 - rivals.len() >= majority(peers);
    // A primary that the group already follows keeps its role if a second one is added by mistake.
    let prevails = (claimant.is_incumbent && has_majority_left)
        || (claimant.is_established() && rivals.len() == 1);
    if !rivals.is_empty() && (is_outranked || !prevails) {
        return Some(Objection::SeveralPrimaries(list(rivals.iter().map(|rival| &rival.node))));
    }
    if claimant.is_active() {
        return None;
    }
    // Only a current report shows that the other primary is still running.
    for report in peers.iter().filter_map(|peer| peer.reply.report()) {
        if let Some(primary) = &report.primary {
            return Some(Objection::OtherPrimary {
                member: report.node.clone(),
                primary: primary.clone(),
            });
        }
    }
    None
}

/// Covers members that have committed entries which this node lacks.
fn missing_commits(claimant: Claimant<'_>, peers: &[Peer]) -> Option<Objection> {
    let own_log = &claimant.report.profile.log;
    for report in reports(peers) {
        let member_log = &report.profile.log;
        let Some(member_history) = member_log.committed_history() else { continue };
        let member = report.node.clone();
        if own_log.history == Some(member_history) {
            if own_log.lacks(member_log.commit) {
                return Some(Objection::Outdated { member, position: member_log.commit });
            }
        } else if own_log.committed_history().is_none() {
            return Some(Objection::Empty(member));
        }
    }
    None
}

/// Covers members that will never follow this node, as after a restore of only this node.
fn no_majority(claimant: Claimant<'_>, peers: &[Peer]) -> Option<Objection> {
    let history = claimant.report.profile.log.history;
    let objection = |report: &Report| match report.profile.log.committed_history() {
        Some(theirs) if Some(theirs) != history => {
            Some(Objection::OtherHistory(report.node.clone()))
        }
        Some(_) | None => report.rejection.clone().map(Objection::Rejected),
    };
    let objections: Vec<_> = reports(peers).filter_map(objection).collect();
    let responses = peers.iter().filter(|peer| peer.last_response.is_some()).count();
    let is_outvoted = if claimant.is_incumbent {
        objections.len() >= majority(peers)
    } else {
        responses - objections.len() + 1 < majority(peers)
    };
    if is_outvoted { objections.into_iter().next() } else { None }
}

/// Covers acknowledged entries that no responding member knows to be committed.
///
/// A primary streams entries before they reach its own disk, so replicas that are ahead of a
/// restarted primary in its own epoch have only unacknowledged entries.
fn possibly_outdated(claimant: Claimant<'_>, peers: &[Peer]) -> Option<Objection> {
    let own = &claimant.report.profile.log;
    if claimant.is_active() {
        return None;
    }
    if own.last.index == Index::ZERO {
        // A member's record of the commit index trails its acknowledgements.
        let holder = reports(peers).find(|report| report.profile.log.last.index != Index::ZERO);
        return holder.map(|report| Objection::Empty(report.node.clone()));
    }
    let unresponsive = peers.iter().filter(|peer| peer.last_response.is_none());
    let unresponsive: Vec<_> = unresponsive.map(|peer| &peer.name).collect();
    let related = reports(peers).filter(|report| report.profile.log.history == own.history);
    let furthest = related.clone().max_by_key(|report| report.profile.log.last);
    // The members with a later epoch and the unresponsive ones could have been its majority.
    let later = related.filter(|report| report.profile.log.last.epoch > own.last.epoch).count();
    let is_suspect = !claimant.was_primary
        || claimant.report.is_filling
        || (later > 0 && later + unresponsive.len() >= majority(peers));
    if is_suspect
        && let Some(report) = furthest
        && report.profile.log.last > own.last
    {
        let member = report.node.clone();
        let position = report.profile.log.last;
        return Some(Objection::Outdated { member, position });
    }
    if claimant.report.is_filling && !unresponsive.is_empty() {
        return Some(Objection::Unverified(list(unresponsive)));
    }
    None
}

/// Covers members that have not reported, and may be the only ones with an acknowledged write.
fn too_few_reports(claimant: Claimant<'_>, peers: &[Peer]) -> Option<Objection> {
    if claimant.is_active() || claimant.appointment(peers).has_support() {
        return None;
    }
    let missing = peers.iter().filter(|peer| peer.reply.report().is_none());
    let missing: Vec<_> = missing.map(|peer| &peer.name).collect();
    if !missing.is_empty() {
        return Some(Objection::AwaitingMembers(list(missing)));
    }
    let rejection = reports(peers).find_map(|report| report.rejection.clone());
    Some(Objection::Rejected(rejection.unwrap_or_else(|| {
        "too few members are replicas with a complete log that is not ahead of this node's; make \
         the most up-to-date member the only primary, and start all members"
            .to_owned()
    })))
}

#[cfg(test)]
mod tests {
    use replication::Epoch;

    use super::super::test_log as log;
    use super::*;
    use crate::peer::report::LogSummary;

    fn report(node: &str, mode: Mode, log: LogSummary) -> Report {
        let mut report = Report { node: node.to_owned(), mode, ..Report::default() };
        report.epoch = log.last.epoch;
        report.profile.log = log;
        report
    }

    fn peer(mode: Mode, log: LogSummary) -> Peer {
        let mut peer = unresponsive();
        peer.record(Reply::Report(Box::new(report("b", mode, log))));
        peer
    }

    fn unresponsive() -> Peer {
        Peer::new("b", "http://b:6301")
    }

    fn restarted(report: &Report) -> Claimant<'_> {
        Claimant { report, was_primary: true, is_incumbent: true }
    }

    fn newcomer(report: &Report) -> Claimant<'_> {
        Claimant { report, was_primary: false, is_incumbent: false }
    }

    #[test]
    fn second_primary_waits_even_after_incumbent_becomes_unreachable() {
        let own = report("a", Mode::StaticPrimary, log(1, &[1, 1], 2));
        let mut peers =
            [Mode::StaticPrimary, Mode::StaticReplica].map(|mode| peer(mode, log(1, &[1, 1], 2)));
        assert_eq!(objection(restarted(&own), &peers), None);
        peers[0].record(Reply::Unreachable("connection refused".to_owned()));
        assert!(matches!(objection(newcomer(&own), &peers), Some(Objection::SeveralPrimaries(_))));
    }

    #[test]
    fn replica_ahead_blocks_promoted_replica_but_not_restarted_primary() {
        let own = report("a", Mode::StaticPrimary, log(1, &[1, 1], 2));
        let peers = [peer(Mode::StaticReplica, log(1, &[1, 1, 1], 2)), unresponsive()];
        assert_eq!(objection(restarted(&own), &peers), None);
        let position = Position { epoch: Epoch(1), index: Index(3) };
        let outdated = Some(Objection::Outdated { member: "b".to_owned(), position });
        assert_eq!(objection(newcomer(&own), &peers), outdated);
        let committed = [peer(Mode::StaticReplica, log(1, &[1, 1, 1], 3)), unresponsive()];
        assert_eq!(objection(restarted(&own), &committed), outdated);
    }

    #[test]
    fn restored_primary_needs_majority_of_members_without_old_data() {
        let own = report("a", Mode::StaticPrimary, log(2, &[7], 1));
        let old = || peer(Mode::StaticReplica, log(1, &[1], 1));
        let blocked = objection(newcomer(&own), &[old(), unresponsive()]);
        assert!(matches!(blocked, Some(Objection::OtherHistory(_))));
        let empty = peer(Mode::StaticReplica, LogSummary::default());
        assert_eq!(objection(newcomer(&own), &[old(), empty]), None);
    }

    #[test]
    fn primary_waits_for_current_reports_of_majority_with_complete_logs() {
        let own = report("a", Mode::StaticPrimary, log(1, &[1, 1], 2));
        let current = || peer(Mode::StaticReplica, log(1, &[1, 1], 2));
        let mut gone = current();
        gone.record(Reply::Unreachable("connection refused".to_owned()));
        let empty = peer(Mode::StaticReplica, LogSummary::default());
        for claimant in [restarted(&own), newcomer(&own)] {
            for other in [unresponsive(), gone.clone(), empty.clone()] {
                let blocked = objection(claimant, &[other, unresponsive()]);
                assert!(matches!(blocked, Some(Objection::AwaitingMembers(_))), "{blocked:?}");
            }
            assert_eq!(objection(claimant, &[current(), unresponsive()]), None);
        }
    }

    #[test]
    fn empty_primary_needs_all_members_to_be_empty() {
        let own = report("a", Mode::StaticPrimary, LogSummary::default());
        let empty = || peer(Mode::StaticReplica, LogSummary::default());
        let blocked = objection(newcomer(&own), &[empty(), unresponsive()]);
        assert!(matches!(blocked, Some(Objection::AwaitingMembers(_))));
        let holder = peer(Mode::StaticReplica, log(1, &[1, 1], 0));
        let blocked = objection(newcomer(&own), &[empty(), holder]);
        assert!(matches!(blocked, Some(Objection::Empty(_))));
        assert_eq!(objection(newcomer(&own), &[empty(), empty()]), None);
    }

    #[test]
    fn static_primary_does_not_start_in_electing_group() {
        let own = report("a", Mode::StaticPrimary, log(1, &[1], 1));
        let blocked = objection(restarted(&own), &[peer(Mode::Elected, log(1, &[1], 1))]);
        assert!(matches!(blocked, Some(Objection::OtherFailover(_))));
    }
}
