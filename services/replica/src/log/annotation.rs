//! The wall-clock time of a log entry and the destructive operation that it starts. Only continuous
//! backups read them.
//!
//! Layout: the postcard encoding of an [`Annotation`] follows the command, and usually takes 7 bytes. The
//! hash chain covers it. Every release ignores it when it applies the entry.

use bytes::Bytes;
use replication::command::Command;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Annotation {
    /// The primary's wall clock when it appended the entry.
    pub(crate) unix_ms: u64,
    pub(crate) deletion: Option<Deletion>,
}

/// An operation that deletes much data. Add variants only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Deletion {
    FlushAll,
    FlushDatabase(u8),
    Prefix(Bytes),
    /// One write that deletes many keys.
    Keys {
        common_prefix: Bytes,
        count: u64,
    },
    /// A large Redis collection or a stream, at this key.
    Collection(Bytes),
}

impl Annotation {
    /// Encodes `command` with this annotation.
    pub(crate) fn encode_after(&self, command: &Command) -> Bytes {
        let encoded = postcard::to_extend(self, Vec::from(command.encode()));
        encoded.expect("an annotation is always serializable").into()
    }

    /// Returns the annotation of an encoded command. The first entry of an epoch has none, and neither has
    /// an entry of a release before 0.3.0.
    pub(crate) fn of(encoded: &[u8]) -> Option<Self> {
        if let Some(annotation) = super::parts::encoded_annotation(encoded) {
            return postcard::from_bytes(annotation).ok();
        }
        let (_format, body) = super::edits::without_edits(encoded).split_first()?;
        let (_command, rest) = postcard::take_from_bytes::<Command>(body).ok()?;
        postcard::from_bytes(rest).ok()
    }
}

#[cfg(test)]
mod tests {
    use replication::Position;
    use replication::command::Change;

    use super::*;

    #[test]
    fn annotation_has_stable_encoding_and_leaves_command_unchanged() {
        let command = Command::Write { changes: vec![Change::Delete { key: "ka".into() }] };
        let plain = command.encode();
        assert_eq!(Annotation::of(&plain), None);
        let keys = Deletion::Keys { common_prefix: "a".into(), count: 9 };
        for (deletion, trailer) in [
            (None, &b"\x05\0"[..]),
            (Some(Deletion::FlushAll), b"\x05\x01\0"),
            (Some(Deletion::FlushDatabase(3)), b"\x05\x01\x01\x03"),
            (Some(Deletion::Prefix("a".into())), b"\x05\x01\x02\x01a"),
            (Some(keys), b"\x05\x01\x03\x01a\x09"),
            (Some(Deletion::Collection("a".into())), b"\x05\x01\x04\x01a"),
        ] {
            let annotation = Annotation { unix_ms: 5, deletion };
            let encoded = annotation.encode_after(&command);
            assert_eq!(encoded, [&plain[..], trailer].concat());
            assert_eq!(Command::decode(Position::default(), &encoded).unwrap(), command);
            assert_eq!(Annotation::of(&encoded), Some(annotation));
        }
    }
}
