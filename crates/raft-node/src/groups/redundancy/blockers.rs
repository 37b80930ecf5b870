//! Decides from the nodes' reports which groups cannot do without this node.

use std::collections::BTreeMap;

use consensus::{GroupId, Index, NodeId};
use erased::InsertEach as _;

use crate::transport::replicas::{NodeReport, ReplicaReport};

/// The reports of the peers that responded.
pub(super) type Reports = BTreeMap<NodeId, NodeReport>;

/// A group that would have no working majority without this node.
#[derive(Clone, Debug)]
pub struct StopBlocker {
    group: GroupId,
    /// The size of the smaller voter set.
    voters: usize,
    /// The other voters that do not count.
    faults: BTreeMap<NodeId, VoterFault>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum VoterFault {
    #[error("does not respond")]
    Unresponsive,
    #[error("is unhealthy ({0})")]
    Impaired(String),
    #[error("has a replica that is starting or under repair")]
    NotRunning,
    #[error("has no contact with a leader")]
    NoLeader,
    #[error("is catching up")]
    Lagging,
}

impl StopBlocker {
    /// Returns the group.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Explains why the other voters are not enough. `name_of` returns the name of a node.
    pub fn reason(&self, name_of: &dyn Fn(NodeId) -> String) -> String {
        let faults = self.faults.iter().map(|(node, fault)| format!("{} {fault}", name_of(*node)));
        match self.voters {
            1 => "this node is its only voter".to_owned(),
            2 => "it has only two voters and needs both".to_owned(),
            _ if self.faults.is_empty() => "the other voters cannot reach each other".to_owned(),
            _ => faults.collect::<Vec<_>>().join(", "),
        }
    }

    pub(super) fn has_lagging_voter(&self) -> bool {
        self.faults.values().any(|fault| *fault == VoterFault::Lagging)
    }
}

/// Returns the highest commit index that any node reports for each local group.
pub(super) fn commit_indexes(own: &NodeReport, reports: &Reports) -> BTreeMap<GroupId, Index> {
    let commit =
        |(group, local): (&GroupId, _)| (*group, most_recent(*group, local, reports).commit);
    own.replicas.iter().map(commit).insert_each()
}

fn most_recent<'a>(
    group: GroupId,
    local: &'a ReplicaReport,
    reports: &'a Reports,
) -> &'a ReplicaReport {
    let others = reports.values().filter_map(|report| report.replicas.get(&group));
    others.chain([local]).max_by_key(|replica| replica.commit).unwrap_or(local)
}

/// Checks each group in which `me` votes. The other voters must have applied `commits`.
pub(super) fn blockers(
    me: NodeId,
    own: &NodeReport,
    reports: &Reports,
    commits: &BTreeMap<GroupId, Index>,
) -> Vec<StopBlocker> {
    let mut blockers = Vec::new();
    for (&group, &commit) in commits {
        let Some(local) = own.replicas.get(&group) else { continue };
        // The local membership is outdated if this node lags.
        let current = most_recent(group, local, reports);
        if !current.voters().any(|voter| voter == me) {
            continue;
        }
        let mut faults = BTreeMap::new();
        let mut healthy = Vec::new();
        for voter in current.voters().filter(|voter| *voter != me) {
            match fault(reports.get(&voter), group, commit) {
                Some(fault) => {
                    faults.insert(voter, fault);
                }
                None => healthy.push(voter),
            }
        }
        let survives =
            healthy.iter().any(|candidate| can_be_elected(*candidate, current, &healthy, reports));
        if !survives && let Some(voters) = current.voter_sets.iter().map(Vec::len).min() {
            blockers.push(StopBlocker { group, voters, faults });
        }
    }
    blockers
}

/// Returns true if `candidate` and a majority of each voter set, all `healthy`, reach each other.
fn can_be_elected(
    candidate: NodeId,
    replica: &ReplicaReport,
    healthy: &[NodeId],
    reports: &Reports,
) -> bool {
    let reaches = |from: NodeId, to: NodeId| !reports[&from].unreachable.contains(&to);
    let can_vote = |voter: &NodeId| {
        healthy.contains(voter) && reaches(candidate, *voter) && reaches(*voter, candidate)
    };
    replica.voter_sets.iter().all(|voters| {
        let votes = voters.iter().copied().filter(can_vote).count();
        votes > voters.len() / 2
    })
}

fn fault(report: Option<&NodeReport>, group: GroupId, commit: Index) -> Option<VoterFault> {
    let Some(report) = report else { return Some(VoterFault::Unresponsive) };
    if let Some(impairment) = &report.impairment {
        return Some(VoterFault::Impaired(impairment.clone()));
    }
    let Some(replica) = report.replicas.get(&group) else { return Some(VoterFault::NotRunning) };
    if replica.leader.is_none_or(|leader| report.unreachable.contains(&leader)) {
        return Some(VoterFault::NoLeader);
    }
    (replica.applied < commit).then_some(VoterFault::Lagging)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    /// Returns the reason why the leader, node 1, must not stop after `change` to node 3's report.
    fn reason(sets: &[&[u64]], change: fn(&mut NodeReport)) -> Option<String> {
        let replica = ReplicaReport {
            leader: Some(NodeId(1)),
            commit: Index(9),
            applied: Index(9),
            voter_sets: sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect(),
            min_matched: None,
        };
        let own = NodeReport { replicas: [(GROUP, replica)].into(), ..NodeReport::default() };
        let mut reports: Reports = (2..=5).map(|node| (NodeId(node), own.clone())).collect();
        change(reports.get_mut(&NodeId(3)).unwrap());
        let found = blockers(NodeId(1), &own, &reports, &commit_indexes(&own, &reports));
        found.first().map(|blocker| blocker.reason(&|node| format!("n{}", node.0)))
    }

    fn replica(report: &mut NodeReport) -> &mut ReplicaReport {
        report.replicas.get_mut(&GROUP).unwrap()
    }

    #[test]
    fn one_faulty_voter_blocks_group_of_three_but_not_of_five() {
        let check = |change, expected| {
            let found = reason(&[&[1, 2, 3]], change).unwrap();
            assert!(found.contains(expected), "{found}");
            assert_eq!(reason(&[&[1, 2, 3, 4, 5]], change), None);
        };
        check(|report| report.impairment = Some("disk".into()), "n3 is unhealthy (disk)");
        check(|report| report.replicas.clear(), "under repair");
        check(|report| replica(report).leader = None, "n3 has no contact");
        check(|report| report.unreachable.extend([NodeId(1)]), "n3 has no contact");
        check(|report| report.unreachable.extend([NodeId(2)]), "cannot reach each other");
        check(|report| replica(report).applied = Index(8), "n3 is catching up");
    }

    #[test]
    fn every_voter_set_with_this_node_needs_a_majority_without_it() {
        let reason = |sets| reason(sets, |_| ());
        assert_eq!(reason(&[&[1, 2, 3]]), None);
        assert_eq!(reason(&[&[2, 6]]), None, "a learner is never needed");
        assert_eq!(reason(&[&[1, 2, 3], &[1, 2, 6]]).unwrap(), "n6 does not respond");
        assert!(reason(&[&[1, 2]]).unwrap().contains("two voters"));
        assert!(reason(&[&[1]]).unwrap().contains("only voter"));
    }

    #[test]
    fn voters_are_compared_with_highest_commit_index_of_any_node() {
        let ahead = |report: &mut NodeReport| {
            replica(report).commit = Index(20);
            replica(report).applied = Index(20);
        };
        assert_eq!(reason(&[&[1, 2, 3]], ahead).unwrap(), "n2 is catching up");
    }
}
