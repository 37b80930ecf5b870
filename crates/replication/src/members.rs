//! The member list in the log, with Raft's single-server changes (Ongaro's dissertation, §4.1).
//! This module is internal to Quartet.
//!
//! The list is one record outside the users' key space, so snapshots and digests cover it.
//!
//! **Invariant:** a node counts quorums by the newest list in its log, committed or not.
//! **Invariant:** a list differs from its predecessor by at most one voter, so their majorities overlap.
//! **Invariant:** a primary logs a list only after it has committed the predecessor and an entry of
//! its own epoch.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{Change, Command, Mutation};
use crate::mutants::internal::{self as mutants, InternalMutant};
use crate::{Index, Primary};

/// The key of the record, in [`Space::Slots`](crate::command::Space::Slots).
pub const KEY: &[u8] = b"hmembers";
/// Format version: the first byte of the record. A postcard encoding of the list follows.
const FORMAT: u8 = 1;

/// One node of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedMember {
    /// The node's name.
    pub name: String,
    /// Its URL for clients.
    pub url: String,
    /// Its URL for the other members.
    pub peer_url: String,
    /// It receives the log, but counts toward no quorum.
    pub is_learner: bool,
    /// The index of the entry that gave it these addresses; 0 if they were configured.
    pub since: Index,
}

impl ListedMember {
    /// Returns a configured voter.
    #[must_use]
    pub const fn voter(name: String, url: String, peer_url: String) -> Self {
        Self { name, url, peer_url, is_learner: false, since: Index::ZERO }
    }

    /// Returns this node as a learner that the entry at `since` adds.
    #[must_use]
    pub fn into_learner(self, since: Index) -> Self {
        Self { is_learner: true, since, ..self }
    }
}

/// One version of a group's members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberList {
    /// The number of changes. Version 0 is the configured list, which is in no log.
    pub version: u64,
    /// The voters and the learners.
    pub members: Vec<ListedMember>,
}

impl MemberList {
    /// Returns version 0.
    #[must_use]
    pub const fn configured(members: Vec<ListedMember>) -> Self {
        Self { version: 0, members }
    }

    /// Returns the next version, with the same members.
    #[must_use]
    pub fn into_next(self) -> Self {
        Self { version: self.version + 1, ..self }
    }

    /// Returns the member with this name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&ListedMember> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Iterates over the members that count toward quorums.
    pub fn voters(&self) -> impl Iterator<Item = &ListedMember> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Returns the next version, in which `member` is new or replaces the one with its name.
    #[must_use]
    pub fn with(&self, member: ListedMember) -> Self {
        let mut members = self.members.clone();
        match members.iter_mut().find(|listed| listed.name == member.name) {
            Some(listed) => *listed = member,
            None => members.push(member),
        }
        Self { version: self.version + 1, members }
    }

    /// Returns the next version, which lacks the member `name`.
    #[must_use]
    pub fn without(&self, name: &str) -> Self {
        let mut members = self.members.clone();
        members.retain(|member| member.name != name);
        Self { version: self.version + 1, members }
    }

    /// Returns the next version, in which `name` is a voter, or `None` unless it is a learner.
    #[must_use]
    pub fn with_promoted(&self, name: &str) -> Option<Self> {
        let learner = self.find(name).filter(|member| member.is_learner)?;
        Some(self.with(ListedMember { is_learner: false, ..learner.clone() }))
    }

    /// Returns the command that logs this list.
    #[must_use]
    pub fn command(&self) -> Command {
        let key = Bytes::from_static(KEY);
        let value = self.encode().into();
        let put = Change::Put { key, value, content_type: None, expires_at_ms: None };
        Command::Write { changes: vec![put] }
    }

    /// Returns the list that an entry with these mutations logs, if any.
    #[must_use]
    pub fn logged_by(mutations: &[Mutation]) -> Option<Self> {
        match mutations {
            [(key, Some(record))] if *key == KEY => Self::decode(&record.value),
            _ => None,
        }
    }

    fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![FORMAT]).expect("a member list is always serializable")
    }

    /// Decodes the value of the record.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        postcard::from_bytes(value.strip_prefix(&[FORMAT])?).ok()
    }
}

