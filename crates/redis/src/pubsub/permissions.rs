//! Applies a token's roles and prefixes to channels.
//!
//! The prefixes apply to the name of a channel, and for a keyspace notification to the name of its key.
//!
//! **Invariant:** each delivery is checked. The checks of a subscription only give an early error to a
//! client that could never receive a message.

use super::{Message, Selector, sentinel_channels};
use crate::access::{Access, Role};
use crate::error::{Error, Result, excerpt};
use crate::glob;

const KEYSPACE: &[u8] = b"__keyspace@";
const KEYEVENT: &[u8] = b"__keyevent@";

/// Returns the name to which prefixes apply, or `None` if that is the payload of each message.
fn protected_name(channel: &[u8]) -> Option<&[u8]> {
    if after_database(channel, KEYEVENT).is_some() {
        return None;
    }
    Some(after_database(channel, KEYSPACE).unwrap_or(channel))
}

/// Returns the rest of a channel that starts like `__keyspace@0__:`.
fn after_database<'a>(channel: &'a [u8], start: &[u8]) -> Option<&'a [u8]> {
    let rest = channel.strip_prefix(start)?;
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    rest[digits..].strip_prefix(b"__:")
}

/// Returns whether any name has both prefixes.
fn overlaps(first: &[u8], second: &[u8]) -> bool {
    first.starts_with(second) || second.starts_with(first)
}

fn no_prefix(what: &str, name: &[u8]) -> Error {
    Error::fatal(format_args!("NOPERM the token has no prefix for the {what} '{}'", excerpt(name)))
}

impl Access {
    /// Returns whether the token is limited to prefixes.
    pub(crate) fn is_restricted(&self) -> bool {
        !self.prefixes.iter().any(|prefix| prefix.is_empty())
    }

    fn has_prefix_of(&self, name: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    fn covers_message(&self, message: &Message) -> bool {
        !self.is_restricted()
            || self.has_prefix_of(protected_name(&message.channel).unwrap_or(&message.payload))
    }

    /// Returns whether the token may subscribe to `channel`, and learn of its subscribers.
    pub(super) fn covers_channel(&self, channel: &[u8]) -> bool {
        protected_name(channel).is_none_or(|name| self.has_prefix_of(name))
    }

    /// Returns whether every channel that `pattern` matches is within the prefixes.
    pub(super) fn covers_pattern(&self, pattern: &[u8]) -> bool {
        protected_name(glob::literal_prefix(pattern)).is_some_and(|name| self.has_prefix_of(name))
            || !self.is_restricted()
    }

    /// Returns whether `pattern` may match a channel within the prefixes.
    fn overlaps_pattern(&self, pattern: &[u8]) -> bool {
        let literal = glob::literal_prefix(pattern);
        let start = match after_database(literal, KEYSPACE) {
            Some(key) => key,
            None if overlaps(literal, KEYSPACE) || overlaps(literal, KEYEVENT) => return true,
            None => literal,
        };
        self.prefixes.iter().any(|prefix| overlaps(start, prefix))
    }

    pub(super) fn may_receive(&self, message: &Message) -> bool {
        self.may_read && self.covers_message(message)
    }

    /// Fails unless the token may send `message` with `command`.
    pub(crate) fn check_publish(&self, command: &str, message: &Message) -> Result<()> {
        self.require(Role::Write, command)?;
        if sentinel_channels::contains(&message.channel) {
            return Err(Error::fatal(format_args!(
                "NOPERM the channel '{}' is reserved for the events of Sentinel",
                excerpt(&message.channel)
            )));
        }
        if !self.covers_message(message) {
            return Err(no_prefix("channel", &message.channel));
        }
        Ok(())
    }

    /// Fails unless the token may receive some messages of the channel or pattern `name`.
    pub(crate) fn check_subscribe(
        &self,
        command: &str,
        selector: Selector,
        name: &[u8],
    ) -> Result<()> {
        self.require(Role::Read, command)?;
        match selector {
            Selector::Pattern if self.overlaps_pattern(name) => Ok(()),
            Selector::Pattern => Err(no_prefix("pattern", name)),
            Selector::Channel | Selector::ShardChannel if self.covers_channel(name) => Ok(()),
            Selector::Channel | Selector::ShardChannel => Err(no_prefix("channel", name)),
        }
    }
}
