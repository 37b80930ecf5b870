//! The subscriptions of one broker and the interest of its peers, by pattern and queue group.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::grammar::is_inbox;
use super::trie::Trie;

/// Estimated memory of a subscription or of a peer's interest, without its pattern and group name.
/// It includes what the caller keeps for a subscription.
const ENTRY_BYTES: usize = 640;

/// Additional estimated memory of an entry in a queue group.
const GROUP_BYTES: usize = 768;

/// The caller's number for another broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerId(u64);

impl PeerId {
    #[must_use]
    pub const fn new(id: u64) -> Self {
        Self(id)
    }
}

/// The patterns that can match an inbox subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InboxRule {
    /// An inbox is a subject like any other.
    Public,
    /// Only a pattern that spells out the first two tokens matches.
    Private,
}

/// A subscription or a peer's interest that matches a subject.
#[derive(Debug)]
#[non_exhaustive]
pub enum Match<'a, T> {
    Local { group: Option<&'a str>, value: &'a T },
    Remote { group: Option<&'a str>, peer: PeerId, members: u32 },
}

/// The subscriptions of one broker that have the same pattern and queue group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InterestEntry<'a> {
    pub pattern: &'a str,
    pub group: Option<&'a str>,
    /// `None` for this broker.
    pub peer: Option<PeerId>,
    pub members: u32,
}

/// Maps a subject to the local subscriptions, each with a value `T`, and to the interested peers.
///
/// Every pattern must have passed [`check_pattern`](super::check_pattern). The index has no cache,
/// so a subject that occurs once costs as much as any other.
#[derive(Debug)]
pub struct Index<T> {
    trie: Trie<Subscribers<T>>,
    entry_bytes: usize,
}

/// The subscribers of one pattern.
#[derive(Debug)]
struct Subscribers<T> {
    plain: Members<T>,
    groups: BTreeMap<Box<str>, Members<T>>,
}

/// The subscribers of one pattern that are in the same queue group, or in none.
#[derive(Debug)]
struct Members<T> {
    local: BTreeMap<u64, T>,
    remote: Vec<RemoteMembers>,
}

#[derive(Debug)]
struct RemoteMembers {
    peer: PeerId,
    count: u32,
}

