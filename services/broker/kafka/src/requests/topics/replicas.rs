//! Converts the replication factor and the replica assignments of a request.

use broker_core::directory::NodeId;
use kafka::{Error, ErrorCode};
use messaging::catalog::{Catalog, MAX_REPLICAS};

/// Returns the replication factor that a request for `requested` replicas gets.
///
/// A write needs a majority, so two replicas tolerate no failure, whereas Kafka survives one with them.
/// An even count is therefore rounded up if the cluster has enough brokers.
pub(super) fn replication_factor(catalog: &Catalog, requested: usize) -> Result<u8, Error> {
    let count = u8::try_from(requested).ok().filter(|count| (1..=MAX_REPLICAS).contains(count));
    let Some(count) = count else {
        let message = format_args!("the replication factor must be 1 to {MAX_REPLICAS}, or -1");
        return Err(ErrorCode::InvalidReplicationFactor.with(message));
    };
    let brokers = catalog.brokers().values().filter(|broker| !broker.draining).count();
    Ok(if count % 2 == 0 && brokers > requested { count + 1 } else { count })
}

pub(super) fn invalid_assignment(message: impl std::fmt::Display) -> Error {
    ErrorCode::InvalidReplicaAssignment.with(message)
}

/// Returns the brokers with these Kafka IDs, on which a partition must be able to start.
pub(super) fn assigned_nodes(catalog: &Catalog, broker_ids: &[i32]) -> Result<Vec<NodeId>, Error> {
    let mut nodes = Vec::new();
    let mut up = 0;
    for id in broker_ids {
        let has_id = |node: NodeId| catalog.kafka_broker(node).is_some_and(|kafka| kafka.id == *id);
        let Some((node, broker)) = catalog.brokers().iter().find(|(node, _)| has_id(**node)) else {
            return Err(invalid_assignment(format_args!("broker {id} is not registered")));
        };
        if broker.draining {
            return Err(invalid_assignment(format_args!("broker {id} is draining")));
        }
        if nodes.contains(node) {
            return Err(invalid_assignment(format_args!("a partition lists broker {id} twice")));
        }
        nodes.push(*node);
        up += usize::from(broker.up);
    }
    if up <= nodes.len() / 2 {
        return Err(invalid_assignment("each partition needs brokers of which a majority is up"));
    }
    Ok(nodes)
}
