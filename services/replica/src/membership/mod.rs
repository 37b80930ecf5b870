//! The members of this node's group and their addresses, as all of its tasks see them.
//!
//! The driver supplies the lists of the log ([`replication::members`]), and the survey the addresses at
//! which it has found members. See `docs/design/replica-members.md`.

mod addresses;
mod error;
mod roster;

use std::sync::Arc;

use chassis::Context;
use replication::members::{ListedMember, MemberList, MemberLog};
use tokio::sync::watch;

use crate::config::{Member, Replication, Settings};

pub(crate) use addresses::{Addresses, Move};
pub(crate) use error::MemberError;
pub(crate) use roster::{Roster, RosterEntry};

/// Publishes the [`Roster`]. Clones share it.
#[derive(Clone)]
pub(crate) struct Membership(watch::Sender<Arc<Roster>>);

impl Membership {
    pub(crate) fn new(
        replication: &Replication,
        node: &str,
        lists: MemberLog,
        addresses: Addresses,
    ) -> Self {
        let source = replication.members.iter().find(|member| member.name == replication.follow);
        let roster = Roster::new(node, source.map(to_listed), lists, addresses);
        Self(watch::Sender::new(Arc::new(roster)))
    }

    pub(crate) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.0.borrow())
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Roster>> {
        self.0.subscribe()
    }

    pub(crate) fn set_lists(&self, lists: &MemberLog) {
        self.0.send_modify(|roster| Arc::make_mut(roster).set_lists(lists.clone()));
    }

    /// Records that `member` has been found at other addresses.
    pub(crate) fn record_move(&self, member: Member) {
        self.0.send_modify(|roster| Arc::make_mut(roster).record_move(member));
    }

    /// Records the peer URL that a member has in its own configuration. No subscriber depends on it.
    pub(crate) fn record_announced(&self, name: &str, peer_url: &str) {
        self.0.send_if_modified(|roster| {
            Arc::make_mut(roster).record_announced(name, peer_url);
            false
        });
    }
}

/// Returns this node's entry in `replication.members`, or else the addresses of its listeners.
pub(crate) fn own_member(context: &Context<Settings>) -> Member {
    let members = &context.config.replication.members;
    if let Some(own) = members.iter().find(|member| member.name == context.node) {
        return own.clone();
    }
    let scheme = if context.default_peer_url().starts_with("https") { "https" } else { "http" };
    let peer_url = format!("{scheme}://{}", context.advertised_peer_address());
    Member { name: context.node.clone(), url: context.client_url(), peer_url }
}

/// Returns version 0 of the list.
pub(crate) fn configured_list(members: &[Member]) -> MemberList {
    MemberList::configured(members.iter().map(to_listed).collect())
}

/// Converts a member into a configured voter.
pub(crate) fn to_listed(member: &Member) -> ListedMember {
    let Member { name, url, peer_url } = member.clone();
    ListedMember::voter(name, url, peer_url)
}
