//! The routing table: the index, the owners of the inboxes, and the links to the other brokers.
//!
//! One lock protects all of it, so every link receives the changes of interest in the same order
//! in which the index has applied them.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use consensus::NodeId;
use messaging::live::{InboxRule, Index, Match, PeerId, inbox_id, is_inbox};

use super::batch::Flow;
use super::subscription::Subscriber;
use super::{Interest, Link};

pub(super) struct Table {
    index: Index<Arc<Subscriber>>,
    /// Former members of queue groups, which still take the messages that are in flight to them.
    withdrawn: Index<Arc<Subscriber>>,
    inboxes: InboxRule,
    /// The private inboxes that have a subscription on any broker, by their ID.
    owners: HashMap<Box<[u8]>, InboxOwner>,
    links: Vec<Arc<AttachedLink>>,
    /// The incoming streams whose interest is in the index.
    peers: Vec<(PeerId, NodeId)>,
    generation: u64,
    subscriptions: u64,
}

struct InboxOwner {
    token: u64,
    /// The number of entries in the index.
    entries: usize,
}

/// The outgoing stream to a broker.
pub(super) struct AttachedLink {
    pub(super) broker: NodeId,
    pub(super) link: Arc<dyn Link>,
    pub(super) flow: Flow,
}

impl Table {
    pub(super) fn new(inboxes: InboxRule) -> Self {
        Self {
            index: Index::new(rand::random()),
            withdrawn: Index::new(rand::random()),
            inboxes,
            owners: HashMap::new(),
            links: Vec::new(),
            peers: Vec::new(),
            generation: 1,
            subscriptions: 0,
        }
    }

