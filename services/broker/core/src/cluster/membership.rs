//! Membership administration: lists, adds, drains and removes brokers.

use std::collections::BTreeMap;

use consensus::NodeId;
use erased::boxed;
use messaging::catalog::{CATALOG, Catalog, CatalogCommand, CatalogRejection, Drain};
use raft_node::{MemberEntry, MemberError, MemberList, MemberRequest, Members};

use super::ClusterAdmin;
use crate::directory::BrokerView;
use crate::error::AdminError;
use crate::features::Feature;

impl ClusterAdmin {
    /// Returns the locally applied catalog and the members of its Raft group.
    #[boxed]
    pub async fn cluster(&self) -> Result<(Catalog, MemberList), AdminError> {
        let catalog = self.node.local_catalog().await?;
        Ok((catalog, self.members().list().await?))
    }

    /// Returns the identity of the cluster, once the data directory has recorded it.
    pub fn cluster_id(&self) -> Option<String> {
        self.data_dir.cluster_id()
    }

    /// Returns the number of log entries that each broker lacks, in the groups that this broker leads.
    pub fn lags(&self) -> BTreeMap<NodeId, u64> {
        self.node.groups.lags()
    }

    /// Returns true unless the catalog lists the broker as down, or it does not respond to this one.
    pub fn is_up(&self, node: NodeId, view: &BrokerView) -> bool {
        node == self.node.id() || view.is_up && !self.router.peers.is_unresponsive(node)
    }

    /// Returns true if a majority of the brokers may be running out of this broker's reach. It has
    /// contact with those in `linked`, even if they fail their probes.
    pub fn is_isolated(&self, linked: &[NodeId]) -> bool {
        let others = self.router.other_brokers();
        let unlinked = others.iter().filter(|node| !linked.contains(node));
        let suspected = unlinked.filter(|node| self.router.is_suspected(**node));
        2 * suspected.count() > others.len() + 1
    }

    /// Reserves a member slot for a broker that joins later.
    #[boxed]
    pub async fn add_broker(
        &self,
        name: String,
        peer_url: String,
    ) -> Result<(NodeId, MemberList), AdminError> {
        let node = Members::new_id();
        let peer_urls = vec![peer_url];
        // The planner promotes it if the catalog needs more voters.
        let add = MemberRequest::Add { node, name, peer_urls, votes: false };
        let changed = self.members().change(&add).await?;
        Ok((node, changed.list))
    }

    /// Removes a broker permanently. Fails while it hosts replicas.
    #[boxed]
    pub async fn remove_broker(&self, node: NodeId) -> Result<(), AdminError> {
        match self.node.manage(&CatalogCommand::Forget { node }).await {
            // The broker never joined, or this request is a retry.
            Ok(_) | Err(AdminError::Catalog(CatalogRejection::NoBroker(_))) => (),
            Err(error) => return Err(error),
        }
        self.members().change(&MemberRequest::Remove { node, force: false }).await?;
        Ok(())
    }

    /// Starts moving all replicas off a broker, or stops that if `drain` is `None`.
    #[boxed]
    pub async fn drain_broker(&self, node: NodeId, drain: Option<Drain>) -> Result<(), AdminError> {
        let catalog = self.node.catalog_for(Feature::KeepingDrains).await?;
        let command = match drain {
            Some(Drain::Reducing) => {
                Feature::KeepingDrains.check(&catalog)?;
                CatalogCommand::DrainReducing { node }
            }
            // The planner of an earlier release would remove these replicas.
            Some(Drain::Keeping) if catalog.blocked_replicas(node).without_receiver > 0 => {
                Feature::KeepingDrains.check(&catalog)?;
                CatalogCommand::SetDraining { node, on: true }
            }
            _ => CatalogCommand::SetDraining { node, on: drain.is_some() },
        };
        self.node.manage(&command).await.map(drop)
    }

    /// Finds a member by id or name.
    #[boxed]
    pub async fn find_broker(&self, text: &str) -> Result<MemberEntry, AdminError> {
        let list = self.members().list().await?;
        let is_match =
            |member: &MemberEntry| member.info.name == text || member.node.to_string() == text;
        let found = list.members.into_iter().find(is_match);
        Ok(found.ok_or_else(|| MemberError::NoSuchName { name: text.to_owned() })?)
    }

    fn members(&self) -> Members {
        self.node.groups.members(CATALOG)
    }
}
