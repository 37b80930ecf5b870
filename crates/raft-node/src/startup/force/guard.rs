//! Rejects a forced recovery that would split a working cluster.

use std::collections::{BTreeMap, BTreeSet};

use consensus::{Membership, NodeId, VoteResult};
use erased::{InsertEach as _, boxed, join_all};
use tokio::time::{Duration, Instant};

use super::ForceError;
use crate::config::cluster;
use crate::groups::Groups;
use crate::identity::NodeDescriptor;
use crate::membership::{self, info_of};
use crate::startup::Startup;

/// Time for which the other members are probed, so that members that start together see each other.
const PROBE_WINDOW: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// Probes the other members of `old`, at their stored and their configured URLs.
#[boxed]
pub(super) async fn check(
    startup: &Startup,
    groups: &Groups,
    old: &Membership,
) -> Result<(), ForceError> {
    let me = groups.node();
    if old.members().into_iter().all(|node| node == me) {
        return Ok(());
    }
    let mut urls = membership::other_peer_urls(old, me);
    urls.extend(cluster::other_urls(&startup.cluster.initial_peers, &startup.own().name));
    let mut running = BTreeSet::new();
    for (node, descriptor) in probe(groups, &urls).await {
        if node == me || !old.is_member(node) {
            continue;
        }
        let member = info_of(old, node).name;
        match descriptor.members(startup.group) {
            Some(members) if members.contains(&me) => drop(running.insert(node)),
            Some(_) => return Err(ForceError::Superseded { member }),
            None if descriptor.forcing => return Err(ForceError::Concurrent { member }),
            None => {}
        }
    }
    let reachable: Vec<String> = running.iter().map(|node| info_of(old, *node).name).collect();
    if reachable.is_empty() {
        return Ok(());
    }
    if old.tally(|node| Some(node == me || running.contains(&node))) == VoteResult::Won {
        return Err(ForceError::MajorityReachable { reachable });
    }
    tracing::warn!(members = reachable.join(","), "fencing members that are still running");
    Ok(())
}

/// Returns the last identity that each node reported during the probe window.
async fn probe(groups: &Groups, urls: &BTreeSet<String>) -> BTreeMap<NodeId, NodeDescriptor> {
    let deadline = Instant::now() + PROBE_WINDOW;
    let probes = urls.iter().map(|url| async move {
        let mut last = None;
        loop {
            last = groups.transport().identify(url).await.ok().or(last);
            if Instant::now() >= deadline {
                return last;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    });
    let descriptors = join_all(probes).await.into_iter().flatten();
    descriptors.filter_map(|descriptor| Some((descriptor.node()?, descriptor))).insert_each()
}
