//! Checks of incoming peer requests, so that a node with wrong data or settings affects only itself.

use std::time::Duration;

use replication::Hash;

use super::Survey;
use super::member_list::not_a_member;
use crate::data_dir::list;
use crate::peer::report::{LogSummary, Profile, query};
use crate::peer::rpc::{MemberOp, MemberReply, MemberRequest};
use crate::peer::{Process, is_refused};

/// Time limit for finding out which process listens at a member's `peer_url`.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

impl Survey {
    /// Returns the reply to a report request or to a rejected request, and `None` for any other.
    pub(crate) async fn screen(&self, request: &MemberRequest) -> Option<MemberReply> {
        let rejection = self.rejection(request).await;
        if !request.wants_report {
            return rejection.map(|detail| MemberReply::Failed { detail });
        }
        let mut report = self.report();
        let roster = self.shared.members.roster();
        let requester = roster.find(&request.from);
        report.requester_url = requester.map(|member| member.peer_url.clone());
        report.rejection = rejection;
        report.copies = self.own_copies();
        self.add_condition(&mut report);
        Some(MemberReply::Report(Box::new(report)))
    }

    /// Presents an uncommitted log of another history as empty. Its positions mean nothing to the
    /// requester, which must not take them for newer writes.
    pub(crate) fn discount_other_history(
        &self,
        requester: Option<Hash>,
        mut reply: MemberReply,
    ) -> MemberReply {
        if let MemberReply::Status { last, filling, .. } | MemberReply::Promised { last, filling } =
            &mut reply
            && let (Some(theirs), Some(ours)) = (requester, self.view().history())
            && theirs != ours
        {
            *last = api::replica::Position { epoch: 0, index: 0 };
            *filling = true;
        }
        reply
    }

    async fn rejection(&self, request: &MemberRequest) -> Option<String> {
        let members = &self.shared.members;
        let node = &members.node;
        let from = &request.from;
        if request.group != members.group {
            return Some(format!("`{node}` belongs to replication group `{}`", members.group));
        }
        if let Some(to) = request.to.as_ref().filter(|to| *to != node) {
            return Some(format!(
                "the peer_url of `{to}` reaches `{node}`; correct replication.members on `{from}`"
            ));
        }
        if let Some(reason) = self.release_rejection(request) {
            return Some(reason);
        }
        let own = self.profile();
        self.detect_lost_members(request, &own);
        if let Some(reason) = request
            .sender
            .as_ref()
            .and_then(|sender| log_conflict(&own.log, &sender.log, request.operation))
        {
            return Some(format!(
                "`{node}` rejects `{from}`: {reason}. Find out which node has the right data with \
                 GET /v1/replication; move the data directory of the other one aside and start it \
                 with a new one"
            ));
        }
        if let Some(sender) = &request.sender {
            self.learn_members_of_sender(sender, &own);
        }
        // Non-member followers request digests, entries, read indexes and reports, too.
        let acts_as_member = match request.operation {
            MemberOp::Digest { .. }
            | MemberOp::Compare
            | MemberOp::Entries { .. }
            | MemberOp::ReadIndex => false,
            // A static primary that is starting cannot take a call back yet.
            MemberOp::StaticPromise { .. } => request.sender.is_some(),
            _ if request.wants_report => request.sender.as_ref().is_some_and(|sender| {
                sender.members.contains(from) || members.roster().is_learner(from)
            }),
            _ => true,
        };
        if !acts_as_member {
            return None;
        }
        self.member_rejection(from, request.sender.as_ref(), &own).await
    }

    async fn member_rejection(
        &self,
        from: &str,
        sender: Option<&Profile>,
        own: &Profile,
    ) -> Option<String> {
        let node = &self.shared.members.node;
        let their_version = sender.map_or(0, |sender| sender.list_version);
        let is_outdated = sender.is_none_or(|sender| !sender.process.level.supports_member_list());
        if own.list_version > 0 && is_outdated {
            return Some(format!(
                "`{node}` rejects `{from}`: the group has its members in its log, which needs release \
                 0.4.0 or later. Upgrade `{from}`"
            ));
        }
        // A member that this node has not heard of yet may need its promise.
        if !self.shared.members.contains(from) && their_version <= own.list_version {
            if own.list_version > 0 {
                return Some(not_a_member(from));
            }
            let remedy = if self.shared.force_new_cluster {
                "restart it without --force-new-cluster and with the full member list"
            } else {
                "use the same replication.members on every node, or run `quartet replica member add`"
            };
            return Some(format!("`{from}` is not in the member list of `{node}`; {remedy}"));
        }
        let sender = sender?;
        let are_configured = own.list_version == 0 && their_version == 0;
        if are_configured && sender.members.symmetric_difference(&own.members).count() > 1 {
            return Some(format!(
                "`{node}` lists the members {}, but `{from}` lists {}; use the same \
                 replication.members on every node",
                list(&own.members),
                list(&sender.members)
            ));
        }
        self.is_duplicate(from, &sender.process).await.then(|| {
            format!(
                "duplicate node name or wrong address: `{node}` does not find this process at the \
                 peer_url of `{from}`. If another process has this name, stop this one; otherwise \
                 correct peer_listen or replication.members"
            )
        })
    }

