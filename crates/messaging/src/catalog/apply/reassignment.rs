//! Replica reassignments and preferred leaders.

use std::sync::Arc;

use consensus::{GroupId, NodeId};

use super::{CatalogRejection, CatalogReply, Changed};
use crate::catalog::{Catalog, MAX_PREFERRED, Move, Placement, Replica};
use crate::mutants::{self, Mutant};

impl Catalog {
    /// Starts a move. A different generation means that the command is stale or a duplicate.
    pub(super) fn begin_move(
        &mut self,
        group: GroupId,
        expect: u64,
        add: Option<NodeId>,
        remove: Option<NodeId>,
    ) -> CatalogReply {
        let placement = self.state.groups.get(&group).ok_or(CatalogRejection::NoGroup(group))?;
        if placement.generation != expect || placement.move_.is_some() {
            return Ok(Changed::Unchanged);
        }
        if let Some(why) = self.move_obstacle(group, placement, add, remove) {
            return Err(CatalogRejection::NoMove { group, why });
        }
        let since_ms = self.state.now;
        self.change_group(group, |placement| {
            placement.generation += 1;
            placement.move_ = Some(Move { add, remove, since_ms, cancelled: false });
        });
        Ok(Changed::Updated)
    }

    fn move_obstacle(
        &self,
        group: GroupId,
        placement: &Placement,
        add: Option<NodeId>,
        remove: Option<NodeId>,
    ) -> Option<&'static str> {
        if let Some(node) = add {
            let leaving = self.state.leaving.get(&group);
            let broker = self.state.brokers.get(&node);
            if broker.is_none_or(|broker| broker.draining) {
                return Some("the target broker is unknown or draining");
            }
            if placement.replica(node).is_some() {
                return Some("the target broker already hosts a replica");
            }
            if leaving.is_some_and(|nodes| nodes.contains_key(&node))
                || placement.has_just_left(node, self.state.now)
            {
                return Some("the target broker is still removing its previous replica");
            }
        }
        match remove {
            Some(node) if placement.replica(node).is_none() => {
                Some("the source broker hosts no replica")
            }
            Some(_) if add.is_none() && placement.replicas.len() == 1 => {
                Some("the last replica cannot be removed")
            }
            None if add.is_none() => Some("neither a source nor a target broker is given"),
            _ => None,
        }
    }

    pub(super) fn end_move(&mut self, group: GroupId, generation: u64, done: bool) -> CatalogReply {
        let Some((placement, moving)) = self.move_in_progress(group, generation) else {
            return Ok(Changed::Unchanged);
        };
        if !done && !moving.cancelled {
            return Err(CatalogRejection::NotCancelled(group));
        }
        // A completed move leaves the source's replica behind, and a cancelled one the target's.
        let surplus = if done { moving.remove } else { moving.add };
        let generation = generation + 1;
        let mut replicas = placement.replicas.clone();
        if done {
            replicas.retain(|replica| Some(replica.node) != moving.remove);
            if let Some(node) = moving.add {
                replicas.push(Replica { node, since: generation, damaged: false });
            }
        }
        let preferred = self.preferred_among(&placement, &replicas);
        if let Some(node) = surplus {
            self.order_removal(group, node, generation);
        }
        self.change_group(group, |placement| {
            placement.generation = generation;
            placement.move_ = None;
            placement.replicas = replicas;
            placement.preferred = preferred;
        });
        Ok(Changed::Updated)
    }

    /// Returns the preferred leader among `replicas`: the current one if it remains, or else the
    /// broker that leads the fewest groups.
    fn preferred_among(&self, placement: &Placement, replicas: &[Replica]) -> NodeId {
        let nodes = replicas.iter().map(|replica| replica.node);
        if nodes.clone().any(|node| node == placement.preferred) {
            return placement.preferred;
        }
        let least = nodes.min_by_key(|node| (self.load.of(*node).preferred, *node));
        least.expect("a group always has at least one replica")
    }

    pub(super) fn cancel_move(&mut self, group: GroupId, generation: u64) -> CatalogReply {
        match self.move_in_progress(group, generation) {
            Some((_, moving)) if !moving.cancelled => {
                self.change_group(group, |placement| {
                    placement.generation += 1;
                    placement.move_ = Some(Move { cancelled: true, ..moving });
                });
                Ok(Changed::Updated)
            }
            _ => Ok(Changed::Unchanged),
        }
    }

    /// Returns the move in progress, if it has this generation.
    fn move_in_progress(&self, group: GroupId, generation: u64) -> Option<(Arc<Placement>, Move)> {
        let ignores_generation = mutants::is(Mutant::AnyMoveEnds);
        let is_current =
            |placement: &&Arc<Placement>| placement.generation == generation || ignores_generation;
        let placement = self.state.groups.get(&group).filter(is_current)?;
        Some((Arc::clone(placement), placement.move_?))
    }

    pub(super) fn set_preferred(&mut self, moves: &[(GroupId, NodeId)]) -> CatalogReply {
        if moves.len() > MAX_PREFERRED {
            return Err(CatalogRejection::TooManyPreferred);
        }
        let mut changed = Changed::Unchanged;
        for (group, node) in moves {
            let Some(placement) = self.state.groups.get(group) else { continue };
            if placement.preferred != *node && placement.replica(*node).is_some() {
                self.change_group(*group, |placement| placement.preferred = *node);
                changed = Changed::Updated;
            }
        }
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{apply, apply_at, confirm_all_removals, put_queue, with_brokers};
    use super::*;
    use crate::catalog::{COMEBACK_MS, CatalogCommand, ReplicaStart};

    /// Creates three brokers and one group whose only replica is on broker 1.
    fn single_replica() -> (Catalog, GroupId) {
        let mut catalog = with_brokers(1);
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        for node in [2, 3] {
            apply(&mut catalog, &super::super::testing::announce(node)).unwrap();
        }
        let group = catalog.queues()["q"].group;
        (catalog, group)
    }

    fn begin(group: GroupId, expect: u64, add: u64, remove: u64) -> CatalogCommand {
        let [add, remove] = [add, remove].map(|node| (node > 0).then_some(NodeId(node)));
        CatalogCommand::BeginMove { group, expect, add, remove }
    }

    fn end(group: GroupId, generation: u64, done: bool) -> CatalogCommand {
        CatalogCommand::EndMove { group, generation, done }
    }

    #[test]
    fn duplicate_move_commands_apply_once() {
        let (mut catalog, group) = single_replica();
        for reply in [Changed::Updated, Changed::Unchanged] {
            assert_eq!(apply(&mut catalog, &begin(group, 0, 2, 1)), Ok(reply));
        }
        assert_eq!(catalog.groups()[&group].start_mode(NodeId(2)), Some(ReplicaStart::Join));
        assert_eq!(catalog.load().of(NodeId(2)).replicas, 1);
        assert_eq!(apply(&mut catalog, &end(group, 0, true)), Ok(Changed::Unchanged));
        for reply in [Changed::Updated, Changed::Unchanged] {
            assert_eq!(apply(&mut catalog, &end(group, 1, true)), Ok(reply));
        }
        let placement = &catalog.groups()[&group];
        assert_eq!((placement.preferred, placement.start_mode(NodeId(1))), (NodeId(2), None));
        assert!(catalog.leaving()[&group].contains_key(&NodeId(1)) && catalog.moving().is_empty());
    }

    #[test]
    fn only_cancelled_move_ends_without_change() {
        let (mut catalog, group) = single_replica();
        apply(&mut catalog, &begin(group, 0, 2, 1)).unwrap();
        let rejected = apply(&mut catalog, &end(group, 1, false));
        assert_eq!(rejected, Err(CatalogRejection::NotCancelled(group)));
        let cancel = CatalogCommand::CancelMove { group, generation: 1 };
        assert_eq!(apply(&mut catalog, &cancel), Ok(Changed::Updated));
        assert_eq!(catalog.load().of(NodeId(1)).replicas, 1);
        assert_eq!(apply(&mut catalog, &end(group, 1, true)), Ok(Changed::Unchanged));
        assert_eq!(apply(&mut catalog, &end(group, 2, false)), Ok(Changed::Updated));
        let nodes: Vec<_> = catalog.leaving()[&group].keys().copied().collect();
        assert_eq!(nodes, [NodeId(2)]);
        assert_eq!(catalog.groups()[&group].nodes().collect::<Vec<_>>(), [NodeId(1)]);
    }

    #[test]
    fn broker_gets_no_replica_during_cooldown() {
        let (mut catalog, group) = single_replica();
        apply(&mut catalog, &begin(group, 0, 2, 1)).unwrap();
        apply(&mut catalog, &end(group, 1, true)).unwrap();
        let rejected = apply(&mut catalog, &begin(group, 2, 1, 0));
        assert!(matches!(rejected, Err(CatalogRejection::NoMove { .. })));
        confirm_all_removals(&mut catalog);
        let rejected = apply_at(&mut catalog, COMEBACK_MS, &begin(group, 2, 1, 0));
        assert!(matches!(rejected, Err(CatalogRejection::NoMove { .. })));
        let started = apply_at(&mut catalog, COMEBACK_MS + 1, &begin(group, 2, 1, 0));
        assert_eq!(started, Ok(Changed::Updated));
        assert_eq!(catalog.groups()[&group].start_mode(NodeId(1)), Some(ReplicaStart::Join));
    }

    #[test]
    fn stale_removal_confirmation_is_ignored() {
        let (mut catalog, group) = single_replica();
        let first = CatalogCommand::Left { node: NodeId(1), copies: vec![(group, 2)] };
        for (generation, (add, remove)) in [(0, (2, 1)), (2, (1, 2)), (4, (2, 1))] {
            let now = 1 + (generation + 1) * COMEBACK_MS;
            apply_at(&mut catalog, now, &begin(group, generation, add, remove)).unwrap();
            apply_at(&mut catalog, now, &end(group, generation + 1, true)).unwrap();
            if generation < 4 {
                confirm_all_removals(&mut catalog);
            }
        }
        assert_eq!(apply(&mut catalog, &first), Ok(Changed::Unchanged));
        assert!(catalog.leaving()[&group].contains_key(&NodeId(1)));
    }

    #[test]
    fn invalid_moves_and_preferred_leaders_have_no_effect() {
        let (mut catalog, group) = single_replica();
        for (add, remove) in [(0, 1), (0, 0), (1, 0), (9, 0), (2, 3)] {
            let rejected = apply(&mut catalog, &begin(group, 0, add, remove));
            assert!(matches!(rejected, Err(CatalogRejection::NoMove { .. })), "{add} {remove}");
        }
        let prefer = CatalogCommand::SetPreferred { moves: vec![(group, NodeId(2))] };
        assert_eq!(apply(&mut catalog, &prefer), Ok(Changed::Unchanged));
    }

    #[test]
    fn deleting_group_also_removes_incoming_replica() {
        let (mut catalog, group) = single_replica();
        apply(&mut catalog, &begin(group, 0, 2, 1)).unwrap();
        let name = super::super::testing::name("q");
        apply(&mut catalog, &CatalogCommand::DeleteQueue { name }).unwrap();
        let nodes: Vec<_> = catalog.leaving()[&group].keys().copied().collect();
        assert_eq!(nodes, [NodeId(1), NodeId(2)]);
        assert_eq!(*catalog.load(), Default::default());
    }
}
