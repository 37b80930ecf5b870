//! Converts the placement of groups to its API representation.

use api::broker::{GroupMove, GroupView};
use consensus::{GroupId, NodeId, Term};
use erased::boxed;
use messaging::catalog::{Catalog, Kind, Placement};

use super::ClusterAdmin;
use crate::directory::AnyGroup;
use crate::error::AdminError;

impl ClusterAdmin {
    /// Returns the placements of `groups` in order, omitting groups that were just deleted.
    #[boxed]
    pub async fn placements(&self, groups: &[GroupId]) -> Result<Vec<GroupView>, AdminError> {
        let catalog = self.node.local_catalog().await?;
        let view = |group: &GroupId| {
            let placement = catalog.groups().get(group)?;
            Some(self.group_view(&catalog, *group, placement))
        };
        Ok(groups.iter().filter_map(view).collect())
    }

    /// Returns the placement of one group, with the leader and the term that this broker knows.
    pub fn group_view(
        &self,
        catalog: &Catalog,
        group: GroupId,
        placement: &Placement,
    ) -> GroupView {
        let name = |node: NodeId| name_of(catalog, node);
        let directory = self.node.directory();
        let handle = directory.groups.get(&group);
        let leader = handle.and_then(|handle| handle.leader(self.node.id()));
        let term = handle.and_then(AnyGroup::term);
        let mut view = GroupView {
            group: group.0,
            topic: None,
            partition: None,
            queue: None,
            streams: None,
            leader: leader.map(name),
            term: term.map(|Term(term)| term),
            preferred: name(placement.preferred),
            wanted: placement.wanted,
            replicas: placement.nodes().map(name).collect(),
            moving: placement.move_.map(|moving| GroupMove {
                to: moving.add.map(name),
                from: moving.remove.map(name),
                cancelled: moving.cancelled,
            }),
        };
        match &placement.kind {
            Kind::Partition { topic, number } => {
                view.topic = Some(topic.to_string());
                view.partition = Some(*number);
            }
            Kind::Queue { name } => view.queue = Some(name.to_string()),
            Kind::Streams { number } => view.streams = Some(*number),
        }
        view
    }

    /// Returns the name of the broker that leads the catalog, if this broker knows it.
    pub fn catalog_leader(&self, catalog: &Catalog) -> Option<String> {
        let leader = self.node.catalog.leadership().borrow().leader;
        leader.map(|leader| name_of(catalog, leader))
    }
}

/// Returns a broker's name, or its id if the catalog does not list it.
fn name_of(catalog: &Catalog, node: NodeId) -> String {
    let broker = catalog.brokers().get(&node);
    broker.map_or_else(|| node.to_string(), |broker| broker.announced.name.clone())
}