    /// Returns a number that grows with each change that can affect a subject outside the inboxes.
    pub(super) const fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) const fn subscriptions(&self) -> u64 {
        self.subscriptions
    }

    pub(super) fn bytes(&self) -> usize {
        self.index.bytes() + self.withdrawn.bytes()
    }

    pub(super) const fn index(&self) -> &Index<Arc<Subscriber>> {
        &self.index
    }

    pub(super) fn matches<'a>(
        &'a self,
        subject: &[u8],
        visit: impl FnMut(Match<'a, Arc<Subscriber>>),
    ) {
        self.index.matches(subject, self.inboxes, visit);
    }

    pub(super) fn withdrawn_matches(&self, subject: &[u8], found: &mut Vec<Arc<Subscriber>>) {
        if self.withdrawn.is_empty() {
            return;
        }
        self.withdrawn.matches(subject, self.inboxes, |matched| {
            if let Match::Local { value, .. } = matched {
                found.push(value.clone());
            }
        });
    }

    /// Returns the token that owns the inbox of a subject or pattern.
    pub(super) fn inbox_owner(&self, subject: &[u8]) -> Option<u64> {
        Some(self.owners.get(inbox_id(subject)?)?.token)
    }

    pub(super) fn broker_of(&self, peer: PeerId) -> Option<NodeId> {
        self.peers.iter().find(|(id, _)| *id == peer).map(|(_, broker)| *broker)
    }

    pub(super) fn link_to(&self, peer: PeerId) -> Option<&Arc<AttachedLink>> {
        let broker = self.broker_of(peer)?;
        self.links.iter().find(|link| link.broker == broker)
    }

    pub(super) fn links(&self) -> &[Arc<AttachedLink>] {
        &self.links
    }

    /// Adds a subscription. If it is the first one of an inbox, `token` becomes the owner.
    pub(super) fn subscribe(&mut self, subscriber: &Arc<Subscriber>, token: u64) {
        let Subscriber { id, pattern, group, .. } = &**subscriber;
        let members = self.index.subscribe(pattern, group.as_deref(), *id, subscriber.clone());
        self.subscriptions += 1;
        self.retain_inbox(pattern, token);
        self.announce(subscriber, members);
    }

    /// Removes a subscription. Returns false if it had already ended.
    pub(super) fn unsubscribe(&mut self, subscriber: &Subscriber) -> bool {
        let Subscriber { id, pattern, group, .. } = subscriber;
        let Some(members) = self.index.unsubscribe(pattern, group.as_deref(), *id) else {
            let was_withdrawn = self.withdrawn.unsubscribe(pattern, None, *id).is_some();
            if was_withdrawn {
                self.invalidate(pattern);
            }
            return was_withdrawn;
        };
        self.subscriptions -= 1;
        self.announce(subscriber, members);
        self.release_inbox(pattern);
        true
    }

    pub(super) fn withdraw(&mut self, subscriber: &Arc<Subscriber>) {
        if self.unsubscribe(subscriber) && subscriber.group.is_some() {
            self.withdrawn.subscribe(&subscriber.pattern, None, subscriber.id, subscriber.clone());
        }
    }

    /// Sends all local interest to `attached`, which replaces any other link to its broker.
    pub(super) fn attach(&mut self, attached: &Arc<AttachedLink>) {
        self.index.for_each_interest(|entry| {
            if entry.peer.is_none() {
                attached.link.interest(&self.interest(entry.pattern, entry.group, entry.members));
            }
            ControlFlow::Continue(())
        });
        attached.link.wake();
        self.links.retain(|link| link.broker != attached.broker);
        self.links.push(attached.clone());
        self.generation += 1;
    }

    pub(super) fn detach(&mut self, attached: &Arc<AttachedLink>) {
        self.links.retain(|link| !Arc::ptr_eq(link, attached));
        self.generation += 1;
    }

    /// Adds an incoming stream, and forgets the interest of an earlier one from the same broker.
    pub(super) fn add_peer(&mut self, peer: PeerId, broker: NodeId) {
        if let Some((earlier, _)) = self.peers.iter().find(|(_, other)| *other == broker) {
            self.remove_peer(*earlier);
        }
        self.peers.push((peer, broker));
    }

    pub(super) fn remove_peer(&mut self, peer: PeerId) {
        if self.broker_of(peer).is_none() {
            return;
        }
        self.peers.retain(|(id, _)| *id != peer);
        self.index.remove_peer(peer, |pattern| release_inbox(&mut self.owners, pattern));
        self.generation += 1;
    }

    /// Applies a peer's interest, unless a newer stream has replaced `peer`.
    pub(super) fn set_remote(&mut self, peer: PeerId, interest: &Interest<'_>) {
        if self.broker_of(peer).is_none() {
            return;
        }
        let Interest { pattern, group, members, owner } = *interest;
        let previous = self.index.set_remote(pattern, group, peer, members);
        if previous == 0 && members > 0 {
            self.retain_inbox(pattern, owner);
        } else if previous > 0 && members == 0 {
            self.release_inbox(pattern);
        }
        self.invalidate(pattern);
    }

    fn announce(&mut self, subscriber: &Subscriber, members: u32) {
        self.invalidate(&subscriber.pattern);
        let interest = self.interest(&subscriber.pattern, subscriber.group.as_deref(), members);
        for attached in &self.links {
            attached.link.interest(&interest);
            attached.link.wake();
        }
    }

    fn interest<'a>(&self, pattern: &'a str, group: Option<&'a str>, members: u32) -> Interest<'a> {
        let owner = self.inbox_owner(pattern.as_bytes()).unwrap_or(0);
        Interest { pattern, group, members, owner }
    }

    /// The routes of inboxes are never cached, so a client that subscribes for each request does
    /// not invalidate the routes of other publishers.
    fn invalidate(&mut self, pattern: &str) {
        if !is_inbox(pattern.as_bytes()) {
            self.generation += 1;
        }
    }

    fn retain_inbox(&mut self, pattern: &str, token: u64) {
        if self.inboxes == InboxRule::Private
            && let Some(id) = inbox_id(pattern.as_bytes())
        {
            self.owners.entry(id.into()).or_insert(InboxOwner { token, entries: 0 }).entries += 1;
        }
    }

    fn release_inbox(&mut self, pattern: &str) {
        release_inbox(&mut self.owners, pattern);
    }
}

fn release_inbox(owners: &mut HashMap<Box<[u8]>, InboxOwner>, pattern: &str) {
    let Some(id) = inbox_id(pattern.as_bytes()) else { return };
    let Some(owner) = owners.get_mut(id) else { return };
    owner.entries -= 1;
    if owner.entries == 0 {
        owners.remove(id);
    }
}
