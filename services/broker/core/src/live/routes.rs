//! The receivers of one subject, and a publisher's cache of them.

use std::ops::Range;
use std::sync::Arc;

use messaging::live::{Match, PeerId};
use rand::RngExt as _;

use super::Message;
use super::batch::Batch;
use super::subscription::Subscriber;
use super::table::{AttachedLink, Table};

/// The number of subjects whose routes a publisher caches.
const CACHED_ROUTES: usize = 8;

/// A route with more receivers is cached only until the end of its batch. That bounds the memory of
/// an idle publisher, and resolving it again costs less than one delivery to all of them.
const MAX_RETAINED_RECEIVERS: usize = 64;

/// The source of the messages that take a route.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    /// A client of this broker. The subscriptions of the client `except` are left out.
    Client { except: Option<u64> },
    /// Another broker, whose messages are never forwarded.
    Peer,
}

/// The receivers of one subject.
#[derive(Default)]
pub(super) struct Route {
    subject: Vec<u8>,
    /// The [generation](Table::generation) of the table that the route reflects.
    generation: u64,
    plain: Vec<Arc<Subscriber>>,
    links: Vec<RouteLink>,
    /// Sorted by name.
    groups: Vec<Group>,
    local_members: Vec<Arc<Subscriber>>,
    withdrawn_members: Vec<Arc<Subscriber>>,
}

struct RouteLink {
    peer: PeerId,
    link: Arc<AttachedLink>,
    has_plain_interest: bool,
    /// The positions of the groups for which the current message goes to this broker.
    chosen_groups: Vec<usize>,
}

/// The members of one queue group, of all matching patterns.
struct Group {
    name: Box<str>,
    /// A range of [`Route::local_members`].
    local: Range<usize>,
    remote: Vec<RemoteMembers>,
    members: usize,
}

#[derive(Clone, Copy)]
struct RemoteMembers {
    /// A position in [`Route::links`].
    link: usize,
    count: usize,
}

enum Member<'a> {
    Local(&'a Arc<Subscriber>),
    Remote(RemoteMembers),
}

impl Route {
    fn clear(&mut self) {
        self.plain.clear();
        self.links.clear();
        self.groups.clear();
        self.local_members.clear();
        self.withdrawn_members.clear();
    }

    /// Returns the number of receivers for which the route has allocated memory.
    fn capacity(&self) -> usize {
        self.plain.capacity()
            + self.groups.capacity()
            + self.local_members.capacity()
            + self.withdrawn_members.capacity()
    }

    fn resolve(&mut self, table: &Table, subject: &[u8], origin: Origin) {
        self.generation = table.generation();
        let mut members = Vec::new();
        table.matches(subject, |found| match (found, origin) {
            (Match::Local { value, .. }, Origin::Client { except })
                if except == Some(value.client) => {}
            (Match::Local { group: None, value }, _) => self.plain.push(value.clone()),
            (Match::Local { group: Some(name), value }, _) => {
                members.push((name, Member::Local(value)));
            }
            (Match::Remote { group, peer, members: count }, Origin::Client { .. }) => {
                let Some(link) = self.link_position(table, peer) else { return };
                let remote = RemoteMembers { link, count: count as usize };
                match group {
                    Some(name) => members.push((name, Member::Remote(remote))),
                    None => self.links[link].has_plain_interest = true,
                }
            }
            _ => {}
        });
        members.sort_by_key(|(name, _)| *name);
        for group in members.chunk_by(|a, b| a.0 == b.0) {
            self.add_group(group);
        }
        if matches!(origin, Origin::Peer) {
            table.withdrawn_matches(subject, &mut self.withdrawn_members);
        }
    }

    /// Returns the position of the link to `peer`, or `None` if no link leads to it.
    fn link_position(&mut self, table: &Table, peer: PeerId) -> Option<usize> {
        if let Some(position) = self.links.iter().position(|link| link.peer == peer) {
            return Some(position);
        }
        let link = table.link_to(peer)?.clone();
        self.links.push(RouteLink { peer, link, has_plain_interest: false, chosen_groups: vec![] });
        Some(self.links.len() - 1)
    }

