//! The state of single replicas and of the catalog's group, for Kafka's administration tools.

use std::sync::Arc;

use consensus::{NodeId, RoleName};
use futures_util::future::BoxFuture;
use messaging::catalog::Placement;

use super::ClusterAdmin;
use crate::directory::PartitionHandle;
use crate::error::LogError;

/// The Raft group of the catalog, as this broker sees it.
#[derive(Debug)]
pub struct CatalogQuorum {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The index of the last committed entry.
    pub commit: u64,
    pub members: Vec<QuorumMember>,
}

#[derive(Debug)]
pub struct QuorumMember {
    pub node: NodeId,
    pub is_voter: bool,
    /// The index of the member's last entry, which only the leader knows.
    pub last: Option<u64>,
}

impl PartitionHandle {
    /// Returns the placement from the last applied catalog.
    pub fn placement(&self) -> Arc<Placement> {
        self.route.placement()
    }

    /// Returns the stored bytes of the messages in this broker's replica, if one is running.
    pub fn local_bytes(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async { self.route.group()?.local(|machine| machine.state.bytes()).await.ok() })
    }
}

impl ClusterAdmin {
    pub fn catalog_quorum(&self) -> BoxFuture<'_, Result<CatalogQuorum, LogError>> {
        Box::pin(async {
            let status = self.node.catalog.status().await.map_err(|_| LogError::Stopped)?;
            let mut members = Vec::new();
            for node in status.membership.members() {
                let peer = status.peers.iter().find(|peer| peer.node == node);
                let is_own_leader = status.role == RoleName::Leader && node == self.node.id();
                let last =
                    if is_own_leader { Some(status.last) } else { peer.map(|peer| peer.matched) };
                let is_voter = status.membership.is_voter(node);
                members.push(QuorumMember { node, is_voter, last: last.map(|index| index.0) });
            }
            Ok(CatalogQuorum {
                leader: status.leader,
                term: status.term.0,
                commit: status.commit.0,
                members,
            })
        })
    }
}
