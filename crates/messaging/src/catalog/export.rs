//! The catalog in a backup, and in the cluster that is restored from it.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Arc;

use consensus::{GroupId, NodeId};
use imbl::OrdMap;

use super::{Catalog, Kind, MAX_FORGOTTEN, Placement, Replica};
use crate::export::{Export, ID_GAP};
use crate::ids::Millis;
use crate::request_results::RequestResults;

/// Distance by which a restore advances the subscription id, which must stay below 2^32.
const SUBSCRIPTION_GAP: u64 = 1 << 16;

/// The catalog of a restored cluster.
#[derive(Debug)]
pub struct RestoredCatalog {
    pub snapshot: Vec<u8>,
    /// The new id of each group, by its id in the backup.
    pub groups: BTreeMap<GroupId, GroupId>,
}

/// The group ids of a restored cluster.
#[derive(Debug)]
pub struct RestoredIds {
    next: u64,
    assigned: BTreeMap<GroupId, GroupId>,
}

impl RestoredIds {
    /// Returns the id after those of the groups whose old ids are below `end`.
    pub(super) fn next_after(&self, end: GroupId) -> u64 {
        self.next - self.assigned.range(end..).count() as u64
    }

    /// Returns the new id of a group, which is the same in every call.
    pub fn assign(&mut self, old: GroupId, kind: &Kind) -> GroupId {
        if !matches!(kind, Kind::Streams { .. }) {
            return old;
        }
        *self.assigned.entry(old).or_insert_with(|| {
            self.next += 1;
            GroupId(self.next - 1)
        })
    }
}

impl Catalog {
    /// The current state, without the values of requests: the backup may lack their effects.
    #[must_use]
    pub fn export(&self) -> Export {
        let requests = RequestResults::default();
        let encode = Self { requests, copy_limit: None, ..self.clone() }.snapshot();
        Export::new(Vec::new(), move |writer| writer.write_all(&encode()))
    }

    /// Converts a catalog from a backup into that of a new cluster whose only broker is `node`.
    ///
    /// Partitions and queues keep their ids, from which webhook ids and the deduplication keys of
    /// dead letters derive. Stream groups get new ids, which invalidate their ETags.
    #[must_use]
    pub fn into_restored(self, node: NodeId, now: Millis) -> RestoredCatalog {
        let ids = self.restored_ids(now);
        self.into_renumbered(node, ids)
    }

    /// Starts to assign the group ids of a cluster that is restored from this state or a later one.
    #[must_use]
    pub fn restored_ids(&self, now: Millis) -> RestoredIds {
        let next = self.state.next_group.saturating_add(ID_GAP).max(now);
        RestoredIds { next, assigned: BTreeMap::new() }
    }

    /// Like [`into_restored`](Self::into_restored), for a caller that has already assigned some ids.
    #[must_use]
    pub fn into_renumbered(self, node: NodeId, ids: RestoredIds) -> RestoredCatalog {
        self.into_placed(ids, &|_| vec![node])
    }

    /// Like [`into_renumbered`](Self::into_renumbered). `nodes` receives the id that a group has in the
    /// backup, and returns its brokers with the preferred leader first.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn into_placed(
        mut self,
        ids: RestoredIds,
        nodes: &dyn Fn(GroupId) -> Vec<NodeId>,
    ) -> RestoredCatalog {
        let groups = self.renumber(ids, nodes);
        RestoredCatalog { snapshot: self.snapshot()(), groups }
    }

    /// Returns the new id of each group. The derived fields become stale, so only a snapshot may follow.
    pub(super) fn renumber(
        &mut self,
        mut ids: RestoredIds,
        nodes: &dyn Fn(GroupId) -> Vec<NodeId>,
    ) -> BTreeMap<GroupId, GroupId> {
        self.kafka.brokers.clear();
        self.reducing_drains.clear();
        self.copy_limit = None;
        self.history.end();
        let state = &mut self.state;
        state.next_subscription += SUBSCRIPTION_GAP;
        state.forgotten.extend(std::mem::take(&mut state.brokers).keys().copied());
        state.forgotten = state.forgotten.skip(state.forgotten.len().saturating_sub(MAX_FORGOTTEN));
        state.leaving = OrdMap::new();

        let mut groups = BTreeMap::new();
        for (old, placement) in std::mem::take(&mut state.groups) {
            let new = ids.assign(old, &placement.kind);
            groups.insert(old, new);
            state.groups.insert(new, Arc::new(placed_on(nodes(old), &placement)));
        }
        state.next_group = ids.next;
        self.update_resources(&groups);
        groups
    }

    /// Applies the new group ids. Also raises every settings version, so that a group that the
    /// backup captured with newer settings than the catalog accepts those of the catalog.
    fn update_resources(&mut self, groups: &BTreeMap<GroupId, GroupId>) {
        let renumber = |ids: &mut Vec<GroupId>| {
            for id in ids {
                *id = groups.get(id).copied().unwrap_or(*id);
            }
        };
        let state = &mut self.state;
        for (name, mut topic) in std::mem::take(&mut state.topics) {
            let entry = Arc::make_mut(&mut topic);
            renumber(&mut entry.partitions);
            entry.version += ID_GAP;
            for subscription in entry.subscriptions.values_mut() {
                subscription.version += ID_GAP;
            }
            state.topics.insert(name, topic);
        }
        for (name, mut queue) in std::mem::take(&mut state.queues) {
            Arc::make_mut(&mut queue).version += ID_GAP;
            state.queues.insert(name, queue);
        }
        if let Some(streams) = &mut state.streams {
            renumber(&mut Arc::make_mut(streams).groups);
        }
    }
}

/// A placement on `nodes`, of which the first leads. It keeps the desired count, so it grows when brokers
/// join.
pub(super) fn placed_on(nodes: Vec<NodeId>, placement: &Placement) -> Placement {
    Placement {
        kind: placement.kind.clone(),
        wanted: placement.wanted,
        replicas: nodes.iter().map(|&node| Replica { node, since: 0, damaged: false }).collect(),
        preferred: nodes[0],
        founders: nodes,
        move_: None,
        generation: 0,
        left: Vec::new(),
    }
}
