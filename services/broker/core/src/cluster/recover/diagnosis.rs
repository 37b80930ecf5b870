//! Decides from the state of a group's replicas whether the group can continue, and from which one.
//!
//! **Invariant:** a group is forced only if a replica is known to be lost or corrupt, and only after
//! every remaining broker with a replica has responded. Any of them may have the newest log.

use consensus::{Membership, NodeId, VoteResult};
use erased::SortErased as _;

use crate::cluster::recover_replica::ReplicaState;

/// The result of inspecting one replica.
#[derive(Debug)]
pub(super) struct ReplicaFinding {
    pub(super) node: NodeId,
    pub(super) health: Health,
}

#[derive(Debug)]
pub(super) enum Health {
    Intact(ReplicaState),
    /// The replica is intact, but votes only for one that has the entries that it has lost.
    Behind(ReplicaState),
    /// The replica votes, but cannot lead, because its log lacks messages.
    Incomplete,
    CatchingUp,
    Corrupt,
    /// The broker was removed from the cluster.
    Lost,
    /// The broker did not report the replica's state, for this reason.
    Unavailable(String),
}

impl Health {
    /// Returns true if the replica will never be able to lead.
    pub(super) fn has_failed(&self) -> bool {
        matches!(self, Self::Incomplete | Self::Corrupt | Self::Lost)
    }

    fn votes(&self) -> bool {
        matches!(self, Self::Intact(_) | Self::Incomplete)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Diagnosis {
    HasQuorum,
    /// The group has no quorum, and this broker has its most recent intact replica.
    ContinueFrom(NodeId),
    /// No intact replica was a voter. A `learner` has at least some of the messages.
    Lost {
        learner: Option<NodeId>,
    },
    Blocked(Obstacle),
}

/// A condition that must change before a group can be recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    UnavailableReplica,
    CatchingUp,
    Reassignment,
    /// No broker can host the empty replica of a group that is to be re-created.
    NoBroker,
}

impl Obstacle {
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::UnavailableReplica => "a replica that it needs is unavailable",
            Self::CatchingUp => "its majority depends on a replica that is catching up",
            Self::Reassignment => "its replicas are being reassigned",
            Self::NoBroker => "no broker can take an empty replica",
        }
    }

    pub(super) fn remedy(self) -> &'static str {
        match self {
            Self::UnavailableReplica => {
                "start that broker or add it to `lost`, then retry; if it is running, its \
                 /readyz?verbose says what it is waiting for"
            }
            Self::CatchingUp => {
                "wait for that replica; if it makes no progress, stop its broker, add it to \
                 `lost` and retry"
            }
            Self::Reassignment => "retry shortly",
            Self::NoBroker => {
                "add a broker and retry, or delete the topic or queue and create it again"
            }
        }
    }
}

/// Diagnoses a group whose placement lists `placed_replicas` replicas.
pub(super) fn diagnose(findings: &[ReplicaFinding], placed_replicas: usize) -> Diagnosis {
    let any = |matches: fn(&Health) -> bool| findings.iter().any(|found| matches(&found.health));
    let has_failed = any(Health::has_failed);
    let is_unavailable = any(|health| matches!(health, Health::Unavailable(_)));
    let newest = newest_intact(findings);
    let Some((survivor, state)) = newest.filter(|(node, state)| state.membership.is_voter(*node))
    else {
        return if is_unavailable {
            Diagnosis::Blocked(Obstacle::UnavailableReplica)
        } else if has_failed {
            Diagnosis::Lost { learner: newest.map(|(node, _)| node) }
        } else {
            Diagnosis::Blocked(Obstacle::CatchingUp)
        };
    };
    let membership = &state.membership;
    // A sole member with failed replicas in its placement is an interrupted recovery.
    let is_interrupted = has_failed && membership.members().len() == 1 && placed_replicas > 1;
    if !is_interrupted && has_quorum(membership, findings, Health::votes) {
        return Diagnosis::HasQuorum;
    }
    if is_unavailable {
        return Diagnosis::Blocked(Obstacle::UnavailableReplica);
    }
    if is_interrupted {
        return Diagnosis::ContinueFrom(survivor);
    }
    // With the replicas that are catching up, the group may have a leader, whose writes a forced
    // member would lose. A copy is not waited for if it may have come from a lost broker.
    let has_lost = any(|health| matches!(health, Health::Lost));
    let will_vote = |health: &Health| match health {
        Health::Behind(_) => true,
        Health::CatchingUp => !has_lost,
        health => health.votes(),
    };
    match (has_quorum(membership, findings, will_vote), has_failed) {
        (true, false) => Diagnosis::HasQuorum,
        (true, true) => Diagnosis::Blocked(Obstacle::CatchingUp),
        (false, false) => Diagnosis::Blocked(Obstacle::Reassignment),
        (false, true) => Diagnosis::ContinueFrom(survivor),
    }
}

/// Returns the intact replica with the most recent log, and prefers voters.
fn newest_intact(findings: &[ReplicaFinding]) -> Option<(NodeId, &ReplicaState)> {
    let intact = findings.iter().filter_map(|finding| match &finding.health {
        Health::Intact(state) | Health::Behind(state) => Some((finding.node, state)),
        _ => None,
    });
    // Concurrent requests must choose the same replica, so the node id breaks ties.
    intact.max_by_key(|(node, state)| {
        (state.membership.is_voter(*node), state.last_term, state.last_index, *node)
    })
}

/// Returns true if the replicas whose health `counts` form a quorum of `membership`.
fn has_quorum(
    membership: &Membership,
    findings: &[ReplicaFinding],
    counts: impl Fn(&Health) -> bool,
) -> bool {
    let vote = |voter| {
        Some(findings.iter().any(|finding| finding.node == voter && counts(&finding.health)))
    };
    membership.tally(vote) == VoteResult::Won
}

