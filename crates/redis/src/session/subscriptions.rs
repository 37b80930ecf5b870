//! The commands that start and end subscriptions, and the subscriptions of one connection.
//!
//! A command changes the session at once, and describes the change in a [`PubSubUpdate`] for the node.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::InMulti::AtExec;
use super::{LocalCommand, Node, Session};
use crate::arguments::Arguments;
use crate::arguments::Arity::AtLeast;
use crate::error::{Error, Result};
use crate::glob;
use crate::pubsub::Selector::{self, Channel, Pattern, ShardChannel};
use crate::pubsub::{Interest, Message, MessageKind, PubSubUpdate, Subscription, check_name};
use crate::reply::{Protocol, Reply};

/// Maximum memory of the subscriptions of one connection.
const MAX_SUBSCRIPTIONS_BYTES: usize = 64 << 20;
/// The memory of a subscription in the session and in the node's registry, besides its name.
const SUBSCRIPTION_BYTES: usize = 320;

/// `SUBSCRIBE name [name ...]` and `UNSUBSCRIBE [name ...]`, for each selector.
pub(super) const COMMANDS: &[LocalCommand] = &[
    LocalCommand { name: "subscribe", arity: AtLeast(1), in_multi: AtExec, run: subscribe },
    LocalCommand { name: "psubscribe", arity: AtLeast(1), in_multi: AtExec, run: subscribe },
    LocalCommand { name: "ssubscribe", arity: AtLeast(1), in_multi: AtExec, run: subscribe },
    LocalCommand { name: "unsubscribe", arity: AtLeast(0), in_multi: AtExec, run: unsubscribe },
    LocalCommand { name: "punsubscribe", arity: AtLeast(0), in_multi: AtExec, run: unsubscribe },
    LocalCommand { name: "sunsubscribe", arity: AtLeast(0), in_multi: AtExec, run: unsubscribe },
];

fn selector_of(command: &str) -> Selector {
    match command {
        "psubscribe" | "punsubscribe" => Pattern,
        "ssubscribe" | "sunsubscribe" => ShardChannel,
        _ => Channel,
    }
}

/// The subscriptions of one connection.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// The channels or patterns, indexed by [`Selector`].
    names: [BTreeMap<Bytes, Interest>; 3],
    /// The number of subscriptions with each interest. No count is 0.
    interests: BTreeMap<Interest, usize>,
    pub(super) bytes: usize,
}

impl Subscriptions {
    const fn names(&self, selector: Selector) -> &BTreeMap<Bytes, Interest> {
        &self.names[selector as usize]
    }

    pub(super) fn count(&self, selector: Selector) -> usize {
        self.names(selector).len()
    }

    pub(super) fn interest(&self) -> Interest {
        self.interests.last_key_value().map_or(Interest::Nothing, |(interest, _)| *interest)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.interests.is_empty()
    }

    fn insert(&mut self, subscription: &Subscription) {
        let Subscription { selector, name } = subscription;
        let interest = subscription.interest();
        if self.names[*selector as usize].insert(name.clone(), interest).is_none() {
            *self.interests.entry(interest).or_default() += 1;
            self.bytes += SUBSCRIPTION_BYTES + name.len();
        }
    }

    /// Returns false if the connection does not have the subscription.
    fn remove(&mut self, subscription: &Subscription) -> bool {
        let Subscription { selector, name } = subscription;
        let Some(interest) = self.names[*selector as usize].remove(name) else { return false };
        self.interests.entry(interest).and_modify(|count| *count -= 1);
        self.interests.retain(|_, count| *count > 0);
        self.bytes -= SUBSCRIPTION_BYTES + name.len();
        true
    }

    /// Returns the reply for one name of a command. Shard channels have a count of their own.
    fn confirmation(&self, command: &'static str, name: Option<Bytes>) -> Reply {
        let count = match selector_of(command) {
            ShardChannel => self.count(ShardChannel),
            Channel | Pattern => self.count(Channel) + self.count(Pattern),
        };
        Reply::Push(vec![Reply::Bulk(command.into()), name.into(), count.into()])
    }
}

