//! The promises with which a static primary starts an epoch.
//!
//! The rules are those of an [election](replication::promotion). The node first applies them to the
//! members' reports, so that a hopeless attempt ends no epoch.

use replication::promotion::{Candidacy, FormerRole, PromiseReply, QuorumGrant, Verdict};
use replication::{Epoch, MemberId, Position};

use super::Peer;
use crate::encoding::from_wire;
use crate::peer::report::{Mode, Report};
use crate::peer::rpc::{MemberOp, MemberReply, Members};

/// The log of a member that has acknowledged nothing that this history needs, unless it has lost it.
const UNRELATED: PromiseReply = PromiseReply {
    last: Position { epoch: Epoch(0), index: replication::Index::ZERO },
    is_filling: true,
};

/// The node that is configured as the primary, and the other voters.
#[derive(Clone, Copy)]
pub(super) struct Appointment<'a> {
    pub(super) own: &'a Report,
    pub(super) role: FormerRole,
    pub(super) voters: &'a [Peer],
}

impl Appointment<'_> {
    /// Returns whether the current reports would elect this node.
    pub(super) fn has_support(self) -> bool {
        let mut trial = self.tally(Epoch::default());
        for (peer, number) in self.voters.iter().zip(0..) {
            if let Some(log) = peer.reply.report().and_then(|report| self.reported_log(report)) {
                trial.promised(MemberId(number), log);
            }
        }
        matches!(trial.verdict(), Verdict::Won(_))
    }

    /// Collects promises for an epoch above `after` and above that of every member that can follow this
    /// node. Returns `None` if they are too few.
    pub(super) async fn collect_promises(
        self,
        members: &Members,
        after: Epoch,
    ) -> Option<QuorumGrant> {
        let reports = self.voters.iter().filter_map(|peer| peer.reply.report());
        let epochs = reports.filter(|report| self.can_follow(report)).map(|report| report.epoch);
        let epoch = epochs.fold(after, Ord::max).next();
        let mut tally = self.tally(epoch);
        let roster = members.roster();
        let mut requested = Vec::new();
        let mut unrelated = Vec::new();
        for peer in self.voters {
            let member = roster.find(&peer.name)?.id;
            let Some(report) = peer.reply.report() else { continue };
            let Some(log) = self.reported_log(report) else { continue };
            if !report.has_static_promises || !self.can_follow(report) {
                // An older release cannot promise, and the epochs of another history must stay as they are.
                tally.promised(member, log);
                continue;
            }
            requested.push(member);
            if self.has_other_history(report) {
                unrelated.push(member);
            }
        }
        let mut replies = members.multicast(&requested, MemberOp::StaticPromise { epoch: epoch.0 });
        loop {
            match tally.verdict() {
                Verdict::Won(grant) => return Some(grant),
                Verdict::Lost { .. } => return None,
                Verdict::Open => (),
            }
            match replies.recv().await? {
                (member, MemberReply::Promised { .. }) if unrelated.contains(&member) => {
                    tally.promised(member, UNRELATED);
                }
                (member, MemberReply::Promised { last, filling }) => {
                    let log = PromiseReply { last: from_wire(last), is_filling: filling };
                    tally.promised(member, log);
                }
                (member, _) => tally.refused(member),
            }
        }
    }

    fn tally(self, epoch: Epoch) -> Candidacy {
        Candidacy::appointed(epoch, log_of(self.own), self.role, self.voters.len())
    }

    /// Returns the promise that a member would give, or `None` if it would give none.
    fn reported_log(self, report: &Report) -> Option<PromiseReply> {
        if !self.can_follow(report) {
            // An empty node cannot tell that the other history is the wrong one.
            return self.has_other_history(report).then_some(UNRELATED);
        }
        if report.mode != Mode::StaticReplica || report.rejection.is_some() {
            return None;
        }
        Some(if self.has_other_history(report) { UNRELATED } else { log_of(report) })
    }

    fn can_follow(self, report: &Report) -> bool {
        let theirs = report.profile.log.committed_history();
        theirs.is_none() || theirs == self.own.profile.log.history
    }

    fn has_other_history(self, report: &Report) -> bool {
        let histories = self.own.profile.log.history.zip(report.profile.log.history);
        histories.is_some_and(|(ours, theirs)| ours != theirs)
    }
}

const fn log_of(report: &Report) -> PromiseReply {
    PromiseReply { last: report.profile.log.last, is_filling: report.is_filling }
}
