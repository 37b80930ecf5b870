//! The peer address book. URLs come from the service
//! ([`Groups::set_peer_urls`](crate::Groups::set_peer_urls)), from memberships that contain
//! addresses, and from the peers' own hello frames.
//!
//! Groups whose memberships have no addresses are not tracked, so a membership change in one of
//! thousands of such groups costs nothing.

use std::collections::BTreeMap;

use consensus::{GroupId, Membership, NodeId};
use erased::InsertEach as _;
use tokio::time::{Duration, Instant};

use super::Driver;
use crate::membership::MemberInfo;

/// Maximum number of remembered nodes that are not members of any local group.
const NON_MEMBERS_MAX: usize = 16;
/// Time for which the address of a former member is kept.
const FORMER_MEMBER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct AddressBook {
    /// URLs from the service. They take precedence.
    configured: BTreeMap<NodeId, String>,
    /// URLs from the membership of each group.
    by_group: BTreeMap<GroupId, BTreeMap<NodeId, String>>,
    /// Former members, and unknown nodes that have opened a stream.
    non_members: BTreeMap<NodeId, NonMember>,
    /// The set of peers must be recomputed. This happens at most once per flush.
    is_dirty: bool,
}

struct NonMember {
    url: String,
    /// Expiry for a former member, which would otherwise be dialed whenever a group has no leader.
    until: Option<Instant>,
}

impl AddressBook {
    /// Forces the set of peers to be recomputed.
    pub(super) fn touch(&mut self) {
        self.is_dirty = true;
    }

    /// A leader change affects which non-members are dialed.
    pub(super) fn note_leader(&mut self) {
        self.is_dirty |= !self.non_members.is_empty();
    }

    /// Keeps a former member's address: a leader that removes itself needs its followers' replies
    /// until the removal is committed.
    fn note_former_member(&mut self, node: NodeId, url: String) {
        self.remember(node, NonMember { url, until: Some(Instant::now() + FORMER_MEMBER_TIMEOUT) });
    }

    /// Records the URL that a node has advertised. It may be the leader of a group whose membership
    /// has not arrived yet.
    pub(super) fn note_advertised(&mut self, node: NodeId, url: String) {
        if self.non_members.get(&node).is_none_or(|stored| stored.url != url) {
            self.remember(node, NonMember { url, until: None });
        }
    }

    fn remember(&mut self, node: NodeId, non_member: NonMember) {
        if self.non_members.len() == NON_MEMBERS_MAX {
            self.non_members.pop_first();
        }
        self.non_members.insert(node, non_member);
        self.is_dirty = true;
    }

    fn expire_former_members(&mut self, now: Instant) {
        let before = self.non_members.len();
        self.non_members.retain(|_, non_member| non_member.until.is_none_or(|until| now < until));
        self.is_dirty |= self.non_members.len() < before;
    }

    /// Drops the addresses of a removed group.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.is_dirty |= self.by_group.remove(&group).is_some();
    }

    fn is_known(&self, node: NodeId) -> bool {
        self.configured.contains_key(&node)
            || self.by_group.values().any(|urls| urls.contains_key(&node))
    }
}

impl Driver {
    /// Replaces the URLs from the service.
    pub(super) fn set_peer_urls(&mut self, mut nodes: BTreeMap<NodeId, String>) {
        nodes.remove(&self.multi.node());
        nodes.retain(|_, url| !url.is_empty());
        let before = std::mem::replace(&mut self.addresses.configured, nodes);
        self.retire_addresses(before);
        self.addresses.is_dirty = true;
    }

    /// Updates the command versions, the addresses and the published identity after a membership change.
    pub(super) fn note_members(&mut self, group: GroupId, membership: &Membership) {
        let me = self.multi.node();
        self.versions.update(me, group, membership);
        if membership.info.iter().all(|(_, info)| info.is_empty()) {
            let before = self.addresses.by_group.remove(&group).unwrap_or_default();
            return self.retire_addresses(before);
        }
        let mut names = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for (node, encoded) in &membership.info {
            let Some(info) = MemberInfo::decode(encoded) else { continue };
            if !info.name.is_empty() {
                names.insert(*node, info.name);
            }
            // A restored snapshot has no URL, which must not hide the one that the node reports.
            if *node != me && !info.peer_url.is_empty() {
                addresses.insert(*node, info.peer_url);
            }
        }
        self.spans.set_names(names);
        let before = self.addresses.by_group.insert(group, addresses).unwrap_or_default();
        self.retire_addresses(before);
        self.addresses.is_dirty = true;
        self.descriptor.set_members(group, &membership.members());
        self.transport.set_identity(self.descriptor.to_json());
    }

    /// Keeps the addresses in `before` that are no longer known as those of former members, and
    /// forgets the non-members that have become known.
    fn retire_addresses(&mut self, before: BTreeMap<NodeId, String>) {
        for (node, url) in before {
            if !self.addresses.is_known(node) {
                self.addresses.note_former_member(node, url);
            }
        }
        let mut non_members = std::mem::take(&mut self.addresses.non_members);
        non_members.retain(|node, _| !self.addresses.is_known(*node));
        self.addresses.non_members = non_members;
    }

    /// Updates the transport's peers: all configured nodes and members, plus the non-members that
    /// may lead a local group. Other non-members get no replies, so that a removed node cannot
    /// conclude that it is still a member.
    pub(super) fn connect(&mut self) {
        self.addresses.expire_former_members(Instant::now());
        if !std::mem::take(&mut self.addresses.is_dirty) {
            return;
        }
        let AddressBook { configured, by_group, non_members, .. } = &self.addresses;
        let of_groups = by_group.values().flatten();
        let mut all: BTreeMap<NodeId, String> =
            of_groups.chain(configured).map(|(node, url)| (*node, url.clone())).insert_each();
        for (node, NonMember { url, .. }) in non_members {
            let may_lead = |leader: Option<NodeId>| leader.is_none() || leader == Some(*node);
            if self.multi.groups().any(|(_, raft)| may_lead(raft.leader())) {
                all.entry(*node).or_insert_with(|| url.clone());
            }
        }
        self.driver_metrics.set_peers(all.keys().copied());
        self.transport.set_peers(all);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_member_address_expires() {
        let mut addresses = AddressBook::default();
        let [member, non_member] = [1, 2].map(NodeId);
        let url = |node: NodeId| format!("http://{node}");
        addresses.note_former_member(member, url(member));
        addresses.note_advertised(non_member, url(non_member));
        // The former member's process is still running.
        addresses.note_advertised(member, url(member));
        addresses.expire_former_members(Instant::now());
        assert!(addresses.non_members.keys().eq(&[member, non_member]));
        addresses.is_dirty = false;
        addresses.expire_former_members(Instant::now() + FORMER_MEMBER_TIMEOUT);
        assert!(addresses.non_members.keys().eq(&[non_member]));
        assert!(addresses.is_dirty, "the expiry changes the set of peers");
    }
}
