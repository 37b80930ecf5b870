//! Decides from the surveys whether a group has new entries, and which brokers can provide them.

use std::cmp::Reverse;

use consensus::{GroupId, Index, NodeId};
use erased::SortErased as _;
use messaging::catalog::{CATALOG, Catalog, Placement};

use super::cursor::LogPosition;
use super::log_reader::Completeness;
use super::survey::{LogStatus, Surveys};

/// The local replica is preferred while it is at most this many entries behind the best one.
const MAX_LOCAL_LAG: u64 = 1_000;

/// The next step for one group.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum GroupPlan {
    /// No entry was committed after the cursor.
    Unchanged,
    /// The replicas to try, in order. There may be none while the group is unavailable.
    Read(Vec<LogSource>),
    /// The entries after the cursor are gone.
    Lost,
}

/// A replica from which a group's entries are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogSource {
    pub(super) node: NodeId,
    pub(super) completeness: Completeness,
}

/// The state of the cluster at the start of a batch.
pub(super) struct SourceSelector<'a> {
    me: NodeId,
    catalog: &'a Catalog,
    surveys: &'a Surveys,
    /// No broker has restarted or removed a needed replica since this Unix time.
    pinned_since_ms: u64,
}

impl<'a> SourceSelector<'a> {
    pub(super) fn new(me: NodeId, catalog: &'a Catalog, surveys: &'a Surveys) -> Self {
        let pinned_since = catalog
            .brokers()
            .keys()
            .map(|node| surveys.get(node).map_or(u64::MAX, |survey| survey.pinned_since_ms));
        Self { me, catalog, surveys, pinned_since_ms: pinned_since.max().unwrap_or(0) }
    }

    /// Returns true if so many brokers of the group have not responded that a barrier would time out.
    pub(super) fn lacks_quorum(&self, placement: &Placement) -> bool {
        let silent = placement.nodes().filter(|node| {
            self.catalog.brokers().contains_key(node) && !self.surveys.contains_key(node)
        });
        placement.move_.is_none() && 2 * silent.count() >= placement.replicas.len()
    }

    /// Returns true if a majority of the group's replicas is running.
    pub(super) fn has_quorum(&self, group: GroupId) -> bool {
        let Some(placement) = self.catalog.groups().get(&group) else { return false };
        let running = placement.nodes().filter(|node| {
            self.surveys.get(node).is_some_and(|survey| survey.logs.contains_key(&group))
        });
        running.count() > placement.replicas.len() / 2
    }

    pub(super) fn is_deleted(&self, group: GroupId) -> bool {
        group != CATALOG && !self.catalog.groups().contains_key(&group)
    }

    pub(super) fn plan(&self, group: GroupId, position: LogPosition) -> GroupPlan {
        let placement = self.catalog.groups().get(&group);
        if placement.is_some_and(|placement| self.is_unchanged(group, placement)) {
            return GroupPlan::Unchanged;
        }
        let mut is_compacted = false;
        let mut replicas = Vec::new();
        for (node, survey) in self.surveys {
            match survey.logs.get(&group) {
                Some(LogStatus::Unchanged) => replicas.push((*node, position.index)),
                Some(LogStatus::Changed { applied }) => replicas.push((*node, *applied)),
                Some(LogStatus::Compacted) => is_compacted = true,
                None => {}
            }
        }
        let is_fully_pinned = self.pinned_since_ms <= position.through_ms;
        if self.is_deleted(group) && is_fully_pinned && !is_compacted {
            return Self::plan_deleted(&replicas, position.index);
        }
        replicas.sort_erased_by_key(|(node, applied)| {
            let bonus = if *node == self.me { MAX_LOCAL_LAG } else { 0 };
            Reverse(applied.0 + bonus)
        });
        let lacks_quorum = placement.is_some_and(|placement| self.lacks_quorum(placement));
        let mut sources = Vec::new();
        let mut partial_sources = Vec::new();
        for (node, applied) in replicas {
            let can_confirm = !lacks_quorum
                && placement.is_none_or(|placement| placement.replica(node).is_some());
            if can_confirm {
                sources.push(LogSource { node, completeness: Completeness::AfterBarrier });
            }
            if applied > position.index && (!can_confirm || self.is_deleted(group)) {
                partial_sources.push(LogSource { node, completeness: Completeness::Partial });
            }
        }
        sources.extend(partial_sources);
        // Without a quorum, a new base would lack the group, and a broker that returns may have its entries.
        if sources.is_empty() && !lacks_quorum && (is_compacted || self.is_deleted(group)) {
            return GroupPlan::Lost;
        }
        GroupPlan::Read(sources)
    }

    /// A further commit, including that of a new membership, would be in the logs of a majority.
    fn is_unchanged(&self, group: GroupId, placement: &Placement) -> bool {
        let unchanged = placement.replicas.iter().filter(|replica| {
            let status = self.surveys.get(&replica.node).and_then(|survey| survey.logs.get(&group));
            !replica.damaged && status == Some(&LogStatus::Unchanged)
        });
        placement.move_.is_none() && unchanged.count() > placement.replicas.len() / 2
    }

    /// A broker acknowledges only entries that it has applied, so the most advanced replica has them
    /// all. That needs no leader, which a short-lived group may never have had.
    fn plan_deleted(replicas: &[(NodeId, Index)], archived: Index) -> GroupPlan {
        match replicas.iter().max_by_key(|(_, applied)| *applied) {
            Some(&(node, applied)) if applied > archived => {
                GroupPlan::Read(vec![LogSource { node, completeness: Completeness::Final }])
            }
            _ => GroupPlan::Unchanged,
        }
    }
}
