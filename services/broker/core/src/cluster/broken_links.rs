//! Moves leadership away from both ends of a broken link between two brokers.
//!
//! Raft keeps a leader that reaches a majority. A broker that cannot reach that leader then cannot use
//! the group, and the groups that it leads cannot pass dead letters or transaction markers to it.
//! Each broker therefore reports in its probe responses which brokers it reaches. A broker transfers its
//! groups to the peers that reach all of the same brokers and one that it misses.
//!
//! **Invariant:** a transfer goes to a broker that reaches strictly more, so transfers form no cycle.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus::{NodeId, RoleName};
use messaging::catalog::Placement;
use raft_node::{Group, StateMachine};
use tokio::time::{Instant, sleep};

use super::handover;
use super::leader_transfer::best_target;
use crate::directory::with_handle;
use crate::route::{Router, peer_probe};

/// Election timeouts between two rounds of transfers. A group accepts no writes during a transfer, and
/// one that cannot finish expires only after an election timeout without a new attempt.
const ROUND_ELECTIONS: u32 = 3;

/// The result of comparing the brokers that this broker reaches with those that its peers reach.
#[derive(Debug, Default, PartialEq, Eq)]
struct Comparison {
    /// The brokers at the other ends of this broker's broken links.
    missed: BTreeSet<NodeId>,
    /// The peers that reach all that this broker reaches, and one of `missed`.
    successors: BTreeSet<NodeId>,
}

/// Runs until the process stops.
pub(crate) async fn run(router: Arc<Router>) {
    // Brokers notice the failure of a peer at different times, and then report it to each other.
    let grace = peer_probe::IDLE_INTERVAL * 2 + router.election_timeout;
    let mut since = None;
    loop {
        sleep(router.election_timeout / 2).await;
        let current = compare(&router.reachable_brokers(), &router.peers.reachability());
        since = if current.missed.is_empty() { None } else { since.or(Some(Instant::now())) };
        let is_lasting = since.is_some_and(|since| since.elapsed() >= grace);
        let Comparison { missed, successors } =
            if is_lasting { current } else { Comparison::default() };
        if router.peers.set_broken_links(missed) {
            match check(&router) {
                Ok(()) => tracing::info!("this broker reaches the same brokers as its peers again"),
                Err(reason) => tracing::warn!(reason, "a link between brokers is broken"),
            }
        }
        if !successors.is_empty() {
            transfer_all(&router, successors).await;
            sleep(router.election_timeout * ROUND_ELECTIONS).await;
        }
    }
}

/// Describes this broker's broken links, if it has any.
pub(crate) fn check(router: &Router) -> Result<(), String> {
    let missed = router.peers.broken_links();
    if missed.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = missed.iter().map(|node| format!("`{}`", router.name_of(*node))).collect();
    Err(format!(
        "this broker cannot reach {}, although other brokers can; check the network between them",
        names.join(", ")
    ))
}

/// Compares `own` with the `reports` of the responding peers. A broker that most of them miss too has
/// the fault itself, so the others keep their groups.
fn compare(own: &BTreeSet<NodeId>, reports: &BTreeMap<NodeId, BTreeSet<NodeId>>) -> Comparison {
    let is_reached_by_most = |node: &NodeId| {
        2 * reports.values().filter(|reached| reached.contains(node)).count() > reports.len()
    };
    let others: BTreeSet<_> =
        reports.values().flat_map(|reached| reached.difference(own)).collect();
    let missed: BTreeSet<_> = others.into_iter().copied().filter(is_reached_by_most).collect();
    let better = reports
        .iter()
        .filter(|(_, reached)| reached.is_superset(own) && !reached.is_disjoint(&missed));
    Comparison { successors: better.map(|(node, _)| *node).collect(), missed }
}

/// Starts a transfer for each group that this broker leads.
async fn transfer_all(router: &Router, mut successors: BTreeSet<NodeId>) {
    let Ok(catalog) = router.node.local_catalog().await else { return };
    // These brokers would return the leadership immediately.
    successors.retain(|node| {
        let is_draining = catalog.brokers().get(node).is_none_or(|broker| broker.draining);
        !is_draining && !router.peers.is_impaired(*node)
    });
    if let Some(to) = target(&router.node.catalog, &successors).await
        && let Ok(Err(error)) = router.node.catalog.transfer(to).await
    {
        tracing::debug!(refused = ?error, "leadership transfer of the catalog postponed");
    }
    let directory = router.node.directory();
    for handle in directory.groups.values().filter(|handle| handle.is_led()) {
        with_handle!(handle, |handle| {
            let eligible = with_lasting_replica(&successors, &handle.route.placement());
            if let Some(group) = handle.route.group()
                && let Some(to) = target(&group, &eligible).await
            {
                handover::start_transfer(router, &handle.route, to);
            }
        });
    }
}

/// Returns those of `brokers` whose replica is intact and is not about to be removed.
fn with_lasting_replica(brokers: &BTreeSet<NodeId>, placement: &Placement) -> BTreeSet<NodeId> {
    let leaving = placement.move_.and_then(|moving| moving.remove);
    let is_intact = |node| placement.replica(node).is_some_and(|replica| !replica.damaged);
    brokers.iter().copied().filter(|node| Some(*node) != leaving && is_intact(*node)).collect()
}

/// Returns a voter among `successors` that has all committed entries.
async fn target<M: StateMachine>(
    group: &Group<M>,
    successors: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let mut status = group.status().await.ok()?;
    let commit = status.commit;
    status.peers.retain(|peer| successors.contains(&peer.node) && peer.matched >= commit);
    best_target(&status).filter(|_| status.role == RoleName::Leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Returns the comparison of broker 1 in a cluster of `count` brokers with the broken links `cuts`.
    fn compared(count: u64, cuts: &[(u64, u64)]) -> Comparison {
        let reached_by = |from: u64| -> BTreeSet<_> {
            let is_cut = |to: u64| cuts.contains(&(from, to)) || cuts.contains(&(to, from));
            (1..=count).filter(|to| !is_cut(*to)).map(NodeId).collect()
        };
        let own = reached_by(1);
        let reports = own.iter().skip(1).map(|peer| (*peer, reached_by(peer.0))).collect();
        compare(&own, &reports)
    }

    #[test]
    fn end_of_broken_link_chooses_peers_that_reach_the_other_end() {
        let expected = Comparison { missed: nodes(&[2]), successors: nodes(&[3]) };
        assert_eq!(compared(3, &[(1, 2)]), expected);
        assert_eq!(compared(5, &[(1, 2), (2, 3)]).successors, nodes(&[4, 5]));
        assert_eq!(compared(3, &[(2, 3)]), Comparison::default());
    }

    #[test]
    fn broker_that_most_peers_miss_causes_no_transfer() {
        assert_eq!(compared(3, &[(1, 2), (2, 3)]), Comparison::default());
        assert_eq!(compared(5, &[(1, 2), (2, 3), (2, 4)]), Comparison::default());
    }

    #[test]
    fn peer_with_another_broken_link_is_no_successor() {
        let expected = Comparison { missed: nodes(&[2]), successors: nodes(&[]) };
        assert_eq!(compared(4, &[(1, 2), (3, 4)]), expected);
    }
}
