//! Subscriptions to Sentinel's events.
//!
//! Only Sentinel's channels exist, so that an application that needs Pub/Sub fails visibly. A pattern
//! has its usual meaning, and selects every channel that it matches. It is rejected if it matches none
//! of Sentinel's events, because it could never deliver a message.

use bytes::Bytes;

use super::InMulti::Rejected;
use super::{LocalCommand, Node, Session};
use crate::arguments::Arguments;
use crate::arguments::Arity::AtLeast;
use crate::commands::unsupported::PUB_SUB;
use crate::error::{Error, Result};
use crate::glob;
use crate::reply::{Protocol, Reply};

const MAX_SUBSCRIPTIONS: usize = 64;
const MAX_CHANNEL_BYTES: usize = 64;
/// The names of Sentinel's events start with a sign, and so do most patterns for them.
const EVENT_PREFIXES: [&[u8]; 4] = [b"+", b"-", b"[-+]", b"[+-]"];
/// The events by which clients follow a group. A pattern such as `*` or `*down` may select them.
const EVENTS: [&str; 10] = [
    "+switch-master",
    "+slave",
    "+sentinel",
    "+sdown",
    "-sdown",
    "+odown",
    "-odown",
    "+failover-end",
    "+convert-to-slave",
    "+reset-master",
];
/// The channels of Sentinel without a sign. The first carries the announcements between Sentinels. Redis's
/// manual or Lettuce name the other events in this form.
const UNSIGNED_CHANNELS: [&str; 7] = [
    "__sentinel__:hello",
    "failover-end",
    "failover-end-for-timeout",
    "failover-state-send-slaveof-noone",
    "fix-slave-config",
    "no-good-slave",
    "selected-slave",
];

pub(super) const COMMANDS: &[LocalCommand] = &[
    LocalCommand { name: "subscribe", arity: AtLeast(1), in_multi: Rejected, run: subscribe },
    LocalCommand { name: "psubscribe", arity: AtLeast(1), in_multi: Rejected, run: psubscribe },
    LocalCommand { name: "unsubscribe", arity: AtLeast(0), in_multi: Rejected, run: unsubscribe },
    LocalCommand { name: "punsubscribe", arity: AtLeast(0), in_multi: Rejected, run: punsubscribe },
];

/// The way in which a subscription selects channels.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Selector {
    Channel,
    Pattern,
}

impl Selector {
    /// Returns whether the channel or pattern `name` selects a channel of Sentinel.
    fn selects_events(self, name: &[u8]) -> bool {
        if name.len() > MAX_CHANNEL_BYTES {
            return false;
        }
        let matches_event = || EVENTS.iter().any(|event| glob::matches(name, event.as_bytes()));
        EVENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || UNSIGNED_CHANNELS.iter().any(|channel| name == channel.as_bytes())
            || (self == Self::Pattern && matches_event())
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Subscription {
    selector: Selector,
    /// The channel or the pattern.
    name: Bytes,
}

/// `SUBSCRIBE channel [channel ...]`
fn subscribe(session: &mut Session, _: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    session.add_subscriptions(arguments, Selector::Channel)
}

/// `PSUBSCRIBE pattern [pattern ...]`
fn psubscribe(session: &mut Session, _: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    session.add_subscriptions(arguments, Selector::Pattern)
}

/// `UNSUBSCRIBE [channel ...]`
fn unsubscribe(session: &mut Session, _: &mut dyn Node, arguments: Arguments<'_>) -> Result<Reply> {
    session.remove_subscriptions(arguments, Selector::Channel)
}

/// `PUNSUBSCRIBE [pattern ...]`
fn punsubscribe(
    session: &mut Session,
    _: &mut dyn Node,
    arguments: Arguments<'_>,
) -> Result<Reply> {
    session.remove_subscriptions(arguments, Selector::Pattern)
}

/// Rejects a command that a RESP2 subscriber must not send.
pub(super) fn check_subscriber_command(command: &str) -> Result<()> {
    if command.ends_with("subscribe") || matches!(command, "ping" | "quit") {
        return Ok(());
    }
    Err(Error::generic(
        "only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT are allowed in this context",
    ))
}

impl Session {
    /// RESP2 has no push type, so its subscribers cannot distinguish a reply from a message.
    pub(super) fn is_resp2_subscriber(&self) -> bool {
        !self.subscriptions.is_empty() && self.context.protocol == Protocol::Resp2
    }

    fn add_subscriptions(&mut self, arguments: Arguments<'_>, selector: Selector) -> Result<Reply> {
        let names = arguments.rest();
        let are_events = names.iter().all(|name| selector.selects_events(name));
        if !are_events || self.subscriptions.len() + names.len() > MAX_SUBSCRIPTIONS {
            return Err(Error::generic(PUB_SUB));
        }
        let mut confirmations = Vec::with_capacity(names.len());
        for name in names {
            self.subscriptions.insert(Subscription { selector, name: name.clone() });
            confirmations.push(self.confirmation(arguments.command(), Some(name.clone())));
        }
        Ok(Reply::Several(confirmations))
    }

    pub(super) fn count_subscriptions(&self, selector: Selector) -> usize {
        self.subscriptions.iter().filter(|subscription| subscription.selector == selector).count()
    }

    /// Without arguments, it removes all subscriptions with `selector`.
    fn remove_subscriptions(
        &mut self,
        arguments: Arguments<'_>,
        selector: Selector,
    ) -> Result<Reply> {
        if arguments.len() > MAX_SUBSCRIPTIONS {
            return Err(Error::generic(PUB_SUB));
        }
        let mut names = arguments.rest().to_vec();
        if names.is_empty() {
            let all = self.subscriptions.iter().filter(|current| current.selector == selector);
            names.extend(all.map(|subscription| subscription.name.clone()));
        }
        if names.is_empty() {
            return Ok(self.confirmation(arguments.command(), None));
        }
        let mut confirmations = Vec::with_capacity(names.len());
        for name in names {
            self.subscriptions.remove(&Subscription { selector, name: name.clone() });
            confirmations.push(self.confirmation(arguments.command(), Some(name)));
        }
        Ok(Reply::Several(confirmations))
    }

    fn confirmation(&self, command: &str, name: Option<Bytes>) -> Reply {
        Reply::Push(vec![Reply::text(command), name.into(), self.subscriptions.len().into()])
    }

    /// Appends `message` to `out` once for each subscription that selects `channel`.
    pub(super) fn deliver(&self, channel: &str, message: &str, out: &mut Vec<u8>) {
        for Subscription { selector, name } in &self.subscriptions {
            let mut fields = match selector {
                Selector::Channel if name == channel => vec![Reply::text("message")],
                Selector::Pattern if glob::matches(name, channel.as_bytes()) => {
                    vec![Reply::text("pmessage"), Reply::Bulk(name.clone())]
                }
                _ => continue,
            };
            fields.extend([Reply::text(channel), Reply::text(message)]);
            Reply::Push(fields).encode(self.context.protocol, out);
        }
    }
}
