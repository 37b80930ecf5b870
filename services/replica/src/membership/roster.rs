//! The roster: an immutable snapshot of the members, at the addresses where this node reaches them.

use replication::MemberId;
use replication::members::{ListedMember, MemberList, MemberLog};

use super::{Addresses, Move};
use crate::config::Member;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RosterEntry {
    /// It stands for the name until the process ends, and is not a position in the list.
    pub(crate) id: MemberId,
    pub(crate) name: String,
    pub(crate) url: String,
    pub(crate) peer_url: String,
    pub(crate) is_learner: bool,
}

impl From<&RosterEntry> for Member {
    fn from(entry: &RosterEntry) -> Self {
        let RosterEntry { name, url, peer_url, .. } = entry.clone();
        Self { name, url, peer_url }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Roster {
    node: String,
    /// The source of a non-member follower, which may itself be a follower.
    source: Option<ListedMember>,
    lists: MemberLog,
    addresses: Addresses,
    /// All names that this process has seen, indexed by `MemberId`.
    names: Vec<String>,
    /// The members of the newest list, and then the other contacts.
    entries: Vec<RosterEntry>,
}

impl Roster {
    pub(super) fn new(
        node: &str,
        source: Option<ListedMember>,
        lists: MemberLog,
        addresses: Addresses,
    ) -> Self {
        let mut roster =
            Self { node: node.to_owned(), source, lists, addresses, ..Self::default() };
        roster.update_entries();
        roster
    }

    /// Returns the version of the newest list, which is 0 while `replication.members` applies.
    pub(crate) fn version(&self) -> u64 {
        self.lists.newest().version
    }

    pub(crate) fn is_logged(&self) -> bool {
        self.version() > 0
    }

    pub(crate) const fn committed(&self) -> &MemberList {
        self.lists.committed()
    }

    pub(crate) const fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Returns the voters and learners of the newest list.
    pub(crate) fn members(&self) -> &[RosterEntry] {
        &self.entries[..self.lists.newest().members.len()]
    }

    pub(crate) fn other_voters(&self) -> impl Iterator<Item = &RosterEntry> {
        self.members().iter().filter(|entry| !entry.is_learner && entry.name != self.node)
    }

    /// Iterates over all other nodes that this one talks to. A learner may have been promoted, and a
    /// member whose removal is not committed may yet become the primary.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = &RosterEntry> {
        self.entries.iter().filter(|entry| entry.name != self.node)
    }

    /// Returns a contact, or this node.
    pub(crate) fn find(&self, name: &str) -> Option<&RosterEntry> {
        self.entries.iter().find(|entry| entry.name == name)
    }

    pub(crate) fn name(&self, member: MemberId) -> &str {
        self.names.get(member.0 as usize).map_or("unknown", String::as_str)
    }

    /// Returns whether this node counts toward quorums, and may become the primary.
    pub(crate) fn is_voter(&self) -> bool {
        self.source.is_none() && self.lists.newest().voters().any(|voter| voter.name == self.node)
    }

    pub(crate) fn is_learner(&self, name: &str) -> bool {
        self.lists.newest().find(name).is_some_and(|member| member.is_learner)
    }

    /// Returns whether this node is configured as a member, but has been removed or not been added yet.
    pub(crate) fn is_excluded(&self) -> bool {
        self.source.is_none() && self.find(&self.node).is_none()
    }

    /// Returns the entry of a contact or of this node as it is listed, without any move.
    pub(crate) fn listed(&self, name: &str) -> Option<&ListedMember> {
        self.all_listed().find(|member| member.name == name)
    }

    /// Returns whether a process that has `peer_url` in its own configuration may have replaced `member`.
    /// Configured lists can differ between nodes on purpose, so only a change of that URL counts there.
    pub(crate) fn may_have_moved(&self, member: &RosterEntry, peer_url: &str) -> bool {
        let announced = self.addresses.announced.get(&member.name);
        let has_changed = announced.is_some_and(|announced| announced != peer_url);
        !peer_url.is_empty() && peer_url != member.peer_url && (has_changed || self.is_logged())
    }

    pub(super) fn set_lists(&mut self, lists: MemberLog) {
        self.lists = lists;
        self.update_entries();
    }

    pub(super) fn record_move(&mut self, Member { name, url, peer_url }: Member) {
        let Some(listed) = self.listed(&name) else { return };
        let from = listed.peer_url.clone();
        self.addresses.moves.insert(name, Move { from, url, peer_url });
        self.update_entries();
    }

    pub(super) fn record_announced(&mut self, name: &str, peer_url: &str) {
        self.addresses.announced.insert(name.to_owned(), peer_url.to_owned());
    }

    fn all_listed(&self) -> impl Iterator<Item = &ListedMember> {
        self.lists.newest().members.iter().chain(&self.committed().members).chain(&self.source)
    }

    fn update_entries(&mut self) {
        let mut addresses = std::mem::take(&mut self.addresses);
        addresses.announced.retain(|name, _| self.listed(name).is_some());
        addresses.moves.retain(|name, moved| {
            self.listed(name).is_some_and(|listed| {
                let is_corrected = listed.is_learner && moved.url != listed.url;
                listed.peer_url == moved.from && (moved.peer_url != moved.from || is_corrected)
            })
        });
        self.addresses = addresses;
        self.entries.clear();
        let listed: Vec<_> = self.all_listed().cloned().collect();
        for ListedMember { name, mut url, mut peer_url, is_learner, .. } in listed {
            if self.find(&name).is_some() {
                continue;
            }
            if let Some(moved) = self.addresses.moves.get(&name) {
                url.clone_from(&moved.url);
                peer_url.clone_from(&moved.peer_url);
            }
            let id = self.assign_id(&name);
            self.entries.push(RosterEntry { id, name, url, peer_url, is_learner });
        }
    }

    fn assign_id(&mut self, name: &str) -> MemberId {
        if let Some(known) = self.names.iter().position(|known| known == name) {
            return MemberId(known as u32);
        }
        self.names.push(name.to_owned());
        MemberId(self.names.len() as u32 - 1)
    }
}

#[cfg(test)]
mod tests {
    use replication::Index;

