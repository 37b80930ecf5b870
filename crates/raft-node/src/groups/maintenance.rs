//! Membership maintenance. Each member announces its name and client URLs and detects its own
//! removal; the leader also promotes learners that have caught up.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use consensus::{NodeId, RoleName, Status};
use tokio::time::{Duration, Instant};

use super::Members;
use crate::membership::{
    Changed, MemberError, MemberInfo, MemberList, MemberRequest, MembershipRpc, info_of,
    other_peer_urls,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between announcements.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);
/// Delay between detecting the removal and reporting it.
const EXIT_DELAY: Duration = Duration::from_secs(1);
/// Time that a peer has to return its member list.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// This node was removed from the cluster. It cannot rejoin with its current data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node was removed from the cluster; to rejoin, move its data directory aside, add it \
     again and start it with cluster.initial_state = \"existing\""
)]
pub struct Removed {
    /// The removed node's ID.
    pub node: NodeId,
}

struct Maintenance {
    members: Members,
    own: MemberInfo,
    /// Peer URLs to query in addition to those in the membership.
    peer_urls: BTreeSet<String>,
    announce_at: Instant,
    /// Consecutive checks that found no leader.
    leaderless: u32,
}

impl Members {
    /// Runs membership maintenance for this node until it is removed. `own` is the metadata to
    /// announce. `peer_urls` are additional nodes to query about a removal.
    pub async fn maintain(self, own: MemberInfo, peer_urls: BTreeSet<String>) -> Removed {
        let own = self.shared.versions.with_version(own);
        self.shared.versions.follow(self.group);
        let announce_at = Instant::now();
        let mut maintenance =
            Maintenance { members: self, own, peer_urls, announce_at, leaderless: 0 };
        loop {
            match maintenance.check().await {
                Ok(None) => {}
                Ok(Some(removed)) => {
                    // Leave time to respond to the client that requested the removal.
                    tokio::time::sleep(EXIT_DELAY).await;
                    return removed;
                }
                Err(error) => tracing::debug!(%error, "membership maintenance failed"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Maintenance {
    fn node(&self) -> NodeId {
        self.members.shared.node
    }

    async fn check(&mut self) -> Result<Option<Removed>, MemberError> {
        let status = self.members.status().await?;
        let node = self.node();
        self.members.shared.versions.initialize(node, &status.membership);
        self.gate_run_tables(&status);
        let (settled_index, settled) = &status.settled;
        // A node that has just joined also replays memberships from before its admission.
        let is_after_join = self.members.shared.joined.is_none_or(|joined| *settled_index > joined);
        let is_member = settled.is_member(node) || status.membership.is_member(node);
        if !settled.members().is_empty() && !is_member && is_after_join {
            return Ok(Some(Removed { node }));
        }
        if status.leader.is_none() {
            self.leaderless += 1;
            // Elections are short, so a lasting lack of a leader may mean that this node was
            // removed.
            if self.leaderless.is_multiple_of(2) && self.was_removed(&status).await {
                return Ok(Some(Removed { node }));
            }
            return Ok(None);
        }
        self.leaderless = 0;
        if settled.is_member(node) && self.announce_at <= Instant::now() {
            self.announce(&status).await;
        }
        if status.role == RoleName::Leader {
            self.promote(&status).await;
        }
        Ok(None)
    }

    /// Allows run tables once the committed membership shows that a rollback is no longer possible.
    fn gate_run_tables(&self, status: &Status) {
        let shared = &self.members.shared;
        let (_, settled) = &status.settled;
        let is_upgraded = settled.is_member(shared.node) && shared.versions.is_upgraded(settled);
        shared.wal.allow_run_tables(is_upgraded && shared.wants_run_tables.load(Ordering::Relaxed));
    }

    async fn announce(&mut self, status: &Status) {
        let node = self.node();
        let info = self.own.clone();
        let request = MemberRequest::Announce { node, info };
        let (_, settled) = &status.settled;
        if request.is_done(status, settled) {
            return;
        }
        if let Err(error) = self.members.change(&request).await {
            tracing::warn!(%error, "cannot announce this node's name and URLs; retrying");
        }
        // Also after a success: a leader of an older release may drop some fields, which would
        // cause an announcement at every check.
        self.announce_at = Instant::now() + ANNOUNCE_INTERVAL;
    }

    /// Promotes the learners that were added as voters and have caught up.
    async fn promote(&self, status: &Status) {
        let (settled_index, settled) = &status.settled;
        // As in etcd, a learner is ready at 90% of the leader's log.
        let min_matched = status.commit.0 / 10 * 9;
        for node in settled.learners.iter().copied() {
            if !info_of(settled, node).is_to_vote {
                continue;
            }
            let peer = status.peers.iter().find(|peer| peer.node == node);
            let has_caught_up =
                peer.is_some_and(|peer| peer.reachable && peer.matched.0 >= min_matched);
            if !has_caught_up {
                continue;
            }
            let name = info_of(settled, node).name;
            match self.members.change(&MemberRequest::Promote { node }).await {
                Ok(_) => tracing::info!(member = name, "promoted a learner to voter"),
                Err(error) => {
                    let members = MemberList::of(*settled_index, settled);
                    let error = error.describe(&members);
                    tracing::info!(member = name, error, "cannot promote the learner yet");
                }
            }
        }
    }

    /// Queries the peers. A later committed membership without this node proves its removal,
    /// because an ID is never added twice. The peer must share a member with this node, since
    /// another cluster may now run at an old address.
    async fn was_removed(&self, status: &Status) -> bool {
        let node = self.node();
        let (settled_index, _) = status.settled;
        let since = self.members.shared.joined.unwrap_or_default().max(settled_index);
        let urls = other_peer_urls(&status.membership, node)
            .into_iter()
            .chain(self.peer_urls.iter().cloned());
        let rpc = MembershipRpc { group: self.members.group.0, request: None, may_forward: false };
        let members = status.membership.members();
        for url in urls.collect::<BTreeSet<_>>() {
            let response =
                self.members.shared.transport.members(&url, None, &rpc, QUERY_TIMEOUT).await;
            let Ok(Ok(Changed { node: peer, list, term })) = response else { continue };
            // `Startup::fenced` handles the survivor of a forced recovery. It also marks the data
            // directory, so the removal must not stop the process first.
            if term.generation() > status.term.generation()
                && members.contains(&peer)
                && self.members.shared.transport.dialed_url(peer).is_some_and(|own| own == url)
            {
                continue;
            }
            let is_ours =
                members.is_empty() || members.iter().any(|other| list.member(*other).is_some());
            if is_ours && list.since > since && list.member(node).is_none() {
                return true;
            }
        }
        false
    }
}