/// Adds all subscriptions of a request, or none.
fn subscribe(session: &mut Session, _: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    let command = arguments.command();
    let selector = selector_of(command);
    let mut bytes = session.subscriptions.bytes;
    let mut requested = Vec::with_capacity(arguments.len());
    for name in arguments.rest() {
        check_name(name)?;
        // The argument may share the buffer of a much larger request.
        let subscription = Subscription { selector, name: Bytes::copy_from_slice(name) };
        // Every token may follow Sentinel's events.
        if subscription.interest() == Interest::Messages {
            session.context.access.check_subscribe(command, selector, name)?;
        }
        if !session.subscriptions.names(selector).contains_key(name) {
            bytes += SUBSCRIPTION_BYTES + name.len();
        }
        if bytes > MAX_SUBSCRIPTIONS_BYTES {
            return Err(Error::too_large("the subscriptions", MAX_SUBSCRIPTIONS_BYTES));
        }
        requested.push(subscription);
    }

    let mut confirmations = Vec::with_capacity(requested.len());
    for subscription in requested {
        session.subscriptions.insert(&subscription);
        let name = subscription.name.clone();
        confirmations.push(session.subscriptions.confirmation(command, Some(name)));
        session.pubsub_update().added.insert(subscription);
    }
    Ok(Reply::Several(confirmations))
}

/// Without arguments, it removes all subscriptions with the command's selector.
fn unsubscribe(session: &mut Session, _: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    let command = arguments.command();
    let selector = selector_of(command);
    let mut names = arguments.rest().to_vec();
    if names.is_empty() {
        names.extend(session.subscriptions.names(selector).keys().cloned());
    }
    if names.is_empty() {
        return Ok(session.subscriptions.confirmation(command, None));
    }
    let mut confirmations = Vec::with_capacity(names.len());
    for name in names {
        session.remove_subscription(Subscription { selector, name: name.clone() });
        confirmations.push(session.subscriptions.confirmation(command, Some(name)));
    }
    Ok(Reply::Several(confirmations))
}

/// Rejects a command that a RESP2 subscriber must not send.
pub(super) fn check_subscriber_command(command: &str) -> Result<()> {
    if command.ends_with("subscribe") || matches!(command, "ping" | "quit" | "reset") {
        return Ok(());
    }
    Err(Error::generic(format_args!(
        "Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context"
    )))
}

impl Session {
    /// RESP2 has no push type, so its subscribers cannot distinguish a reply from a message.
    pub(super) fn is_resp2_subscriber(&self) -> bool {
        !self.subscriptions.is_empty() && self.context.protocol == Protocol::Resp2
    }

    /// Returns the update of the running command.
    pub(super) fn pubsub_update(&mut self) -> &mut PubSubUpdate {
        self.pubsub_update.get_or_insert_default()
    }

    /// Returns the update of the command that has just run, if it has one.
    pub(super) fn take_pubsub_update(&mut self) -> Option<Box<PubSubUpdate>> {
        let mut update = self.pubsub_update.take()?;
        update.context.clone_from(&self.context);
        update.interest = self.subscriptions.interest();
        Some(update)
    }

    /// Makes the node apply a new protocol or token to the messages of this connection.
    pub(super) fn refresh_subscriber(&mut self) {
        if !self.subscriptions.is_empty() {
            self.pubsub_update();
        }
    }

    fn remove_subscription(&mut self, subscription: Subscription) {
        if self.subscriptions.remove(&subscription) {
            let update = self.pubsub_update();
            update.added.remove(&subscription);
            update.removed.insert(subscription);
        }
    }

    /// Removes all subscriptions, without confirmations.
    pub(super) fn clear_subscriptions(&mut self) {
        for selector in [Channel, Pattern, ShardChannel] {
            for name in Vec::from_iter(self.subscriptions.names(selector).keys().cloned()) {
                self.remove_subscription(Subscription { selector, name });
            }
        }
    }

    /// Appends an event of Sentinel to `out`, once for each subscription that selects `channel`.
    pub(super) fn deliver_event(&self, channel: &'static str, event: String, out: &mut Vec<u8>) {
        let message = Message::new(MessageKind::Regular, channel.into(), event.into());
        let protocol = self.context.protocol;
        if self.subscriptions.names(Channel).contains_key(&message.channel) {
            out.extend(message.encode(None, protocol));
        }
        for pattern in self.subscriptions.names(Pattern).keys() {
            if glob::matches(pattern, &message.channel) {
                out.extend(message.encode(Some(pattern), protocol));
            }
        }
    }
}
