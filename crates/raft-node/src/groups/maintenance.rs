//! What a member does about its membership by itself: it says what it is called and where users
//! reach it, the leader makes voters of those that are to vote, and whoever was removed notices.

use std::collections::BTreeSet;

use consensus::{NodeId, RoleName, Status};
use tokio::time::{Duration, Instant};

use super::members::Envelope;
use crate::membership::info::MemberInfo;
use crate::membership::{
    Changed, MemberError, MemberList, MemberRequest, Members, info_of, others,
};

/// Between two looks at the membership.
const LOOK: Duration = Duration::from_millis(500);
/// What was refused is tried again after this time.
const AGAIN: Duration = Duration::from_secs(5);
/// Between the end of a membership and the end of the node.
const FAREWELL: Duration = Duration::from_secs(1);
/// How long another node may take to say who the members are.
const ASK: Duration = Duration::from_secs(2);

/// This node is no member any more. It cannot come back with its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node was removed from the cluster; to rejoin, move its data directory aside, add it \
     again and start it with cluster.initial_state = \"existing\""
)]
pub struct Removed {
    /// What it was.
    pub node: NodeId,
}

struct Keeper {
    members: Members,
    own: MemberInfo,
    /// Other nodes of the cluster, besides those that the membership names.
    known: BTreeSet<String>,
    announce_at: Instant,
    /// Looks in a row that saw no leader.
    leaderless: u32,
}

impl Members {
    /// Looks after the membership of this node, which is called `own`, until it is removed. `known`
    /// are peer URLs of other nodes that may tell.
    pub async fn keep(self, own: MemberInfo, known: BTreeSet<String>) -> Removed {
        let own = self.shared.versions.told_by(own);
        let announce_at = Instant::now();
        let mut keeper = Keeper { members: self, own, known, announce_at, leaderless: 0 };
        loop {
            match keeper.look().await {
                Ok(None) => {}
                Ok(Some(removed)) => {
                    // Whoever has asked for it is still to be answered.
                    tokio::time::sleep(FAREWELL).await;
                    return removed;
                }
                Err(error) => tracing::debug!(%error, "membership maintenance failed"),
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

impl Keeper {
    fn node(&self) -> NodeId {
        self.members.shared.node
    }

    async fn look(&mut self) -> Result<Option<Removed>, MemberError> {
        let status = self.members.status().await?;
        let node = self.node();
        self.members.shared.versions.look(node, &status.membership);
        let (_, settled) = &status.settled;
        if !settled.members().is_empty()
            && !settled.is_member(node)
            && !status.membership.is_member(node)
            && self.members.shared.joined < Some(status.settled.0)
        {
            return Ok(Some(Removed { node }));
        }
        if status.leader.is_none() {
            self.leaderless += 1;
            // Elections are short; who is not heard of any more asks.
            return Ok(match self.leaderless.is_multiple_of(2) {
                true => self.was_removed(&status).await.then_some(Removed { node }),
                false => None,
            });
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

    async fn announce(&mut self, status: &Status) {
        let (node, info) = (self.node(), self.own.clone());
        let request = MemberRequest::Announce { node, info };
        if request.is_done(status, &status.settled.1) {
            return;
        }
        if let Err(error) = self.members.ask(&request).await {
            tracing::warn!(%error, "cannot announce this node's name and URLs; retrying");
        }
        // Also a leader of an earlier release, that does not keep all of it, is not asked all the time.
        self.announce_at = Instant::now() + AGAIN;
    }

    /// Whoever was added as a voter becomes one when it has caught up.
    async fn promote(&self, status: &Status) {
        for node in status.settled.1.learners.iter().copied() {
            if !info_of(&status.settled.1, node).is_to_vote {
                continue;
            }
            let peer = status.peers.iter().find(|peer| peer.node == node);
            let is_close = peer
                .is_some_and(|peer| peer.reachable && status.commit.0 / 10 * 9 <= peer.matched.0);
            if !is_close {
                continue;
            }
            let name = info_of(&status.settled.1, node).name;
            match self.members.ask(&MemberRequest::Promote { node }).await {
                Ok(_) => tracing::info!(member = name, "promoted a learner to voter"),
                Err(error) => {
                    let members = MemberList::of(status.settled.0, &status.settled.1);
                    let error = error.describe(&members);
                    tracing::info!(member = name, error, "cannot promote the learner yet");
                }
            }
        }
    }

    /// Asks the others. One that has committed a later membership than any that names this node
    /// knows: an id is never added twice. It has to be of the same cluster: at an old address there
    /// may be another one by now, and ids are drawn for one place in one cluster.
    async fn was_removed(&self, status: &Status) -> bool {
        let node = self.node();
        let since = self.members.shared.joined.unwrap_or_default().max(status.settled.0);
        let urls = others(&status.membership, node).into_iter().chain(self.known.iter().cloned());
        let envelope = Envelope { group: self.members.group.0, request: None, pass_on: false };
        let known = status.membership.members();
        for url in urls.collect::<BTreeSet<_>>() {
            let told = self.members.shared.transport.ask(&url, None, &envelope, ASK).await;
            let Ok(Ok(Changed { node: peer, list, term })) = told else { continue };
            // `Entrance::fenced` handles the survivor of a forced recovery. It also marks the data
            // directory, so the removal must not stop the process first.
            if term.generation() > status.term.generation()
                && known.contains(&peer)
                && self.members.shared.transport.dialed_url(peer).is_some_and(|own| own == url)
            {
                continue;
            }
            let is_ours =
                known.is_empty() || known.iter().any(|other| list.member(*other).is_some());
            if is_ours && since < list.since && list.member(node).is_none() {
                return true;
            }
        }
        false
    }
}
