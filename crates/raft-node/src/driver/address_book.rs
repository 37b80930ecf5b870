//! Where other nodes are reached: as the service says ([`Groups::know`](crate::Groups::know)), as
//! memberships say that carry addresses, or as they say themselves.
//!
//! Groups whose members are named by the service's book say nothing here, so that a change of one
//! of many thousand groups costs nothing.

use std::collections::BTreeMap;

use consensus::{GroupId, Membership, NodeId};
use tokio::time::{Duration, Instant};

use super::Driver;
use crate::membership::info::MemberInfo;

/// Nodes that are remembered without being members of anything here.
const STRANGERS_MAX: usize = 16;
/// So long after that.
const LEFT_LIFE: Duration = Duration::from_secs(30);

/// Base URLs of other nodes.
#[derive(Default)]
pub(super) struct Contacts {
    /// As the service says: it goes before the others.
    book: BTreeMap<NodeId, String>,
    /// Of the members of groups whose memberships carry addresses.
    by_group: BTreeMap<GroupId, BTreeMap<NodeId, String>>,
    /// Of nodes that have opened a stream and are members of nothing here, or not any more.
    strangers: BTreeMap<NodeId, Stranger>,
    /// Something may have changed: looked at once, however many groups it concerns.
    is_due: bool,
}

struct Stranger {
    url: String,
    /// Of one that has left: else it would be looked for whenever a group has no leader.
    until: Option<Instant>,
}

impl Contacts {
    /// Whom to be connected with is looked at once more.
    pub(super) fn touch(&mut self) {
        self.is_due = true;
    }

    /// Who leads matters for strangers.
    pub(super) fn note_leader(&mut self) {
        self.is_due |= !self.strangers.is_empty();
    }

    /// A leader that leaves needs the answers of the others until its own removal is committed.
    fn note_left(&mut self, node: NodeId, url: String) {
        self.remember(node, Stranger { url, until: Some(Instant::now() + LEFT_LIFE) });
    }

    /// A node that this one does not know talks to it, and says where it is reached. It may be the
    /// leader of a group whose membership is still to come.
    pub(super) fn note_met(&mut self, node: NodeId, url: String) {
        if self.strangers.get(&node).is_none_or(|known| known.url != url) {
            self.remember(node, Stranger { url, until: None });
        }
    }

    fn remember(&mut self, node: NodeId, stranger: Stranger) {
        if self.strangers.len() == STRANGERS_MAX {
            self.strangers.pop_first();
        }
        self.strangers.insert(node, stranger);
        self.is_due = true;
    }

    fn forget_left(&mut self, now: Instant) {
        let before = self.strangers.len();
        self.strangers.retain(|_, stranger| stranger.until.is_none_or(|until| now < until));
        self.is_due |= self.strangers.len() < before;
    }

    /// A group has ended here.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.is_due |= self.by_group.remove(&group).is_some();
    }

    fn is_known(&self, node: NodeId) -> bool {
        self.book.contains_key(&node) || self.by_group.values().any(|all| all.contains_key(&node))
    }
}

impl Driver {
    /// The service says where nodes are reached.
    pub(super) fn know(&mut self, mut nodes: BTreeMap<NodeId, String>) {
        nodes.remove(&self.multi.node());
        nodes.retain(|_, url| !url.is_empty());
        let before = std::mem::replace(&mut self.contacts.book, nodes);
        self.note_gone(before);
        self.contacts.is_due = true;
    }

    /// Learns where members are reached.
    pub(super) fn note_members(&mut self, group: GroupId, membership: &Membership) {
        if membership.info.iter().all(|(_, info)| info.is_empty()) {
            let before = self.contacts.by_group.remove(&group).unwrap_or_default();
            return self.note_gone(before);
        }
        let names = membership.info.iter().filter_map(|(node, info)| {
            Some((*node, MemberInfo::decode(info)?.name)).filter(|(_, name)| !name.is_empty())
        });
        self.spans.set_names(names.collect());
        let me = self.multi.node();
        let addresses: BTreeMap<NodeId, String> = membership
            .info
            .iter()
            .filter(|(node, _)| *node != me)
            .filter_map(|(node, info)| Some((*node, MemberInfo::decode(info)?.peer_url)))
            // A restored snapshot has no URL, which must not hide the one that the node reports.
            .filter(|(_, url)| !url.is_empty())
            .collect();
        let before = self.contacts.by_group.insert(group, addresses).unwrap_or_default();
        self.note_gone(before);
        self.contacts.is_due = true;
        self.card.set_members(group, &membership.members());
        self.transport.set_identity(self.card.to_json());
    }

    fn note_gone(&mut self, before: BTreeMap<NodeId, String>) {
        for (node, url) in before {
            if !self.contacts.is_known(node) {
                self.contacts.note_left(node, url);
            }
        }
        let mut strangers = std::mem::take(&mut self.contacts.strangers);
        strangers.retain(|node, _| !self.contacts.is_known(*node));
        self.contacts.strangers = strangers;
    }

    /// The nodes to be connected with, at their newest addresses: those in the book, the members of
    /// groups that say where they are; and, where a group has no leader or a stranger for one, the
    /// strangers. Others are not answered: who was removed shall not take the answers of its former
    /// peers for a sign that it still belongs.
    pub(super) fn connect(&mut self) {
        self.contacts.forget_left(Instant::now());
        if !std::mem::take(&mut self.contacts.is_due) {
            return;
        }
        let Contacts { book, by_group, strangers, .. } = &self.contacts;
        let of_groups = by_group.values().flatten();
        let mut all: BTreeMap<NodeId, String> =
            of_groups.chain(book).map(|(node, url)| (*node, url.clone())).collect();
        for (node, Stranger { url, .. }) in strangers {
            let may_lead = |leader: Option<NodeId>| leader.is_none() || leader == Some(*node);
            if self.multi.groups().any(|(_, raft)| may_lead(raft.leader())) {
                all.entry(*node).or_insert_with(|| url.clone());
            }
        }
        self.observed.set_peers(all.keys().copied());
        self.transport.set_peers(all);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_left_is_not_looked_for_for_ever() {
        let mut contacts = Contacts::default();
        let [member, stranger] = [1, 2].map(NodeId);
        let url = |node: NodeId| format!("http://{node}");
        contacts.note_left(member, url(member));
        contacts.note_met(stranger, url(stranger));
        // Its process has not ended yet.
        contacts.note_met(member, url(member));
        contacts.forget_left(Instant::now());
        assert!(contacts.strangers.keys().eq(&[member, stranger]));
        contacts.is_due = false;
        contacts.forget_left(Instant::now() + LEFT_LIFE);
        assert!(contacts.strangers.keys().eq(&[stranger]));
        assert!(contacts.is_due, "whom to be connected with is another question now");
    }
}
