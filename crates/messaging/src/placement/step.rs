//! Reconciles a group's Raft membership with its placement, one step at a time.

use consensus::NodeId;

use super::GroupView;
use crate::catalog::{Move, Placement};

/// Minimum tenure before a leader transfers leadership to the preferred one. A recent election
/// usually means that something has just failed.
pub(super) const MIN_TENURE_MS: u64 = 30_000;

/// The next action of a group's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Add this node as a learner.
    AddLearner(NodeId),
    /// Promote and remove in one membership change.
    Finish {
        /// A learner that has caught up.
        promote: Option<NodeId>,
        /// A voter or learner.
        remove: Option<NodeId>,
    },
    /// Propose `EndMove` with the placement's generation.
    End {
        /// True if the membership has changed.
        done: bool,
    },
    /// Transfer leadership to this node.
    Transfer(NodeId),
    /// Check again later.
    Wait,
}

/// Returns the next action of the group's leader `here`.
///
/// # Caller contract
///
/// Within one term, and in this order, the leader must:
///
/// 1. have applied an entry of its term;
/// 2. capture `view`, and then read the placement from the catalog behind a read barrier;
/// 3. propose membership changes only in that term, one at a time;
/// 4. confirm its leadership with a barrier of the group before it proposes [`Step::End`].
///
/// A deposed leader is then harmless: its changes reach no majority, and the placement that it read
/// is no newer than its successor's. In particular, once a leader declares a cancelled move rolled
/// back, every later leader sees the cancellation. Without 2 or 4, a successor could promote a node
/// while the catalog orders that node to remove its replica.
#[must_use]
pub fn step(placement: &Placement, here: NodeId, view: &GroupView) -> Step {
    if !view.settled {
        return Step::Wait;
    }
    match placement.move_ {
        Some(moving) if moving.cancelled => undo(moving, here, view),
        Some(moving) => advance(moving, here, view),
        None => maintain(placement, here, view),
    }
}

/// Continues a move: adds the target as a learner, and promotes it once it has caught up.
fn advance(Move { add, remove, .. }: Move, here: NodeId, view: &GroupView) -> Step {
    let remove = remove.filter(|node| view.voters.contains(node));
    match add.filter(|node| !view.voters.contains(node)) {
        None if remove.is_none() => Step::End { done: true },
        None => finish(None, remove, here, view),
        Some(node) if !view.learners.contains(&node) => Step::AddLearner(node),
        Some(node) if view.has_replicated(node, view.asked) => {
            finish(Some(node), remove, here, view)
        }
        Some(_) => Step::Wait,
    }
}

/// Rolls back a move unless the new replica is already a voter, which a commit may have relied on.
fn undo(Move { add, remove, .. }: Move, here: NodeId, view: &GroupView) -> Step {
    let arrived = add.is_some_and(|node| view.voters.contains(&node));
    let departed = remove.is_some_and(|node| !view.voters.contains(&node));
    let learner = add.filter(|node| view.learners.contains(node));
    match learner {
        Some(node) => Step::Finish { promote: None, remove: Some(node) },
        None if departed || (arrived && remove.is_none()) => Step::End { done: true },
        None if arrived => finish(None, remove, here, view),
        None => Step::End { done: false },
    }
}

/// Changes the voters only if a majority of the new voters is reachable. Otherwise the change would
/// make the group unavailable.
fn finish(promote: Option<NodeId>, remove: Option<NodeId>, here: NodeId, view: &GroupView) -> Step {
    let remaining = view.voters.iter().copied().filter(|node| Some(*node) != remove);
    let after: Vec<_> = remaining.chain(promote).collect();
    let reachable = after.iter().filter(|node| view.is_reachable(here, **node)).count();
    if 2 * reachable > after.len() { Step::Finish { promote, remove } } else { Step::Wait }
}

/// Without a move, removes stray learners and returns leadership to the preferred leader.
fn maintain(placement: &Placement, here: NodeId, view: &GroupView) -> Step {
    let stray = view.learners.iter().find(|node| placement.replica(**node).is_none());
    if let Some(node) = stray {
        return Step::Finish { promote: None, remove: Some(*node) };
    }
    let preferred = placement.preferred;
    let may_lead = preferred != here && view.voters.contains(&preferred);
    if may_lead && view.term_age_ms >= MIN_TENURE_MS && view.has_replicated(preferred, view.commit)
    {
        return Step::Transfer(preferred);
    }
    Step::Wait
}

