//! The framing of commands that cannot be variants of a state machine's released enum.
//!
//! Such an entry has a tag in place of the variant index, so that no state machine's own command decodes
//! from it. The command follows the tag.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::frame::{self, Decoded};
use crate::ids::Millis;

/// Identifies the entries of one type of command.
#[derive(Clone, Copy)]
pub(crate) struct EntryTag {
    pub(crate) tag: u8,
    /// The entry version that introduced the commands.
    pub(crate) version: u8,
}

#[derive(Serialize, Deserialize)]
struct Tagged<C> {
    /// The header of the entry stores it.
    #[serde(skip)]
    version: u8,
    tag: u8,
    command: C,
}

impl<C: Serialize> frame::Command for Tagged<C> {
    fn since(&self) -> u8 {
        self.version
    }
}

impl EntryTag {
    /// Encodes a log entry: the tag, the command and raw bytes.
    pub(crate) fn encode(self, stamp: Millis, command: &impl Serialize, body: &[u8]) -> Bytes {
        frame::encode_with(stamp, &Tagged { version: self.version, tag: self.tag, command }, body)
    }

    /// Returns true if `payload` has this tag.
    pub(crate) fn is_in(self, payload: &[u8]) -> bool {
        frame::needed(payload) >= u32::from(self.version)
            && frame::decode::<u8>(payload).is_ok_and(|decoded| decoded.command == self.tag)
    }

    /// Returns `None` for any other entry.
    pub(crate) fn decode<C: DeserializeOwned>(self, payload: &[u8]) -> Option<Decoded<C>> {
        if !self.is_in(payload) {
            return None;
        }
        let Decoded { stamp, command, records } = frame::decode::<Tagged<C>>(payload).ok()?;
        Some(Decoded { stamp, command: command.command, records })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: EntryTag = EntryTag { tag: 123, version: 10 };

    /// Existing logs contain this layout.
    #[test]
    fn entry_has_version_stamp_tag_command_and_body() {
        let payload = TAG.encode(1, &7_u8, b"x");
        assert_eq!(payload[..], [10, 1, 0, 0, 0, 0, 0, 0, 0, 123, 7, b'x']);
        assert_eq!(TAG.decode(&payload), Some(Decoded { stamp: 1, command: 7_u8, records: 11 }));
    }

    #[test]
    fn other_tag_or_earlier_version_is_not_decoded() {
        for other in [EntryTag { tag: 122, ..TAG }, EntryTag { version: 9, ..TAG }] {
            assert_eq!(TAG.decode::<u8>(&other.encode(1, &7_u8, &[])), None);
        }
    }
}
