//! The subscribers of one node, and the fan-out of a message to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

use bytes::Bytes;
use mutex::Mutex;

use super::{EventFlags, Message, MessageKind, PubSubUpdate, Selector, Subscription};
use crate::access::{Access, Context};
use crate::glob;
use crate::reply::Protocol;

/// The part of a subscriber that a delivery needs. Each of its subscriptions has a copy, which saves a
/// lookup per message and subscriber.
#[derive(Clone)]
struct Receiver {
    context: Arc<Context>,
    send: Arc<dyn Fn(Bytes) -> bool + Send + Sync>,
}

/// The subscribers of one channel or pattern, by the id of their connection.
type Receivers = BTreeMap<u64, Receiver>;
/// The receivers of each channel or pattern that has any.
type Table = BTreeMap<Bytes, Receivers>;

struct Subscriber {
    receiver: Receiver,
    subscriptions: BTreeSet<Subscription>,
}

/// Returns those of `receivers` that may receive `message`.
fn permitted<'a>(
    receivers: &'a Receivers,
    message: &Message,
) -> impl Iterator<Item = &'a Receiver> {
    receivers.values().filter(|receiver| receiver.context.access.may_receive(message))
}

#[derive(Default)]
struct Registry {
    subscribers: BTreeMap<u64, Subscriber>,
    /// Indexed by [`Selector`].
    tables: [Table; 3],
}

impl Registry {
    const fn table(&self, selector: Selector) -> &Table {
        &self.tables[selector as usize]
    }

    /// Returns the subscribers of the message's channel, and then those of each matching pattern.
    fn matches(&self, message: &Message) -> impl Iterator<Item = (Option<&[u8]>, &Receivers)> {
        let is_sharded = message.kind == MessageKind::Sharded;
        let selector = if is_sharded { Selector::ShardChannel } else { Selector::Channel };
        let by_channel = self.table(selector).get(&message.channel).map(|found| (None, found));
        let patterns = (!is_sharded).then(|| self.table(Selector::Pattern)).into_iter().flatten();
        let by_pattern = patterns
            .filter(|(pattern, _)| glob::matches(pattern, &message.channel))
            .map(|(pattern, receivers)| (Some(&pattern[..]), receivers));
        by_channel.into_iter().chain(by_pattern)
    }

    fn remove_from_table(&mut self, id: u64, subscription: &Subscription) {
        let table = &mut self.tables[subscription.selector as usize];
        let Some(receivers) = table.get_mut(&subscription.name) else { return };
        receivers.remove(&id);
        if receivers.is_empty() {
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
        send: impl Fn(Bytes) -> bool + Send + Sync + 'static,
    ) {
        let Registry { subscribers, tables } = &mut *self.registry.lock();
        if update.added.is_empty() && !subscribers.contains_key(&id) {
            return;
        }
        let subscriber = subscribers.entry(id).or_insert_with(|| Subscriber {
            receiver: Receiver { context: Arc::clone(&update.context), send: Arc::new(send) },
            subscriptions: BTreeSet::new(),
        });
        let Subscriber { receiver, subscriptions } = subscriber;
        let has_new_context = !Arc::ptr_eq(&receiver.context, &update.context);
        receiver.context = Arc::clone(&update.context);
        let outdated = has_new_context.then_some(&*subscriptions).into_iter().flatten();
        for subscription in outdated.chain(&update.added) {
            let table = &mut tables[subscription.selector as usize];
            table.entry(subscription.name.clone()).or_default().insert(id, receiver.clone());
        }
        subscriptions.extend(update.added.iter().cloned());
    }

    /// Removes the subscriptions that the connection `id` has ended.
    pub fn unsubscribe(&self, id: u64, update: &PubSubUpdate) {
        let mut registry = self.registry.lock();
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
        let mut registry = self.registry.lock();
        let Some(subscriber) = registry.subscribers.remove(&id) else { return };
        for subscription in &subscriber.subscriptions {
            registry.remove_from_table(id, subscription);
        }
    }

    /// Queues `messages` for their subscribers, in order. The subscribers of one channel or pattern
    /// share one encoding per version of the protocol.
    pub fn deliver(&self, messages: &[Message]) -> Delivery {
        let registry = self.registry.lock();
        let mut delivery = Delivery::default();
        for message in messages {
            for (pattern, receivers) in registry.matches(message) {
                let mut encodings: [Option<Bytes>; 2] = Default::default();
                for receiver in permitted(receivers, message) {
                    let protocol = receiver.context.protocol;
                    let encoded = encodings[usize::from(protocol == Protocol::Resp3)]
                        .get_or_insert_with(|| message.encode(pattern, protocol).into());
                    if (receiver.send)(encoded.clone()) {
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
        let registry = self.registry.lock();
        PubSubCounts {
            subscribers: registry.subscribers.len() as u64,
            channels: registry.table(Selector::Channel).len() as u64,
            patterns: registry.table(Selector::Pattern).len() as u64,
            shard_channels: registry.table(Selector::ShardChannel).len() as u64,
        }
    }

    /// Returns the number of subscriptions that would receive `message` now.
    pub(crate) fn count_receivers(&self, message: &Message) -> usize {
        let registry = self.registry.lock();
        registry.matches(message).map(|(_, receivers)| permitted(receivers, message).count()).sum()
    }

    pub(crate) fn count_subscribers(&self, selector: Selector, channel: &[u8]) -> usize {
        self.registry.lock().table(selector).get(channel).map_or(0, Receivers::len)
    }

    /// Returns the channels or patterns that have subscribers, as far as `access` may see them.
    pub(crate) fn visible_names(&self, selector: Selector, access: &Access) -> Vec<Bytes> {
        let is_visible = |name: &&Bytes| match selector {
            Selector::Pattern => access.covers_pattern(name),
            Selector::Channel | Selector::ShardChannel => access.covers_channel(name),
        };
        self.registry.lock().table(selector).keys().filter(is_visible).cloned().collect()
    }
}