/// Lists the state of each replica for the operator.
pub(super) fn describe(findings: &[ReplicaFinding], name_of: &dyn Fn(NodeId) -> String) -> String {
    let describe_one = |finding: &ReplicaFinding| {
        let broker = name_of(finding.node);
        match &finding.health {
            Health::Intact(_) => format!("intact on `{broker}`"),
            Health::Incomplete | Health::Corrupt => format!("corrupt on `{broker}`"),
            Health::Behind(_) | Health::CatchingUp => format!("catching up on `{broker}`"),
            Health::Lost => format!("lost with `{broker}`"),
            Health::Unavailable(cause) => format!("unavailable on `{broker}`: {cause}"),
        }
    };
    let mut descriptions: Vec<String> = findings.iter().map(describe_one).collect();
    descriptions.sort_erased();
    descriptions.join(", ")
}

#[cfg(test)]
mod tests {
    use consensus::{Index, Term};

    use super::Health::{CatchingUp, Corrupt, Incomplete, Lost};
    use super::*;

    const THREE_VOTERS: &[u64] = &[1, 2, 3];

    fn intact(voters: &[u64], last_index: u64) -> Health {
        let voters = voters.iter().copied().map(NodeId).collect();
        let membership = Membership { voters, ..Membership::default() };
        let last_index = Index(last_index);
        Health::Intact(ReplicaState { last_term: Term(1), last_index, membership })
    }

    fn voter() -> Health {
        intact(THREE_VOTERS, 9)
    }

    fn behind() -> Health {
        let Health::Intact(state) = intact(THREE_VOTERS, 3) else { unreachable!() };
        Health::Behind(state)
    }

    fn unavailable() -> Health {
        Health::Unavailable("connection refused".to_owned())
    }

    /// Diagnoses a group with replicas on the brokers 1, 2 and so on.
    fn diagnosis<const N: usize>(replicas: [Health; N]) -> Diagnosis {
        let nodes = (1..).map(NodeId);
        let findings = nodes.zip(replicas).map(|(node, health)| ReplicaFinding { node, health });
        diagnose(&findings.collect::<Vec<_>>(), N)
    }

    #[test]
    fn group_with_quorum_is_not_forced() {
        for third in [voter(), Incomplete, CatchingUp, Corrupt, Lost, unavailable()] {
            assert_eq!(diagnosis([voter(), voter(), third]), Diagnosis::HasQuorum);
        }
        assert_eq!(diagnosis([voter(), Incomplete, Corrupt]), Diagnosis::HasQuorum);
        assert_eq!(diagnosis([voter(), CatchingUp, CatchingUp]), Diagnosis::HasQuorum);
        // The group is shrinking, and its placement does not show that yet.
        assert_eq!(diagnosis([intact(&[1], 9), intact(&[1, 2], 8)]), Diagnosis::HasQuorum);
    }

    #[test]
    fn group_without_majority_continues_from_newest_intact_replica() {
        for [first, third] in
            [[Corrupt, Corrupt], [Corrupt, Lost], [Lost, Lost], [CatchingUp, Lost]]
        {
            assert_eq!(diagnosis([first, voter(), third]), Diagnosis::ContinueFrom(NodeId(2)));
        }
        assert_eq!(diagnosis([behind(), Corrupt, Lost]), Diagnosis::ContinueFrom(NodeId(1)));
        let voters = &[1, 2, 3, 4, 5];
        let replicas = [intact(voters, 9), intact(voters, 8), Corrupt, Corrupt, Corrupt];
        assert_eq!(diagnosis(replicas), Diagnosis::ContinueFrom(NodeId(1)));
    }

    #[test]
    fn interrupted_recovery_is_completed() {
        assert_eq!(diagnosis([intact(&[1], 9), Corrupt]), Diagnosis::ContinueFrom(NodeId(1)));
    }

    #[test]
    fn unavailable_replica_blocks_group_without_quorum() {
        let blocked = Diagnosis::Blocked(Obstacle::UnavailableReplica);
        assert_eq!(diagnosis([voter(), Corrupt, unavailable()]), blocked);
        assert_eq!(diagnosis([voter(), unavailable(), unavailable()]), blocked);
        assert_eq!(diagnosis([Lost, Corrupt, unavailable()]), blocked);
        assert_eq!(diagnosis([unavailable()]), blocked);
    }

    #[test]
    fn group_that_may_have_leader_is_named_but_not_forced() {
        let catching_up = Diagnosis::Blocked(Obstacle::CatchingUp);
        assert_eq!(diagnosis([voter(), CatchingUp, Corrupt]), catching_up);
        assert_eq!(diagnosis([voter(), behind(), Lost]), catching_up);
        assert_eq!(diagnosis([CatchingUp, CatchingUp, CatchingUp]), catching_up);
        let moved = [intact(&[1, 4, 5], 9), CatchingUp, CatchingUp];
        assert_eq!(diagnosis(moved), Diagnosis::Blocked(Obstacle::Reassignment));
    }

    #[test]
    fn group_without_intact_voter_is_lost() {
        let lost = Diagnosis::Lost { learner: None };
        assert_eq!(diagnosis([Corrupt]), lost);
        assert_eq!(diagnosis([Corrupt, Lost, CatchingUp]), lost);
        assert_eq!(diagnosis([Incomplete, Incomplete, Incomplete]), lost);
        let with_learner = diagnosis([Corrupt, intact(&[1], 4)]);
        assert_eq!(with_learner, Diagnosis::Lost { learner: Some(NodeId(2)) });
    }
}