#[cfg(test)]
mod tests {
    use consensus::Index;

    use super::*;
    use crate::catalog::{Kind, Replica};

    const A: NodeId = NodeId(1);
    const D: NodeId = NodeId(4);

    fn placement(replicas: &[u64], move_: Option<Move>) -> Placement {
        let nodes = replicas.iter().copied().map(NodeId);
        Placement {
            kind: Kind::Queue { name: "q".parse().unwrap() },
            wanted: 3,
            founders: nodes.clone().collect(),
            replicas: nodes.map(|node| Replica { node, since: 0, damaged: false }).collect(),
            preferred: A,
            move_,
            generation: 1,
            left: Vec::new(),
        }
    }

    fn view(voters: &[u64], learners: &[u64], reachable: &[(u64, u64)]) -> GroupView {
        let nodes = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
        GroupView {
            voters: nodes(voters),
            learners: nodes(learners),
            settled: true,
            commit: Index(10),
            asked: Index(9),
            matched: reachable
                .iter()
                .map(|(node, has)| (NodeId(*node), (Index(*has), true)))
                .collect(),
            term_age_ms: MIN_TENURE_MS,
        }
    }

    fn moving(cancelled: bool) -> Option<Move> {
        Some(Move { add: Some(D), remove: Some(A), since_ms: 0, cancelled })
    }

    #[test]
    fn move_adds_learner_then_promotes_then_ends() {
        let placement = placement(&[1, 2, 3], moving(false));
        let next_step = |view: &GroupView| step(&placement, NodeId(2), view);
        assert_eq!(next_step(&view(&[1, 2, 3], &[], &[(1, 10), (3, 10)])), Step::AddLearner(D));
        assert_eq!(next_step(&view(&[1, 2, 3], &[4], &[(3, 10), (4, 8)])), Step::Wait);
        let finish = Step::Finish { promote: Some(D), remove: Some(A) };
        assert_eq!(next_step(&view(&[1, 2, 3], &[4], &[(3, 10), (4, 9)])), finish);
        assert_eq!(next_step(&view(&[2, 3, 4], &[], &[])), Step::End { done: true });
        let unsettled = GroupView { settled: false, ..view(&[2, 3, 4], &[], &[]) };
        assert_eq!(next_step(&unsettled), Step::Wait);
    }

    #[test]
    fn change_without_reachable_majority_waits() {
        let shrink = Some(Move { add: None, remove: Some(A), since_ms: 0, cancelled: false });
        let placement = placement(&[1, 2, 3], shrink);
        assert_eq!(step(&placement, NodeId(2), &view(&[1, 2, 3], &[], &[(1, 10)])), Step::Wait);
        let reachable = view(&[1, 2, 3], &[], &[(3, 10)]);
        let finish = Step::Finish { promote: None, remove: Some(A) };
        assert_eq!(step(&placement, NodeId(2), &reachable), finish);
    }

    #[test]
    fn cancelled_move_rolls_back_until_promotion() {
        let placement = placement(&[1, 2, 3], moving(true));
        let next_step = |view: &GroupView| step(&placement, NodeId(2), view);
        let undo = Step::Finish { promote: None, remove: Some(D) };
        assert_eq!(next_step(&view(&[1, 2, 3], &[4], &[])), undo);
        assert_eq!(next_step(&view(&[1, 2, 3], &[], &[])), Step::End { done: false });
        assert_eq!(next_step(&view(&[2, 3, 4], &[], &[])), Step::End { done: true });
    }

    #[test]
    fn leadership_transfers_to_caught_up_preferred_leader_after_min_tenure() {
        let placement = placement(&[1, 2, 3], None);
        let next_step = |view: &GroupView| step(&placement, NodeId(2), view);
        assert_eq!(next_step(&view(&[1, 2, 3], &[], &[(1, 10)])), Step::Transfer(A));
        assert_eq!(next_step(&view(&[1, 2, 3], &[], &[(1, 9)])), Step::Wait);
        let young = GroupView { term_age_ms: 5, ..view(&[1, 2, 3], &[], &[(1, 10)]) };
        assert_eq!(next_step(&young), Step::Wait);
        assert_eq!(step(&placement, A, &view(&[1, 2, 3], &[], &[])), Step::Wait);
        let stray = Step::Finish { promote: None, remove: Some(D) };
        assert_eq!(next_step(&view(&[1, 2, 3], &[4], &[])), stray);
    }
}
