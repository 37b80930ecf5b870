//! Recovery of a node whose data directory was replaced by an older copy, or whose log lost writes.
//!
//! The node has forgotten votes and acknowledgements. If it voted by its outdated log, it could
//! elect a leader that lacks a committed entry. Before it starts any group, it therefore collects
//! the log positions of enough peers to intersect every quorum that it was part of, as in the
//! recovery protocol of Viewstamped Replication. It stores the highest position of each group as a
//! fence ([`HardState::forgotten`]): it grants no vote to a candidate behind the fence and does not
//! campaign before it has reached it. Ordinary replication then fills its log.
//!
//! Rebuilding each replica as a learner would be as safe, but it needs a working majority without
//! this node and copies all data again. Fences also work when several members were rolled back.
//!
//! If a majority of a group is damaged, no node can tell whether the remaining logs have every
//! committed entry. The damaged nodes then wait until the operator accepts the possible loss.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus::{GroupId, HardState, Index, NodeId, Term, majority};
use erased::boxed;
use storage::internal::exists;
use storage::{SubmitError, Write};

use super::damage::{ACCEPT_DATA_LOSS, Damage};
use super::report::Survey;
use super::{DataDirGuard, DirectoryError};
use crate::error::StartError;
use crate::transport::history::{GroupPosition, RecordedMember, Report};

/// Pause between two rounds of queries, or two attempts to write.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Groups per submission to the log.
const WRITES_MAX: usize = 256;

/// The highest term and log position that the peers report for one group.
#[derive(Debug, Default)]
struct Fence {
    term: Term,
    last: (Term, Index),
    /// Peer URL of the node with the highest position.
    url: String,
    /// The membership at the highest position at which a peer knows it.
    membership: Option<GroupPosition>,
    /// Some peer lists this node as a member.
    is_member: bool,
    /// The highest position that a peer once had, but cannot supply.
    forgotten: (Term, Index),
    /// The peers whose replica is corrupt.
    corrupt: BTreeSet<NodeId>,
}

impl Fence {
    /// True if every quorum of the group includes one of the `trusted` nodes.
    fn is_covered(&self, node: NodeId, trusted: &BTreeSet<NodeId>) -> bool {
        let Some(membership) = &self.membership else {
            return !self.has_entries() && self.corrupt.is_empty();
        };
        let trusted = trusted - &self.corrupt;
        membership.voter_sets.iter().all(|voters| {
            let unknown = voters.iter().filter(|voter| !trusted.contains(voter)).count();
            unknown < majority(voters.len()) || *voters == [node]
        })
    }

    /// True if some peer with an intact replica has a log entry.
    fn has_entries(&self) -> bool {
        let (_, index) = self.last;
        index > Index::ZERO
    }

    fn is_sole_voter(&self, node: NodeId) -> bool {
        self.membership.as_ref().is_some_and(|membership| membership.voter_sets == [[node]])
    }

    /// The node also counts as having voted in the fence's term, since it may have.
    fn apply(&self, stored: HardState, node: NodeId) -> HardState {
        let forgotten = stored.forgotten.max(self.last).max(self.forgotten);
        if stored.term > self.term {
            return HardState { forgotten, ..stored };
        }
        HardState { term: self.term, voted_for: Some(node), forgotten, ..stored }
    }
}

/// Merges the reports into a fence for each group that `node` may belong to.
fn fences(node: NodeId, reports: &BTreeMap<String, Report>) -> BTreeMap<GroupId, Fence> {
    let mut fences: BTreeMap<GroupId, Fence> = BTreeMap::new();
    for (url, report) in reports {
        for position in &report.groups {
            let fence = fences.entry(position.group).or_default();
            fence.term = fence.term.max(position.term);
            fence.forgotten = fence.forgotten.max(position.forgotten);
            if position.is_corrupt {
                fence.corrupt.insert(report.node);
                fence.forgotten = fence.forgotten.max(position.last);
                continue;
            }
            if position.last > fence.last {
                fence.last = position.last;
                fence.url.clone_from(url);
            }
            let mut members = position.voter_sets.iter().flatten().chain(&position.learners);
            fence.is_member |= members.any(|member| *member == node);
            let is_newer =
                fence.membership.as_ref().is_none_or(|current| position.last > current.last);
            if is_newer && !position.voter_sets.is_empty() {
                fence.membership = Some(position.clone());
            }
        }
    }
    // A group that does not list this node is dropped, unless a longer log may have added it.
    fences.retain(|_, fence| {
        fence.is_member || fence.membership.as_ref().is_none_or(|current| current.last < fence.last)
    });
    fences
}

