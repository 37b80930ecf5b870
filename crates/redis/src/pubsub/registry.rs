//! The subscribers of one node, and the fan-out of a message to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::{EventFlags, Message, MessageKind, PubSubUpdate, Selector, Subscription};
use crate::glob;
use crate::keyspace::{Access, Context};
use crate::reply::Protocol;
use crate::resources::lock;

/// The ids of the subscribed connections, by channel or pattern. No set is empty.
type SubscriberIds = BTreeMap<Bytes, BTreeSet<u64>>;

struct Subscriber {
    context: Arc<Context>,
    subscriptions: BTreeSet<Subscription>,
    send: Box<dyn Fn(Bytes) -> bool + Send>,
}

#[derive(Default)]
struct Registry {
    subscribers: BTreeMap<u64, Subscriber>,
    /// Indexed by [`Selector`].
    tables: [SubscriberIds; 3],
}

impl Registry {
    const fn table(&self, selector: Selector) -> &SubscriberIds {
        &self.tables[selector as usize]
    }

    /// Returns the subscribers of the message's channel, and then those of each matching pattern.
    fn matches(&self, message: &Message) -> impl Iterator<Item = (Option<&[u8]>, &BTreeSet<u64>)> {
        let is_sharded = message.kind == MessageKind::Sharded;
        let selector = if is_sharded { Selector::ShardChannel } else { Selector::Channel };
        let by_channel = self.table(selector).get(&message.channel).map(|ids| (None, ids));
        let patterns = (!is_sharded).then(|| self.table(Selector::Pattern)).into_iter().flatten();
        let by_pattern = patterns
            .filter(|(pattern, _)| glob::matches(pattern, &message.channel))
            .map(|(pattern, ids)| (Some(&pattern[..]), ids));
        by_channel.into_iter().chain(by_pattern)
    }

    /// Returns those of the subscribers `ids` that may receive `message`.
    fn receivers(
        &self,
        ids: &BTreeSet<u64>,
        message: &Message,
    ) -> impl Iterator<Item = &Subscriber> {
        let subscribers = ids.iter().filter_map(|id| self.subscribers.get(id));
        subscribers.filter(|subscriber| subscriber.context.access.may_receive(message))
    }

    fn remove_from_table(&mut self, id: u64, subscription: &Subscription) {
        let table = &mut self.tables[subscription.selector as usize];
        let Some(ids) = table.get_mut(&subscription.name) else { return };
        ids.remove(&id);
        if ids.is_empty() {
            table.remove(&subscription.name);
        }
    }
}

/// The messages that were queued for subscribers.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Delivery {
    pub messages: u64,
    pub bytes: u64,
}

/// The numbers of a node's subscribers, and of the distinct names that they have subscribed to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PubSubCounts {
    pub subscribers: u64,
    pub channels: u64,
    pub patterns: u64,
    pub shard_channels: u64,
}

/// The Pub/Sub state of one node.
#[derive(Default)]
pub struct PubSub {
    registry: Mutex<Registry>,
    event_flags: AtomicU16,
}

impl PubSub {
    #[must_use]
    pub fn event_flags(&self) -> EventFlags {
        EventFlags(self.event_flags.load(Relaxed))
    }

    pub fn set_event_flags(&self, flags: EventFlags) {
        self.event_flags.store(flags.0, Relaxed);
    }

    /// Adds the new subscriptions of the connection `id`, and updates its protocol and permissions.
    ///
    /// `send` queues an encoded message without waiting. It returns false if the connection is closing.
    pub fn subscribe(
        &self,
        id: u64,
        update: &PubSubUpdate,
        send: impl Fn(Bytes) -> bool + Send + 'static,
    ) {
        let Registry { subscribers, tables } = &mut *lock(&self.registry);
        if update.added.is_empty() && !subscribers.contains_key(&id) {
            return;
        }
        let subscriber = subscribers.entry(id).or_insert_with(|| Subscriber {
            context: Arc::clone(&update.context),
            subscriptions: BTreeSet::new(),
            send: Box::new(send),
        });
        subscriber.context = Arc::clone(&update.context);
        for subscription in &update.added {
            let table = &mut tables[subscription.selector as usize];
            table.entry(subscription.name.clone()).or_default().insert(id);
            subscriber.subscriptions.insert(subscription.clone());
        }
    }

    /// Removes the subscriptions that the connection `id` has ended.
    pub fn unsubscribe(&self, id: u64, update: &PubSubUpdate) {
        let mut registry = lock(&self.registry);
        let Some(mut subscriber) = registry.subscribers.remove(&id) else { return };
        for subscription in &update.removed {
            subscriber.subscriptions.remove(subscription);
            registry.remove_from_table(id, subscription);
        }
        if !subscriber.subscriptions.is_empty() {
            registry.subscribers.insert(id, subscriber);
        }
    }

    /// Removes all subscriptions of the connection `id`.
    pub fn remove(&self, id: u64) {
        let mut registry = lock(&self.registry);
        let Some(subscriber) = registry.subscribers.remove(&id) else { return };
        for subscription in &subscriber.subscriptions {
            registry.remove_from_table(id, subscription);
        }
    }

    /// Queues `messages` for their subscribers, in order. The subscribers of one channel or pattern
    /// share one encoding per version of the protocol.
    pub fn deliver(&self, messages: &[Message]) -> Delivery {
        let registry = lock(&self.registry);
        let mut delivery = Delivery::default();
        for message in messages {
            for (pattern, ids) in registry.matches(message) {
                let mut encodings: [Option<Bytes>; 2] = Default::default();
                for subscriber in registry.receivers(ids, message) {
                    let protocol = subscriber.context.protocol;
                    let encoded = encodings[usize::from(protocol == Protocol::Resp3)]
                        .get_or_insert_with(|| message.encode(pattern, protocol).into());
                    if (subscriber.send)(encoded.clone()) {
                        delivery.messages += 1;
                        delivery.bytes += encoded.len() as u64;
                    }
                }
            }
        }
        delivery
    }

    #[must_use]
    pub fn counts(&self) -> PubSubCounts {
        let registry = lock(&self.registry);
        PubSubCounts {
            subscribers: registry.subscribers.len() as u64,
            channels: registry.table(Selector::Channel).len() as u64,
            patterns: registry.table(Selector::Pattern).len() as u64,
            shard_channels: registry.table(Selector::ShardChannel).len() as u64,
        }
    }

    /// Returns the number of subscriptions that would receive `message` now.
    pub(crate) fn count_receivers(&self, message: &Message) -> usize {
        let registry = lock(&self.registry);
        registry.matches(message).map(|(_, ids)| registry.receivers(ids, message).count()).sum()
    }

    pub(crate) fn count_subscribers(&self, selector: Selector, channel: &[u8]) -> usize {
        lock(&self.registry).table(selector).get(channel).map_or(0, BTreeSet::len)
    }

    /// Returns the channels or patterns that have subscribers, as far as `access` may see them.
    pub(crate) fn visible_names(&self, selector: Selector, access: &Access) -> Vec<Bytes> {
        let is_visible = |name: &&Bytes| match selector {
            Selector::Pattern => access.covers_pattern(name),
            Selector::Channel | Selector::ShardChannel => access.covers_channel(name),
        };
        lock(&self.registry).table(selector).keys().filter(is_visible).cloned().collect()
    }
}