    fn add_group(&mut self, members: &[(&str, Member<'_>)]) {
        let Some((name, _)) = members.first() else { return };
        let start = self.local_members.len();
        let mut remote = Vec::new();
        for (_, member) in members {
            match member {
                Member::Local(subscriber) => self.local_members.push(Arc::clone(subscriber)),
                Member::Remote(members) => remote.push(*members),
            }
        }
        let local = start..self.local_members.len();
        let members = local.len() + remote.iter().map(|remote| remote.count).sum::<usize>();
        self.groups.push(Group { name: (*name).into(), local, remote, members });
    }

    pub(super) const fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Delivers a client's message. Returns true if any receiver has taken it.
    #[inline]
    pub(super) fn publish(&mut self, batch: &mut Batch, message: &Message<'_>) -> bool {
        let mut is_taken = false;
        for subscriber in &self.plain {
            is_taken |= batch.deliver(subscriber, message);
        }
        for (position, group) in self.groups.iter().enumerate() {
            let mut link = group.draw_link();
            if link.is_none() {
                if group.deliver_locally(&self.local_members, batch, message) {
                    is_taken = true;
                } else {
                    link = group.remote.first().map(|remote| remote.link);
                }
            }
            if let Some(link) = link {
                self.links[link].chosen_groups.push(position);
            }
        }
        for link in &mut self.links {
            let name = |position: &usize| &*self.groups[*position].name;
            let is_forwarded = match link.chosen_groups.as_slice() {
                [] => link.has_plain_interest && batch.forward(&link.link, message, &[]),
                [only] => batch.forward(&link.link, message, &[name(only)]),
                several => {
                    let names: Vec<_> = several.iter().map(name).collect();
                    batch.forward(&link.link, message, &names)
                }
            };
            is_taken |= is_forwarded;
            for position in link.chosen_groups.drain(..).filter(|_| !is_forwarded) {
                is_taken |=
                    self.groups[position].deliver_locally(&self.local_members, batch, message);
            }
        }
        is_taken
    }

    /// Delivers another broker's message to the plain subscriptions and to one member of each of `groups`.
    #[inline]
    pub(super) fn deliver(&self, batch: &mut Batch, message: &Message<'_>, groups: &[&str]) {
        for subscriber in &self.plain {
            batch.deliver(subscriber, message);
        }
        for name in groups {
            let position = self.groups.binary_search_by_key(name, |group| &group.name);
            let is_taken = position.is_ok_and(|position| {
                self.groups[position].deliver_locally(&self.local_members, batch, message)
            });
            if !is_taken && !self.deliver_withdrawn(batch, message, name) {
                batch.counts.dropped += 1;
            }
        }
    }

    fn deliver_withdrawn(&self, batch: &mut Batch, message: &Message<'_>, group: &str) -> bool {
        let mut members = self.withdrawn_members.iter();
        members
            .any(|member| member.group.as_deref() == Some(group) && batch.deliver(member, message))
    }
}

impl Group {
    /// Draws a random member, so that each broker gets a share in proportion to its members. Returns
    /// the position of the link to it, or `None` for a local member.
    fn draw_link(&self) -> Option<usize> {
        if self.remote.is_empty() {
            return None;
        }
        let mut drawn = random_below(self.members);
        for remote in &self.remote {
            if drawn < remote.count {
                return Some(remote.link);
            }
            drawn -= remote.count;
        }
        None
    }

    /// Delivers to a random local member, or else to the next one that takes the message.
    fn deliver_locally(
        &self,
        local_members: &[Arc<Subscriber>],
        batch: &mut Batch,
        message: &Message<'_>,
    ) -> bool {
        let local = &local_members[self.local.clone()];
        let (before, after) = local.split_at(random_below(local.len()));
        after.iter().chain(before).any(|member| batch.deliver(member, message))
    }
}

fn random_below(count: usize) -> usize {
    if count > 1 { rand::rng().random_range(0..count) } else { 0 }
}

/// The routes of the subjects that one publisher has used last.
pub(super) struct Routes {
    origin: Origin,
    cached: Vec<Route>,
    /// The position that the next new subject replaces.
    victim: usize,
    /// The route of a subject that is not cached. It keeps its allocations.
    uncached: Route,
}

/// The position of a route in [`Routes`].
#[derive(Clone, Copy)]
pub(super) enum Slot {
    Cached(usize),
    Uncached,
}

impl Routes {
    pub(super) fn new(origin: Origin) -> Self {
        Self { origin, cached: Vec::new(), victim: 0, uncached: Route::default() }
    }

    /// Returns the slot of a cached subject. Its route may be outdated.
    #[inline]
    pub(super) fn find(&self, subject: &[u8]) -> Option<Slot> {
        self.cached.iter().position(|route| route.subject == subject).map(Slot::Cached)
    }

    /// Gives `subject` a slot in the cache.
    pub(super) fn insert(&mut self, subject: &[u8]) -> Slot {
        let position = self.victim;
        self.victim = (position + 1) % CACHED_ROUTES;
        if position == self.cached.len() {
            self.cached.push(Route::default());
        }
        let route = &mut self.cached[position];
        subject.clone_into(&mut route.subject);
        route.generation = 0;
        Slot::Cached(position)
    }

    /// Returns the current route of `subject`, whose slot is `slot`.
    #[inline]
    pub(super) fn get(&mut self, slot: Slot, batch: &Batch, subject: &[u8]) -> &mut Route {
        let route = match slot {
            Slot::Cached(position) => &mut self.cached[position],
            Slot::Uncached => &mut self.uncached,
        };
        if matches!(slot, Slot::Uncached) || route.generation != batch.hub.generation() {
            // Dropping the last reference to a sink must not happen under the lock.
            route.clear();
            route.resolve(&batch.hub.table(), subject, self.origin);
        }
        route
    }

    /// Releases the receivers that an idle publisher should not keep in memory.
    pub(super) fn trim(&mut self) {
        self.uncached.clear();
        for route in self.cached.iter_mut().chain([&mut self.uncached]) {
            if route.capacity() > MAX_RETAINED_RECEIVERS {
                *route = Route { subject: std::mem::take(&mut route.subject), ..Route::default() };
            }
        }
    }
}