    use super::super::{configured_list, to_listed};
    use super::*;

    fn member(name: &str, peer_url: &str) -> Member {
        Member { name: name.to_owned(), url: String::new(), peer_url: peer_url.to_owned() }
    }

    fn roster_of_a() -> Roster {
        let list = configured_list(&["a", "b", "c"].map(|name| member(name, name)));
        Roster::new("a", None, MemberLog::new(list), Addresses::default())
    }

    #[test]
    fn removed_member_stops_voting_at_once_and_stays_contact_until_commit() {
        let mut roster = roster_of_a();
        let remaining = roster.find("c").unwrap().clone();
        let mut lists = roster.lists.clone();
        lists.append(Index(5), roster.committed().without("b"));
        roster.set_lists(lists.clone());
        assert_eq!(roster.other_voters().collect::<Vec<_>>(), [&remaining]);
        assert!(roster.find("b").is_some());
        lists.commit(Index(5));
        roster.set_lists(lists);
        assert_eq!(roster.contacts().collect::<Vec<_>>(), [&remaining]);
    }

    #[test]
    fn move_applies_until_list_has_another_address() {
        let mut roster = roster_of_a();
        roster.record_move(member("b", "found"));
        assert_eq!(roster.find("b").unwrap().peer_url, "found");
        let list = roster.committed().with(to_listed(&member("b", "logged")));
        roster.set_lists(MemberLog::new(list));
        assert_eq!(roster.find("b").unwrap().peer_url, "logged");
    }

    #[test]
    fn member_behind_configured_tunnel_has_not_moved() {
        let mut roster = roster_of_a();
        let entry = roster.find("b").unwrap().clone();
        assert!(!roster.may_have_moved(&entry, "direct"));
        roster.record_announced("b", "direct");
        assert!(!roster.may_have_moved(&entry, "direct"));
        assert!(roster.may_have_moved(&entry, "new"));
    }
}
