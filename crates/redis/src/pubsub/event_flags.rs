//! The value of `notify-keyspace-events`, and the messages for an event.
//!
//! <https://redis.io/docs/latest/develop/pubsub/keyspace-notifications/>

use std::fmt::{self, Write as _};
use std::str::FromStr;

use bytes::Bytes;

use super::{Message, MessageKind};
use crate::database::{database_of, database_prefix};
use crate::error::Error;

/// The letters in the order in which Redis prints them. A letter's index is its bit.
const LETTERS: &str = "g$lshzxetdnKEm";
/// The flags `g` to `d`, for which the letter `A` stands.
const ALL: u16 = (1 << 10) - 1;
/// The flag `K`.
const KEYSPACE: u16 = 1 << 11;
/// The flag `E`.
const KEYEVENT: u16 = 1 << 12;

/// A group of events that one letter turns on. Its value is the letter's bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u16)]
pub enum EventClass {
    /// The events of any type of key, such as `del` and `expire`.
    Generic = 1 << 0,
    String = 1 << 1,
    List = 1 << 2,
    Set = 1 << 3,
    Hash = 1 << 4,
    SortedSet = 1 << 5,
    Expired = 1 << 6,
    Evicted = 1 << 7,
    Stream = 1 << 8,
    New = 1 << 10,
    KeyMiss = 1 << 13,
}

/// The selected classes of events, and the kinds of channels on which they are published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventFlags(pub(super) u16);

impl EventFlags {
    /// Returns whether events are published on any kind of channel.
    #[must_use]
    pub const fn is_enabled(self) -> bool {
        self.0 & (KEYSPACE | KEYEVENT) != 0
    }

    /// Returns whether the events of `class` are published.
    #[must_use]
    pub const fn selects(self, class: EventClass) -> bool {
        self.is_enabled() && self.0 & class as u16 != 0
    }

    /// Appends the messages for an event of a key that is named as in the REST API.
    pub fn notify(
        self,
        class: EventClass,
        event: &'static str,
        key: &[u8],
        out: &mut Vec<Message>,
    ) {
        if self.selects(class)
            && let Some(database) = database_of(key)
        {
            let name = &key[database_prefix(database).len()..];
            out.extend(self.messages(event, database, name));
        }
    }

    /// Returns the messages for an event whose class is selected.
    pub(crate) fn messages(
        self,
        event: &'static str,
        database: u8,
        name: &[u8],
    ) -> impl Iterator<Item = Message> + use<> {
        let message = |kind: &str, subject: &[u8], payload: Bytes| {
            let mut channel = format!("__{kind}@{database}__:").into_bytes();
            channel.extend_from_slice(subject);
            Message::new(MessageKind::Notification, channel.into(), payload)
        };
        let by_key = (self.0 & KEYSPACE != 0).then(|| message("keyspace", name, event.into()));
        let by_event = (self.0 & KEYEVENT != 0)
            .then(|| message("keyevent", event.as_bytes(), Bytes::copy_from_slice(name)));
        by_key.into_iter().chain(by_event)
    }
}

impl FromStr for EventFlags {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mut bits = 0;
        for letter in text.chars() {
            bits |= match LETTERS.find(letter) {
                Some(index) => 1 << index,
                None if letter == 'A' => ALL,
                None => {
                    return Err(Error::new(
                        "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.",
                    ));
                }
            };
        }
        Ok(Self(bits))
    }
}

/// Unlike Redis 7.2, it also prints `n` after `A`, so that a client that adds a letter loses none.
impl fmt::Display for EventFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bits = self.0;
        if bits & ALL == ALL {
            f.write_char('A')?;
            bits &= !ALL;
        }
        for (index, letter) in LETTERS.char_indices() {
            if bits & (1 << index) != 0 {
                f.write_char(letter)?;
            }
        }
        Ok(())
    }
}
