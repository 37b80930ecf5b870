//! Converts the placement of groups to its API representation.

use api::broker::{GroupMove, GroupView};
use chassis::problem::Problem;
use consensus::{GroupId, NodeId, Term};
use messaging::catalog::{Catalog, Kind, Placement};

use crate::broker::Broker;
use crate::error::AdminError;

/// Returns the placements of `groups` in order, omitting groups that were just deleted.
pub(super) async fn placements(
    broker: &Broker,
    groups: impl Iterator<Item = GroupId>,
) -> Result<Vec<GroupView>, Problem> {
    let catalog = broker.node.local_catalog().await.map_err(AdminError::from)?;
    let view = |group| Some(group_view(broker, &catalog, group, catalog.groups().get(&group)?));
    Ok(groups.filter_map(view).collect())
}

pub(super) fn group_view(
    broker: &Broker,
    catalog: &Catalog,
    group: GroupId,
    placement: &Placement,
) -> GroupView {
    let name = |node: NodeId| name_of(catalog, node);
    let (mut topic, mut partition, mut queue, mut streams) = (None, None, None, None);
    match &placement.kind {
        Kind::Partition { topic: name, number } => {
            (topic, partition) = (Some(name.to_string()), Some(*number));
        }
        Kind::Queue { name } => queue = Some(name.to_string()),
        Kind::Streams { number } => streams = Some(*number),
    }
    let directory = broker.node.directory();
    let handle = directory.groups.get(&group);
    let leader = handle.and_then(|handle| handle.leader(broker.node.id()));
    let term = handle.and_then(crate::directory::AnyGroup::term);
    GroupView {
        group: group.0,
        topic,
        partition,
        queue,
        streams,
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
    }
}

/// Returns a broker's name, or its id if the catalog does not list it.
pub(super) fn name_of(catalog: &Catalog, node: NodeId) -> String {
    let broker = catalog.brokers().get(&node);
    broker.map_or_else(|| node.to_string(), |broker| broker.announced.name.clone())
}