impl DataDirGuard {
    /// Waits for enough peers, stores the fences, and starts a new generation.
    pub(super) async fn recover(
        &self,
        mut on_wait: impl FnMut(&str),
    ) -> Result<(), DirectoryError> {
        let damage = self.state().damage.clone();
        let cause = damage.cause.as_deref().unwrap_or(if damage.corrupt.is_empty() {
            "the data directory is an older copy"
        } else {
            "a replica is corrupt"
        });
        tracing::error!(
            data_dir = %self.path().display(),
            cause,
            "this node may have lost data; it catches up before it votes again"
        );
        let stored = self.load_log().await?.unwrap_or_default();
        self.update(|state| {
            state.record.is_rolled_back = true;
            // The record is newer than a log that has lost its end.
            if damage.cause.is_none()
                && let Some((_, membership)) = stored.memberships.last()
            {
                state.record.set_members(membership);
            }
        });
        self.store_record().await?;
        let mut reported = String::new();
        let (survey, fences) = loop {
            let survey = self.survey(&[]).await?;
            let fences = fences(self.node(), &survey.reports);
            self.check_sole_voter(&survey, &fences)?;
            self.follow_newest_members(&survey, &fences);
            let Some(awaited) = self.awaited(&survey, &fences, cause) else {
                break (survey, fences);
            };
            if awaited != reported {
                on_wait(&awaited);
                reported = awaited;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        self.check_lost_writes(&survey, &fences, &damage)?;
        self.store_fences(&survey, &fences, &damage).await?;
        self.start_generation(&survey).await?;
        self.clear_damage().await
    }

    /// Fails if the lost writes include some that no other voter has.
    fn check_sole_voter(
        &self,
        survey: &Survey,
        fences: &BTreeMap<GroupId, Fence>,
    ) -> Result<(), DirectoryError> {
        let wal = self.shared.groups.wal();
        let main = self.shared.dir.owner.group;
        let local = GroupPosition::of_stored(main, wal).unwrap_or_default().last;
        if let Some(fence) = fences.get(&main).filter(|fence| fence.is_sole_voter(self.node()))
            && fence.last > local
        {
            let url = fence.url.clone();
            return Err(DirectoryError::OnlyVoterRolledBack { dir: self.path(), url });
        }
        let start = self.state().start;
        let mut marks = survey.reports.values().filter_map(|report| report.watermark);
        if marks.any(|mark| mark.is_sole_voter && mark.is_ahead_of(&start))
            && wal.lost_writes().is_none()
            && !exists(&self.path().join(ACCEPT_DATA_LOSS))
        {
            return Err(DirectoryError::OnlyReplicaRolledBack { dir: self.path() });
        }
        Ok(())
    }

    /// Fails if the log has lost writes while this node was the only voter of some group.
    fn check_lost_writes(
        &self,
        survey: &Survey,
        fences: &BTreeMap<GroupId, Fence>,
        damage: &Damage,
    ) -> Result<(), DirectoryError> {
        if damage.is_accepted || self.shared.groups.wal().lost_writes().is_none() {
            return Ok(());
        }
        let is_superseded = |group: &GroupId| {
            fences.get(group).is_some_and(|fence| self.is_superseded(*group, fence))
        };
        let marks = survey.reports.values().filter_map(|report| report.watermark);
        let newest = marks.max_by_key(|mark| (mark.generation, mark.lsn));
        if newest.is_some_and(|mark| mark.is_sole_voter)
            || !damage.sole_voter.iter().all(is_superseded)
        {
            let cause = damage.cause.clone().unwrap_or_default();
            return Err(DirectoryError::OnlyReplicaLostWrites { dir: self.path(), cause });
        }
        Ok(())
    }

    /// True if `group` has gained other voters after the end of the local log.
    fn is_superseded(&self, group: GroupId, fence: &Fence) -> bool {
        let local = GroupPosition::of_stored(group, self.shared.groups.wal()).unwrap_or_default();
        fence.last > local.last && !fence.is_sole_voter(self.node())
    }

    /// Takes the member list from the peer with the longest log, if that is ahead of this node.
    fn follow_newest_members(&self, survey: &Survey, fences: &BTreeMap<GroupId, Fence>) {
        let main = self.shared.dir.owner.group;
        let local = GroupPosition::of_stored(main, self.shared.groups.wal()).unwrap_or_default();
        let has_none = self.state().record.members.is_empty();
        let newest = fences.get(&main).filter(|fence| has_none || fence.last > local.last);
        if let Some(report) = newest.and_then(|fence| survey.reports.get(&fence.url))
            && !report.summary.members.is_empty()
        {
            self.update(|state| state.record.members.clone_from(&report.summary.members));
        }
    }

    /// The names of the members that have not responded.
    fn missing_members(&self, survey: &Survey) -> Vec<String> {
        let responded: BTreeSet<NodeId> =
            survey.reports.values().map(|report| report.node).collect();
        let members = self.state().record.members.clone();
        if members.is_empty() {
            return self.shared.dir.expected_peers();
        }
        let is_missing = |member: &RecordedMember| {
            member.node != self.node() && !member.is_awaited && !responded.contains(&member.node)
        };
        members.into_iter().filter(is_missing).map(|member| member.name).collect()
    }

    /// Describes what the recovery is waiting for. `None` if the responses suffice.
    fn awaited(
        &self,
        survey: &Survey,
        fences: &BTreeMap<GroupId, Fence>,
        cause: &str,
    ) -> Option<String> {
        let missing = self.missing_members(survey);
        // A peer that has not passed its own checks may have been rolled back too.
        let verified = survey.reports.values().filter(|report| report.summary.is_verified);
        let trusted: BTreeSet<NodeId> = verified.map(|report| report.node).collect();
        let owner = self.shared.dir.owner;
        // Two missing nodes could share a group with this one that no response mentions.
        let are_groups_known =
            fences.contains_key(&owner.group) && (!owner.has_data_groups || missing.len() < 2);
        let is_covered = |fence: &Fence| fence.is_covered(self.node(), &trusted);
        if are_groups_known && fences.values().all(is_covered) {
            return None;
        }
        if !missing.is_empty() {
            return Some(format!(
                "members [{}] to run this release and respond: {cause}, and only they can tell \
                 what this node has acknowledged",
                missing.join(", ")
            ));
        }
        let lacks_quorum =
            |fence: &Fence| fence.is_member && !fence.corrupt.is_empty() && !is_covered(fence);
        let is_in_doubt = survey.reports.values().any(|report| !report.summary.is_verified)
            || fences.values().any(lacks_quorum);
        let damage = self.state().damage.clone();
        if !is_in_doubt || damage.cause.is_none() || damage.is_accepted {
            return None;
        }
        Some(format!(
            "a majority with intact data: {cause}, and another member is starting or is \
             corrupt too. To continue from the longest intact log, which may lack \
             acknowledged writes, create the file {} and restart this node",
            self.path().join(ACCEPT_DATA_LOSS).display()
        ))
    }

    /// True if the local replica is unusable and a peer can replace it. Without the operator's
    /// consent, the peer must prove that by running the group.
    fn is_replaced(&self, group: GroupId, fence: &Fence, damage: &Damage) -> bool {
        if damage.corrupt.contains(&group) {
            return fence.has_entries() && (fence.is_member || damage.is_accepted);
        }
        // The service would take this node for a standalone one, and expect it to elect itself.
        damage.sole_voter.contains(&group) && self.is_superseded(group, fence)
    }

    /// Stores the fences, and empties the replicas that a peer replaces. Other corrupt groups are
    /// skipped: they cannot vote until they are rebuilt.
    #[boxed]
    async fn store_fences(
        &self,
        survey: &Survey,
        fences: &BTreeMap<GroupId, Fence>,
        damage: &Damage,
    ) -> Result<(), StartError> {
        let groups = &self.shared.groups;
        let wal = self.shared.groups.wal();
        let abandons_lost = damage.is_accepted && self.missing_members(survey).is_empty();
        let mut writes = Vec::new();
        for (&group, fence) in fences {
            let state = wal.group(group);
            let stored = state.as_ref().map(|state| state.hard_state).unwrap_or_default();
            let mut hard_state = fence.apply(stored, self.node());
            if abandons_lost {
                hard_state.forgotten = fence.last;
            }
            if self.is_replaced(group, fence, damage) {
                groups.delete_snapshot(group).await.map_err(|error| error.at_start(group))?;
                hard_state.commit = Index::ZERO;
                let reset = Write::reset(group, Index(1), Term(0));
                writes.push(vec![reset, Write::HardState { group, hard_state }]);
            } else if state.is_none_or(|state| state.faulty.is_none()) {
                writes.push(vec![Write::HardState { group, hard_state }]);
            }
        }
        for chunk in writes.chunks(WRITES_MAX) {
            let token = loop {
                match wal.submit_freeing(chunk.concat()) {
                    Ok(token) => break token,
                    Err(SubmitError::QueueFull) => tokio::time::sleep(RETRY_INTERVAL).await,
                    Err(SubmitError::DiskFull) => return Err(StartError::DiskFull),
                    Err(_) => return Err(StartError::Stopped),
                }
            };
            wal.wait_durable(token).await.map_err(|_| StartError::Stopped)?;
        }
        Ok(())
    }

    /// Ends the recovery with a generation above all that the peers remember, so that they accept
    /// this directory and reject the one that it replaced.
    async fn start_generation(&self, survey: &Survey) -> Result<(), DirectoryError> {
        let marks = survey.reports.values().filter_map(|report| report.watermark);
        let highest = marks.map(|mark| mark.generation).max().unwrap_or_default();
        self.update(|state| {
            state.record.generation = state.record.generation.max(highest) + 1;
            state.record.is_rolled_back = false;
            state.start.generation = state.record.generation;
        });
        self.store_record().await?;
        let groups = &self.shared.groups;
        let start = self.state().start;
        groups.transport().watermarks().announce(start, groups.wal().durable_lsn());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const LOCAL: NodeId = NodeId(1);

    fn report(term: u64, last: (u64, u64), voters: &[u64]) -> Report {
        let position = GroupPosition {
            group: GROUP,
            term: Term(term),
            last: (Term(last.0), Index(last.1)),
            voter_sets: vec![voters.iter().copied().map(NodeId).collect()],
            ..GroupPosition::default()
        };
        Report { groups: vec![position], ..Report::default() }
    }

    fn merged(reports: [Report; 2]) -> BTreeMap<GroupId, Fence> {
        fences(LOCAL, &["a", "b"].map(str::to_owned).into_iter().zip(reports).collect())
    }

    #[test]
    fn fence_takes_highest_term_and_position_and_spends_vote() {
        let fences = merged([report(5, (3, 90), &[1, 2, 3]), report(4, (4, 20), &[1, 2, 3])]);
        let stored = HardState { term: Term(2), commit: Index(7), ..HardState::default() };
        let expected = HardState {
            term: Term(5),
            voted_for: Some(LOCAL),
            commit: Index(7),
            forgotten: (Term(4), Index(20)),
        };
        assert_eq!(fences[&GROUP].apply(stored, LOCAL), expected);
    }

    #[test]
    fn fence_includes_entries_that_peer_has_lost_too() {
        let lagging = || Report { node: NodeId(3), ..report(2, (2, 5), &[1, 2, 3]) };
        let mut catching_up = report(2, (2, 1), &[1, 2, 3]);
        catching_up.groups[0].forgotten = (Term(2), Index(9));
        let mut corrupt = Report { node: NodeId(2), ..report(2, (2, 9), &[]) };
        corrupt.groups[0].is_corrupt = true;
        for (peer, is_covered) in [(catching_up, true), (corrupt, false)] {
            let fence = &merged([peer, lagging()])[&GROUP];
            assert_eq!(fence.apply(HardState::default(), LOCAL).forgotten, (Term(2), Index(9)));
            assert_eq!(fence.is_covered(LOCAL, &[NodeId(2), NodeId(3)].into()), is_covered);
        }
    }

    #[test]
    fn group_of_other_nodes_gets_no_fence() {
        assert!(merged([report(2, (2, 9), &[2, 3, 4]), report(2, (2, 9), &[2, 3, 4])]).is_empty());
    }

    #[test]
    fn responses_suffice_only_if_they_intersect_every_quorum() {
        let is_covered = |voters: &[u64], trusted: &[u64]| {
            let fences = merged([report(2, (2, 9), voters), Report::default()]);
            fences[&GROUP].is_covered(LOCAL, &trusted.iter().copied().map(NodeId).collect())
        };
        assert!(!is_covered(&[1, 2, 3], &[2]));
        assert!(is_covered(&[1, 2, 3], &[2, 3]));
        assert!(!is_covered(&[1, 2, 3, 4, 5], &[2, 3]));
        assert!(is_covered(&[1, 2, 3, 4, 5], &[2, 3, 5]));
    }
}
