//! A subscription, and the changes that a command makes to those of its connection.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::{EventFlags, sentinel_channels};
use crate::access::Context;

/// The way in which a subscription selects messages. Its value is an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Selector {
    Channel,
    Pattern,
    ShardChannel,
}

/// One channel or pattern of a subscriber.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscription {
    pub(crate) selector: Selector,
    pub(crate) name: Bytes,
}

/// The messages that subscriptions select. Of several subscriptions, the greatest value applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Interest {
    #[default]
    Nothing,
    /// Only Sentinel's events, which each node produces itself.
    SentinelEvents,
    /// A pattern such as `*`, which both Sentinel clients and applications use.
    Ambiguous,
    /// The messages of applications, or keyspace notifications.
    Messages,
}

impl Subscription {
    /// Returns the channel or the pattern.
    #[must_use]
    pub const fn name(&self) -> &Bytes {
        &self.name
    }

    #[must_use]
    pub fn is_pattern(&self) -> bool {
        self.selector == Selector::Pattern
    }

    pub(crate) fn interest(&self) -> Interest {
        match self.selector {
            Selector::Channel | Selector::Pattern if sentinel_channels::contains(&self.name) => {
                Interest::SentinelEvents
            }
            Selector::Pattern if sentinel_channels::is_matched_by(&self.name) => {
                Interest::Ambiguous
            }
            _ => Interest::Messages,
        }
    }
}

/// The changes that one command makes to Pub/Sub. Such a command is a batch of its own.
///
/// A subscriber must get no message before the confirmation of its subscription, and none after that
/// of its end. The caller therefore keeps this order:
///
/// 1. It calls [`PubSub::unsubscribe`](super::PubSub::unsubscribe).
/// 2. It sends the messages that are queued for the connection.
/// 3. It calls [`PubSub::subscribe`](super::PubSub::subscribe).
/// 4. It sends the reply, before any further message.
#[derive(Debug, Default)]
pub struct PubSubUpdate {
    pub(crate) added: BTreeSet<Subscription>,
    pub(crate) removed: BTreeSet<Subscription>,
    /// The connection's protocol and permissions after the command.
    pub(crate) context: Arc<Context>,
    pub(crate) interest: Interest,
    pub(crate) event_flags: Option<EventFlags>,
}

impl PubSubUpdate {
    pub fn added(&self) -> impl ExactSizeIterator<Item = &Subscription> {
        self.added.iter()
    }

    pub fn removed(&self) -> impl ExactSizeIterator<Item = &Subscription> {
        self.removed.iter()
    }

    /// Returns the interest of all subscriptions that the connection has after the command.
    #[must_use]
    pub const fn interest(&self) -> Interest {
        self.interest
    }

    /// Returns the value that `CONFIG SET` gives to `notify-keyspace-events` in the whole group.
    #[must_use]
    pub const fn event_flags(&self) -> Option<EventFlags> {
        self.event_flags
    }
}
