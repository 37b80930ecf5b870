//! Moves leadership away from both ends of a broken link between two brokers.
//!
//! Raft keeps a leader that reaches a majority. A broker that cannot reach that leader then cannot use
//! the group, and the groups that it leads cannot pass dead letters or transaction markers to it.
//! Each broker therefore reports in its probe responses which brokers it reaches. A broker transfers its
//! groups to the peers that reach all of the same brokers and at least one more.
//!
//! **Invariant:** a transfer goes to a broker that reaches strictly more, so transfers form no cycle.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus::{NodeId, RoleName};
use raft_node::{Group, StateMachine};
use tokio::time::Instant;

use super::leader_transfer::best_target;
use crate::directory::with_handle;
use crate::route::{Router, peer_probe};

/// Runs until the process stops.
pub(crate) async fn run(router: Arc<Router>) {
    // Brokers notice the failure of a peer at different times, and then report it to each other.
    let grace = peer_probe::IDLE_INTERVAL * 2 + router.election_timeout;
    let mut since = None;
    loop {
        tokio::time::sleep(router.election_timeout / 2).await;
        let successors = router.peers.reaching_more_than(&router.reachable_brokers());
        since = if successors.is_empty() { None } else { since.or_else(|| Some(Instant::now())) };
        let is_broken = since.is_some_and(|since| since.elapsed() >= grace);
        if router.peers.set_has_broken_link(is_broken) {
            log_change(is_broken);
        }
        if is_broken {
            transfer_all(&router, successors).await;
        }
    }
}

fn log_change(is_broken: bool) {
    if is_broken {
        tracing::warn!("cannot reach a broker that other brokers reach; transferring leadership");
    } else {
        tracing::info!("this broker reaches the same brokers as its peers again");
    }
}

/// Starts a transfer for each group that this broker leads.
async fn transfer_all(router: &Router, mut successors: BTreeSet<NodeId>) {
    let Ok(catalog) = router.node.local_catalog().await else { return };
    // These brokers would return the leadership immediately.
    successors.retain(|node| {
        let is_draining = catalog.brokers().get(node).is_none_or(|broker| broker.draining);
        !is_draining && !router.peers.is_impaired(*node)
    });
    transfer(&router.node.catalog, &successors, None).await;
    let directory = router.node.directory();
    for handle in directory.groups.values().filter(|handle| handle.is_led()) {
        with_handle!(handle, |handle| {
            let leaving = handle.route.placement().move_.and_then(|moving| moving.remove);
            if let Some(group) = handle.route.group() {
                transfer(&group, &successors, leaving).await;
            }
        });
    }
}

/// Starts a transfer to the most up-to-date voter among `successors`, other than `leaving`.
async fn transfer<M: StateMachine>(
    group: &Group<M>,
    successors: &BTreeSet<NodeId>,
    leaving: Option<NodeId>,
) {
    let Ok(mut status) = group.status().await else { return };
    status.peers.retain(|peer| successors.contains(&peer.node) && Some(peer.node) != leaving);
    if status.role == RoleName::Leader
        && let Some(to) = best_target(&status)
        && let Ok(Err(error)) = group.transfer(to).await
    {
        tracing::debug!(group = group.id().0, refused = ?error, "leadership transfer postponed");
    }
}