    /// Returns whether `process` is not the one that listens at the `peer_url` of member `name`.
    ///
    /// A member that this node cannot reach is accepted, so that a one-way partition does not cost a
    /// quorum. The exceptions are a process that was rejected before and, in an electing group, one
    /// whose claimed address refuses connections: no candidate could learn what it has acknowledged.
    /// A process that claims a new address for such a member must respond there.
    pub(crate) async fn is_duplicate(&self, name: &str, process: &Process) -> bool {
        let members = self.shared.members.anonymous();
        let roster = members.roster();
        let Some(member) = roster.find(name).filter(|_| name != members.node) else {
            return false;
        };
        if self.state().has_instance(member, process.instance) {
            return false;
        }
        let reply = query(&members, member, PROBE_TIMEOUT).await;
        let found = reply.report().map(|report| report.profile.process.instance);
        let url = member.peer_url.as_str();
        let was_rejected = self.state().duplicates.get(&member.id) == Some(&process.instance);
        let is_duplicate = match found {
            Some(found) => found != process.instance,
            None if was_rejected => true,
            None if roster.may_have_moved(member, &process.peer_url) => {
                let found = Box::pin(self.try_address(member, &process.peer_url)).await;
                return found != Some(process.instance) && (members.elects() || roster.is_logged());
            }
            None => {
                members.elects() && process.peer_url == url && is_refused(url, PROBE_TIMEOUT).await
            }
        };
        if is_duplicate {
            self.state().duplicates.insert(member.id, process.instance);
        } else {
            self.state().record_instance(member, process.instance);
            members.membership.record_announced(name, &process.peer_url);
        }
        is_duplicate
    }
}

/// Returns the reason why a node with log `own` must reject `operation` from a node with log
/// `theirs`.
fn log_conflict(own: &LogSummary, theirs: &LogSummary, operation: MemberOp) -> Option<String> {
    let ours = own.committed_history()?;
    let other = theirs.history?;
    // An uncommitted suffix is dropped when its node rejoins. It matters only in an election.
    let is_candidate = matches!(operation, MemberOp::Promise { .. });
    if ours != other {
        return (is_candidate || theirs.committed_history().is_some()).then(|| {
            format!("their data directories hold different histories, clusters {ours} and {other}")
        });
    }
    let claimed = if is_candidate { theirs.last } else { theirs.commit };
    (claimed >= own.commit && theirs.lacks(own.commit)).then(|| {
        format!(
            "their logs diverge at or before committed position {}, because one of them ran \
             outside the group or from an old copy",
            own.commit
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::test_log as log;
    use super::*;

    #[test]
    fn candidate_with_newer_epoch_but_without_committed_entry_is_rejected() {
        let voter = log(1, &[1, 1, 1], 3);
        let promise = MemberOp::Promise { epoch: 9 };
        let ran_alone = log(1, &[1, 2], 2);
        assert!(log_conflict(&voter, &ran_alone, promise).unwrap().contains("diverge"));
        assert_eq!(log_conflict(&voter, &log(1, &[1, 1, 1, 2], 1), promise), None);
        assert_eq!(log_conflict(&voter, &log(1, &[1], 1), promise), None, "it only lags");
    }

    #[test]
    fn uncommitted_foreign_history_may_query_but_not_campaign() {
        let voter = log(1, &[1, 1], 2);
        let leftover = log(2, &[1, 2, 3], 0);
        assert_eq!(log_conflict(&voter, &leftover, MemberOp::Status), None);
        assert!(log_conflict(&voter, &leftover, MemberOp::Promise { epoch: 9 }).is_some());
        assert!(log_conflict(&voter, &log(2, &[1], 1), MemberOp::Status).is_some());
    }
}