impl<T> Index<T> {
    /// Creates an empty index. A random `seed` keeps clients from choosing tokens whose hashes collide.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { trie: Trie::new(seed), entry_bytes: 0 }
    }

    /// Returns the estimated memory of the index. The caller enforces its limit.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.trie.bytes() + self.entry_bytes
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entry_bytes == 0
    }

    /// Adds the local subscription `key`. Returns the number of local subscriptions with this pattern
    /// and group.
    pub fn subscribe(&mut self, pattern: &str, group: Option<&str>, key: u64, value: T) -> u32 {
        let members = self.trie.entry(pattern).entry(group);
        if members.local.insert(key, value).is_none() {
            self.entry_bytes += entry_bytes(pattern, group);
        }
        members.local_count()
    }

    /// Removes the local subscription `key`. Returns the number of remaining local subscriptions
    /// with this pattern and group, or `None` if the subscription does not exist.
    pub fn unsubscribe(&mut self, pattern: &str, group: Option<&str>, key: u64) -> Option<u32> {
        self.remove(pattern, group, |members| {
            members.local.remove(&key)?;
            Some(members.local_count())
        })
    }

    /// Sets the number of a peer's subscriptions with this pattern and group, and returns the
    /// previous number. 0 removes the interest.
    pub fn set_remote(
        &mut self,
        pattern: &str,
        group: Option<&str>,
        peer: PeerId,
        count: u32,
    ) -> u32 {
        if count == 0 {
            let previous = self.remove(pattern, group, |members| {
                let position = members.remote.iter().position(|remote| remote.peer == peer)?;
                Some(members.remote.swap_remove(position).count)
            });
            return previous.unwrap_or(0);
        }
        let members = self.trie.entry(pattern).entry(group);
        if let Some(remote) = members.remote.iter_mut().find(|remote| remote.peer == peer) {
            return std::mem::replace(&mut remote.count, count);
        }
        members.remote.push(RemoteMembers { peer, count });
        self.entry_bytes += entry_bytes(pattern, group);
        0
    }

    /// Removes all interest of `peer`, and calls `removed` with the pattern of each entry.
    pub fn remove_peer(&mut self, peer: PeerId, mut removed: impl FnMut(&str)) {
        let mut entries = Vec::new();
        self.for_each_interest(|entry| {
            if entry.peer == Some(peer) {
                entries.push((entry.pattern.to_owned(), entry.group.map(str::to_owned)));
            }
            ControlFlow::Continue(())
        });
        for (pattern, group) in entries {
            self.set_remote(&pattern, group.as_deref(), peer, 0);
            removed(&pattern);
        }
    }

    /// Visits everything that matches `subject`. A peer or a group name occurs once per matching
    /// pattern, and the caller merges them.
    pub fn matches<'a>(
        &'a self,
        subject: &[u8],
        inboxes: InboxRule,
        mut visit: impl FnMut(Match<'a, T>),
    ) {
        let literal_tokens = if inboxes == InboxRule::Private && is_inbox(subject) { 2 } else { 0 };
        self.trie.matches(subject, literal_tokens, &mut |subscribers| {
            for (group, members) in subscribers.iter() {
                for value in members.local.values() {
                    visit(Match::Local { group, value });
                }
                for remote in &members.remote {
                    visit(Match::Remote { group, peer: remote.peer, members: remote.count });
                }
            }
        });
    }

    /// Visits the interest of this broker and of its peers, until `visit` breaks.
    pub fn for_each_interest(&self, mut visit: impl FnMut(InterestEntry<'_>) -> ControlFlow<()>) {
        let _ = self.trie.for_each(&mut |pattern, subscribers| {
            for (group, members) in subscribers.iter() {
                let local =
                    InterestEntry { pattern, group, peer: None, members: members.local_count() };
                if local.members > 0 {
                    visit(local)?;
                }
                for remote in &members.remote {
                    let peer = Some(remote.peer);
                    visit(InterestEntry { peer, members: remote.count, ..local })?;
                }
            }
            ControlFlow::Continue(())
        });
    }

    /// Lets `remove_entry` remove one entry, and then frees whatever has become empty.
    fn remove(
        &mut self,
        pattern: &str,
        group: Option<&str>,
        remove_entry: impl FnOnce(&mut Members<T>) -> Option<u32>,
    ) -> Option<u32> {
        let subscribers = self.trie.get_mut(pattern)?;
        let members = match group {
            Some(name) => subscribers.groups.get_mut(name)?,
            None => &mut subscribers.plain,
        };
        let count = remove_entry(members)?;
        if let Some(name) = group.filter(|_| members.is_empty()) {
            subscribers.groups.remove(name);
        }
        if subscribers.plain.is_empty() && subscribers.groups.is_empty() {
            self.trie.remove(pattern);
        }
        self.entry_bytes -= entry_bytes(pattern, group);
        Some(count)
    }
}

fn entry_bytes(pattern: &str, group: Option<&str>) -> usize {
    ENTRY_BYTES + pattern.len() + group.map_or(0, |name| GROUP_BYTES + 2 * name.len())
}

impl<T> Subscribers<T> {
    fn entry(&mut self, group: Option<&str>) -> &mut Members<T> {
        match group {
            Some(name) => self.groups.entry(name.into()).or_default(),
            None => &mut self.plain,
        }
    }

    fn iter(&self) -> impl Iterator<Item = (Option<&str>, &Members<T>)> {
        let groups = self.groups.iter().map(|(name, members)| (Some(&**name), members));
        std::iter::once((None, &self.plain)).chain(groups)
    }
}

impl<T> Default for Subscribers<T> {
    fn default() -> Self {
        Self { plain: Members::default(), groups: BTreeMap::new() }
    }
}

impl<T> Members<T> {
    fn is_empty(&self) -> bool {
        self.local.is_empty() && self.remote.is_empty()
    }

    fn local_count(&self) -> u32 {
        u32::try_from(self.local.len()).unwrap_or(u32::MAX)
    }
}

impl<T> Default for Members<T> {
    fn default() -> Self {
        Self { local: BTreeMap::new(), remote: Vec::new() }
    }
}