/// The lists that a node needs: the newest committed one, and its successor in the node's log.
///
/// Each method that takes an input returns whether the input has changed either.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberLog {
    committed: MemberList,
    /// The uncommitted list, with the index of its entry.
    pending: Option<(Index, MemberList)>,
}

impl MemberLog {
    /// Starts from a configured or committed list.
    #[must_use]
    pub const fn new(committed: MemberList) -> Self {
        Self { committed, pending: None }
    }

    /// Returns the list by which the node counts quorums.
    #[must_use]
    pub fn newest(&self) -> &MemberList {
        self.pending.as_ref().map_or(&self.committed, |(_, list)| list)
    }

    /// Returns the newest list that is known to be committed.
    #[must_use]
    pub const fn committed(&self) -> &MemberList {
        &self.committed
    }

    /// Records that the entry at `index` logs `list`, which proves that its predecessor is committed.
    pub fn append(&mut self, index: Index, list: MemberList) -> bool {
        if list.version <= self.committed.version {
            return false;
        }
        self.commit(index);
        self.pending = Some((index, list));
        true
    }

    /// Records the commit index.
    pub fn commit(&mut self, through: Index) -> bool {
        let Some((_, list)) = self.pending.take_if(|(index, _)| *index <= through) else {
            return false;
        };
        self.committed = list;
        true
    }

    /// Records that the log has dropped its entries after `last`.
    pub fn truncate(&mut self, last: Index) -> bool {
        self.pending.take_if(|(index, _)| *index > last).is_some()
    }

    /// Adopts a committed list from a snapshot or from another node, if it is newer.
    ///
    /// The list may be ahead of the log. A majority of its voters is then ahead too, so the node wins
    /// no election with it.
    pub fn learn(&mut self, list: MemberList) -> bool {
        if list.version <= self.committed.version {
            return false;
        }
        self.pending.take_if(|(_, pending)| pending.version <= list.version);
        self.committed = list;
        true
    }

    /// Returns whether `primary` may log the next list.
    ///
    /// Until its epoch has a committed entry, a member with another uncommitted list can still be
    /// elected. The majorities of two successors of one list need not overlap.
    #[must_use]
    pub fn may_change(&self, primary: &Primary) -> bool {
        let is_list_committed = self.pending.is_none() || mutants::is(InternalMutant::SecondChange);
        let is_epoch_committed = primary.epochs().at(primary.commit()) == Some(primary.epoch())
            || mutants::is(InternalMutant::ChangesTooEarly);
        is_list_committed && is_epoch_committed && primary.fenced_by().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Position;
    use crate::command::Space;

    fn member(name: &str) -> ListedMember {
        let url = format!("{name}:1");
        let peer_url = format!("{name}:2");
        ListedMember { name: name.to_owned(), url, peer_url, ..ListedMember::default() }
    }

    fn configured() -> MemberList {
        MemberList { version: 0, members: vec![member("a")] }
    }

    #[test]
    fn record_matches_fixture() {
        let list =
            configured().with(ListedMember { is_learner: true, since: Index(7), ..member("b") });
        assert_eq!(list.encode(), include_bytes!("../tests/fixtures/member-list-1"));
        assert_eq!(Space::Slots.key(b"members"), KEY);
        let mutations = list.command().mutations(Position::default());
        assert_eq!(MemberList::logged_by(&mutations), Some(list));
    }

    #[test]
    fn truncation_restores_previous_list() {
        let first = configured().with(member("b"));
        let mut log = MemberLog::new(configured());
        assert!(log.append(Index(3), first.clone()));
        assert!(log.append(Index(5), first.with(member("c"))));
        assert_eq!(log.newest().version, 2);
        assert!(!log.commit(Index(4)) && !log.truncate(Index(5)));
        assert!(log.truncate(Index(4)));
        assert_eq!(log, MemberLog::new(first));
    }

    #[test]
    fn learned_list_replaces_rival_and_outlasts_replay() {
        let committed = configured().with(member("b"));
        let mut log = MemberLog::new(configured());
        assert!(log.append(Index(3), configured().with(member("c"))));
        assert!(log.learn(committed.clone()));
        assert!(!log.append(Index(4), committed.clone()) && !log.learn(configured()));
        assert_eq!(log, MemberLog::new(committed));
    }
}
