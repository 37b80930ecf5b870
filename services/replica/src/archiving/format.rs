//! The contents of the replica's `Data` frames and cursors, in the postcard format. Archives store them, so
//! add fields and variants only at the end.

use archive::lag::LaggingGroup;
use archive::{Checkpoint, Frame};
use bytes::Bytes;
use replication::command::Record;
use replication::{Epoch, Hash, Head};
use serde::{Deserialize, Serialize};

use crate::store::engine::Applied;

/// The name of the only part of a base. It also is the version of this format.
pub(super) const PART: &str = "store-v1";
/// Size of the records or entries in one frame. One of them may exceed it.
pub(super) const FRAME_BYTES: usize = 512 << 10;
/// A larger value is split. Every record that release 0.3.0 stores is smaller.
pub(super) const VALUE_PART_BYTES: usize = 16 << 20;

/// The content of a `Data` frame. The frames of different groups may be interleaved.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupData {
    pub(super) group: String,
    /// Group time minus wall-clock time. The expiry times in `content` are in group time.
    pub(super) skew_ms: i64,
    pub(super) content: Content,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Content {
    /// Starts the group's data in a base.
    Header {
        applied: Applied,
        /// The encoded slot table, in a sharded store.
        table: Option<Bytes>,
    },
    /// Stored records of a base.
    Records(Vec<(Bytes, Record)>),
    /// Ends the group's data in a base, with the number of its records.
    End { records: u64 },
    /// The committed entries that follow `after`. The reader recomputes the hash chain up to `last`.
    Entries { after: Head, entries: Vec<ArchivedEntry>, last: Hash },
    /// Leading bytes of the value of the group's next record in a base. Release 0.3.0 rejects it.
    ValuePart(Bytes),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ArchivedEntry {
    pub(super) epoch: Epoch,
    /// Unix time in milliseconds. It never decreases within a group's archive.
    pub(super) time_ms: u64,
    pub(super) command: Bytes,
}

impl GroupData {
    pub(super) fn into_frame(self) -> Frame {
        Frame::Data(encode(&self))
    }
}

/// The place at which an archive ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) groups: Vec<GroupCursor>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupCursor {
    pub(super) group: String,
    pub(super) history: Hash,
    pub(super) is_sharded: bool,
    /// Identifies the archive's pin on the log.
    pub(super) holder: u64,
    /// The last archived entry.
    pub(super) head: Head,
    /// The earliest time that a later entry gets. It keeps the promise of the checkpoint.
    pub(super) next_ms: u64,
}

impl GroupCursor {
    /// Returns the position as users write it. A sharded store has none.
    pub(super) fn position(&self) -> String {
        if self.is_sharded { String::new() } else { self.head.position.to_string() }
    }

    /// Returns the recovery point of the group.
    pub(super) const fn time_ms(&self) -> u64 {
        self.next_ms.saturating_sub(1)
    }

    /// Describes the group for a report of its lag.
    pub(super) fn lagging(&self) -> LaggingGroup {
        LaggingGroup::new(format!("group `{}`", self.group), Some(self.time_ms()))
    }

    pub(super) fn checkpoint(self) -> Checkpoint {
        let time_ms = self.time_ms();
        let position = self.position();
        Checkpoint::new(time_ms, position, Cursor { groups: vec![self] }.encode())
    }
}

impl Cursor {
    pub(super) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(super) fn decode(bytes: &[u8]) -> postcard::Result<Self> {
        postcard::from_bytes(bytes)
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_stdvec(value).expect("archived data is always serializable").into()
}

#[cfg(test)]
mod tests {
    use replication::{Index, Position};

    use super::*;

    #[test]
    fn cursor_and_entries_have_stable_encoding() {
        let head = Head { position: Position { epoch: Epoch(1), index: Index(2) }, hash: Hash(3) };
        let group = "g".to_owned();
        let cursor =
            GroupCursor { group, history: Hash(4), is_sharded: true, holder: 5, head, next_ms: 6 };
        assert_eq!(cursor.checkpoint().cursor, [1, 1, b'g', 4, 1, 5, 1, 2, 3, 6][..]);

        let entries = vec![ArchivedEntry { epoch: Epoch(7), time_ms: 8, command: "c".into() }];
        let content = Content::Entries { after: head, entries, last: Hash(9) };
        let data = GroupData { group: "g".to_owned(), skew_ms: 0, content };
        assert_eq!(encode(&data), [1, b'g', 0, 3, 1, 2, 3, 1, 7, 8, 1, b'c', 9][..]);
    }

    #[test]
    fn value_part_has_stable_encoding() {
        assert_eq!(encode(&Content::ValuePart("v".into())), [4, 1, b'v'][..]);
    }
}
