//! Pub/Sub within one node: messages, subscribers, permissions and keyspace notifications.
//!
//! A command never delivers a message. It adds the message to the [`Output`](crate::Output) of its
//! batch, and the caller passes it to [`PubSub::deliver`] on every node once the batch's changes are
//! committed. The messages of a command that fails are discarded with its changes.

mod event_flags;
mod permissions;
mod registry;
pub(crate) mod sentinel_channels;
mod subscription;
#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use self::event_flags::{EventClass, EventFlags};
pub use self::registry::{Delivery, PubSub, PubSubCounts};
pub(crate) use self::subscription::Selector;
pub use self::subscription::{Interest, PubSubUpdate, Subscription};
use crate::error::{Error, Result};
use crate::reply::{Protocol, write_bulk, write_number};

/// Maximum size of a channel's name or of a pattern. It bounds the time of a match.
const MAX_CHANNEL_BYTES: usize = 2048;
/// Maximum size of the messages and notifications of one command, transaction or script.
pub(crate) const MAX_PUBLISHED_BYTES: usize = 32 << 20;

/// The command or event that has produced a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageKind {
    /// `PUBLISH`
    Regular,
    /// `SPUBLISH`, whose channels are a namespace of their own.
    Sharded,
    /// A keyspace notification, which subscribers receive like a regular message.
    Notification,
}

/// A message for the subscribers of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    pub kind: MessageKind,
    pub channel: Bytes,
    pub payload: Bytes,
}

impl Message {
    #[must_use]
    pub const fn new(kind: MessageKind, channel: Bytes, payload: Bytes) -> Self {
        Self { kind, channel, payload }
    }

    /// Returns its size in memory.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        size_of::<Self>() + self.channel.len() + self.payload.len()
    }

    /// Encodes the message for a subscriber of its channel, or of `pattern`.
    pub(crate) fn encode(&self, pattern: Option<&[u8]>, protocol: Protocol) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes() + pattern.map_or(0, <[u8]>::len));
        let marker = if protocol == Protocol::Resp3 { b'>' } else { b'*' };
        if let Some(pattern) = pattern {
            write_number(marker, 4, &mut out);
            write_bulk(b'$', b"pmessage", &mut out);
            write_bulk(b'$', pattern, &mut out);
        } else {
            let name = if self.kind == MessageKind::Sharded { "smessage" } else { "message" };
            write_number(marker, 3, &mut out);
            write_bulk(b'$', name.as_bytes(), &mut out);
        }
        write_bulk(b'$', &self.channel, &mut out);
        write_bulk(b'$', &self.payload, &mut out);
        out
    }
}

/// Fails if the name of a channel or a pattern is too long.
pub(crate) fn check_name(name: &[u8]) -> Result<()> {
    if name.len() > MAX_CHANNEL_BYTES {
        return Err(Error::generic(format_args!(
            "a channel or pattern must have at most {MAX_CHANNEL_BYTES} bytes"
        )));
    }
    Ok(())
}
