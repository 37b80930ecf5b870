//! The progress of replica copies in the whole cluster.
//!
//! Only the receiver of a copy measures it, so a status request collects the reports of all brokers.
//! The sizes of the replicas add what no receiver knows yet: the replicas that have not started to
//! move, and the messages that a snapshot refers to while it is being downloaded.

mod estimate;
mod query;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::copy_progress::CopyStatus;
use chassis::Context;
use chassis::copy_progress::{self, CopyReport};
use consensus::{GroupId, NodeId};
use erased::{boxed, join_all};
use messaging::catalog::{CATALOG, Catalog};
use messaging::placement::admission::Observations;
use raft_node::GroupCopy;

use super::ClusterAdmin;
use crate::config::Settings;
use crate::route::Router;

pub(crate) use estimate::ClusterCopies;
pub(crate) use query::CopiesQuery;
use query::CopiesReply;

/// Time that a broker has to report. A status request must also work while brokers are down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

impl ClusterAdmin {
    /// Collects the copies of all brokers that respond.
    #[boxed]
    pub async fn copies(&self, catalog: &Catalog) -> ClusterCopies {
        let brokers: Vec<NodeId> = catalog.brokers().keys().copied().collect();
        let mut replies = query_copies(&self.router, &brokers, &CopiesQuery::default()).await;
        let running = replies.values().flat_map(|reply| &reply.copies).map(|copy| copy.group);
        let mut groups: BTreeSet<GroupId> = running.collect();
        groups.extend(catalog.moving().iter().copied());
        let forecast = self.moves.forecast(catalog).await;
        let waiting = estimate::with_blocked_drains(catalog, forecast);
        groups.extend(waiting.iter().map(|planned| planned.group));
        if !groups.is_empty() {
            let query = CopiesQuery { sizes_of: groups.into_iter().collect() };
            let responsive: Vec<NodeId> = replies.keys().copied().collect();
            replies.extend(query_copies(&self.router, &responsive, &query).await);
        }
        let pace = estimate::Pace {
            moves_per_second: self.moves.rate(),
            limit_bytes_per_second: self.copy_limit(catalog).mib_per_second << 20,
        };
        ClusterCopies::estimate(catalog, &replies, &waiting, pace)
    }

    /// Returns the API representation of a copy that `receiver` runs.
    pub fn describe_copy(&self, receiver: NodeId, copy: &GroupCopy) -> CopyStatus {
        describe(&self.router, receiver, copy)
    }
}

/// Updates the sizes of all groups and the stalled copies. A group that no broker reports keeps its size.
pub(super) async fn measure(router: &Router, catalog: &Catalog, observed: &mut Observations) {
    let brokers: Vec<NodeId> = catalog.brokers().keys().copied().collect();
    let query = CopiesQuery { sizes_of: catalog.groups().keys().copied().collect() };
    let replies = query_copies(router, &brokers, &query).await;
    observed.sizes.retain(|group, _| catalog.groups().contains_key(group));
    for (group, placement) in catalog.groups() {
        // The receiver of a move has only a part of the group.
        let sizes = placement.nodes().filter_map(|node| replies.get(&node)?.sizes.get(group));
        if let Some(size) = sizes.max() {
            observed.sizes.insert(*group, *size);
        }
    }
    let copies = replies.values().flat_map(|reply| &reply.copies);
    observed.stalled = copies.filter(|copy| copy.progress.stalled).map(|copy| copy.group).collect();
}

async fn query_copies(
    router: &Router,
    brokers: &[NodeId],
    query: &CopiesQuery,
) -> BTreeMap<NodeId, CopiesReply> {
    let queries: Vec<_> =
        brokers.iter().map(|broker| query_broker(router, *broker, query)).collect();
    join_all(queries).await.into_iter().flatten().collect()
}

/// Returns `None` if the broker does not respond, or runs a release that reports no copies.
async fn query_broker(
    router: &Router,
    broker: NodeId,
    query: &CopiesQuery,
) -> Option<(NodeId, CopiesReply)> {
    if broker == router.node.id() {
        return Some((broker, query.execute(&router.node).await));
    }
    if router.peers.is_unresponsive(broker) {
        return None;
    }
    let call = Box::pin(router.call(broker, CATALOG, query));
    match tokio::time::timeout(REPORT_TIMEOUT, call).await.ok()? {
        Ok(reply) => Some((broker, reply)),
        Err(error) => {
            tracing::debug!(%broker, %error, "cannot read the copies of a broker");
            None
        }
    }
}

/// Publishes the copies that this broker receives as metrics, a health notice and stalled jobs.
pub(crate) fn observe(context: &Context<Settings>, router: &Arc<Router>) {
    let node = &router.node;
    let router = Arc::clone(router);
    let describe = move |report: &CopyReport| match GroupCopy::from_report(report) {
        Some(copy) => describe(&router, router.node.id(), &copy),
        None => copy_progress::status(&router.node.name, report),
    };
    copy_progress::observe(context, &node.jobs, node.groups.copies().clone(), describe);
}

/// Returns the API representation of a copy that `receiver` runs.
pub(crate) fn describe(router: &Router, receiver: NodeId, copy: &GroupCopy) -> CopyStatus {
    let subject = match router.node.directory().groups.get(&copy.group) {
        Some(handle) => handle.title(),
        None if copy.group == CATALOG => "the catalog".to_owned(),
        None => format!("group {}", copy.group),
    };
    copy.status(receiver, subject, |node| router.name_of(node))
}
