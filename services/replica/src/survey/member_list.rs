//! The survey's part in changes of the members: it spreads committed lists, and checks learners.

use super::{Peer, Survey};
use crate::driver::{Input, MemberInput};
use crate::peer::report::{Mode, Profile, Reply, Report};
use crate::peer::rpc::MemberRequest;
use crate::view::RoleState;

impl Survey {
    /// Passes a newer committed list to the driver. Without it, a node that has missed a change might not
    /// find the primary, and a removed node would not learn of its removal.
    pub(super) fn learn_members(&self, source: &Profile) {
        if let Some(list) = &source.committed_list
            && list.version > self.shared.members.roster().committed().version
            && let Some(history) = source.log.committed_history()
        {
            self.notify_driver(MemberInput::Learn { list: list.clone(), history });
        }
    }

    /// Learns the list of a request's sender.
    ///
    /// A node without data trusts its configuration first, because the sender may belong to a group that
    /// a restore has replaced. If the configured members are gone, it joins the working group that lists it.
    pub(super) fn learn_members_of_sender(&self, sender: &Profile, own: &Profile) {
        let node = &self.shared.members.node;
        let is_listed = sender.committed_list.iter().any(|list| list.find(node).is_some());
        let is_isolated = self.state().findings.isolation.is_some();
        let has_data = own.log.committed_history().is_some();
        if has_data || (is_isolated && is_listed && sender.has_primary) {
            self.learn_members(sender);
        }
    }

    /// Records a sender that has this single node as a voter of another history. The first node of a group
    /// can have no `replication.members`, and then loses all knowledge of the group with its disk.
    pub(super) fn detect_lost_members(&self, request: &MemberRequest, own: &Profile) {
        let members = &self.shared.members;
        if let Some(sender) = &request.sender
            && let Some(list) = &sender.committed_list
            && list.voters().any(|voter| voter.name == members.node)
            && sender
                .log
                .committed_history()
                .is_some_and(|history| Some(history) != own.log.history)
            && members.contacts().is_empty()
        {
            self.state().listed_by = Some(request.from.clone());
        }
    }

    /// Returns a member whose `replication.members` differs from this node's, while no list is logged.
    pub(crate) fn disagreeing_member(&self) -> Option<String> {
        self.state().findings.disagreeing_member.clone()
    }

    /// Returns the reason why this node does not replicate, if the list lacks it.
    pub(crate) fn exclusion(&self) -> Option<String> {
        let members = &self.shared.members;
        members.roster().is_excluded().then(|| not_a_member(&members.node))
    }

    /// Tells a primary which learners it may promote, and returns warnings about the others.
    pub(super) fn check_learners(&self, own: &Report, peers: &[Peer]) -> Vec<String> {
        let view = self.view();
        let RoleState::Primary { learners, .. } = &view.role_state else { return Vec::new() };
        let mut eligible = Vec::new();
        let mut warnings = Vec::new();
        for (id, _) in learners {
            let name = self.shared.members.name(*id);
            let Some(peer) = peers.iter().find(|peer| peer.name == name) else { continue };
            match &peer.reply {
                Reply::Report(report) if could_vote(own, report) => {
                    self.correct_client_url(report);
                    eligible.push(*id);
                }
                Reply::Unreachable(_) => warnings.push(unreachable_learner(peer)),
                // It is catching up, or the diagnosis reports it.
                _ => (),
            }
        }
        if !learners.is_empty() {
            self.notify_driver(MemberInput::Eligible(eligible));
        }
        warnings
    }

    /// If the driver is busy, the next round repeats the input.
    fn notify_driver(&self, input: MemberInput) {
        let _ = self.shared.inbox.try_send(Input::Members(input));
    }
}

fn could_vote(primary: &Report, learner: &Report) -> bool {
    let mode = if primary.mode == Mode::Elected { Mode::Elected } else { Mode::StaticReplica };
    learner.mode == mode && !learner.is_filling && learner.rejection.is_none()
}

fn unreachable_learner(Peer { name, url, .. }: &Peer) -> String {
    format!(
        "learner `{name}` does not respond at {url}; start it, or run `quartet replica member \
         remove {name}`"
    )
}

pub(super) fn not_a_member(node: &str) -> String {
    format!(
        "`{node}` is not a member of the group: it has been removed, or has not been added yet. The \
         list in the log supersedes replication.members. Stop this node, or add it with `quartet \
         replica member add`"
    )
}
