//! The content of the broker's `Data` frames, version 1. Each frame is one record in postcard.
//!
//! ```text
//! base    = Base  group …  batch …            the catalog is the first group
//! group   = Group  State …  Retained …  Messages …
//! batch   = Batch  Entries …  Truncated …     the catalog's entries come first
//! ```

use std::ops::RangeInclusive;

use archive::Frame;
use bytes::Bytes;
use chassis::clock_file::Skew;
use consensus::{GroupId, Index};
use messaging::frame;
use serde::{Deserialize, Serialize};

/// The version of the records and of the cursor.
pub const FORMAT_VERSION: u32 = 1;

/// The order of the variants is part of the format. An empty payload stands for an entry that is not
/// a command.
#[derive(Debug, Serialize, Deserialize)]
pub enum Record {
    /// Starts a base, at about the Unix time `time_ms`.
    Base { version: u32, time_ms: u64 },
    /// Starts a group, whose state includes the entries up to `index`.
    Group { id: GroupId, index: Index },
    /// A piece of the group's snapshot.
    State(Bytes),
    /// Entries that the snapshot refers to, in ascending order.
    Retained(Vec<RangeInclusive<Index>>),
    /// Retained entries in ascending order. A reused part can also have entries that are no longer retained.
    Messages(Vec<(Index, Bytes)>),
    /// Starts a batch of changes.
    Batch(BatchClock),
    /// Consecutive entries that continue the log of a group.
    Entries { group: GroupId, first: Index, payloads: Vec<Bytes> },
    /// The entries of a deleted group after the Unix time `time_ms` may be lost. Release 0.3.0 rejects it.
    Truncated { group: GroupId, time_ms: u64 },
}

impl Record {
    /// Returns `None` if the bytes are not a record of this release.
    #[must_use]
    pub fn decode(data: &[u8]) -> Option<Self> {
        postcard::from_bytes(data).ok()
    }

    /// Encodes the record as a frame.
    pub(super) fn frame(&self) -> Bytes {
        let data = postcard::to_stdvec(self).expect("encoding a record into a Vec cannot fail");
        archive::encode(&Frame::Data(data.into()))
    }
}

/// Converts the stamps of one batch into the times by which a restore selects entries.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BatchClock {
    /// The time of the previous checkpoint.
    pub(super) after_ms: u64,
    /// The cluster time after the batch was read.
    pub(super) read_ms: u64,
    pub(super) skew_ms: i64,
}

impl BatchClock {
    /// Returns the Unix time of an entry. It counts as no earlier than the entries before it.
    ///
    /// An entry that was committed after a checkpoint counts as later than that, whatever its stamp. A
    /// stamp from a clock that is far ahead counts as the time of the batch.
    #[must_use]
    pub fn time_of(self, payload: &[u8]) -> u64 {
        let stamp = frame::stamp(payload).unwrap_or(0).min(self.read_ms);
        Skew::from_ms(self.skew_ms).to_wall(stamp).max(self.after_ms + 1)
    }
}

#[cfg(test)]
mod tests {
    use messaging::frame::Records;
    use messaging::queue::QueueCommand;

    use super::*;

    /// Existing archives contain these bytes.
    #[test]
    fn truncation_has_stable_encoding() {
        let record = Record::decode(&[7, 2, 9]);
        assert!(matches!(record, Some(Record::Truncated { group: GroupId(2), time_ms: 9 })));
    }

    #[test]
    fn entry_time_is_wall_time_between_previous_checkpoint_and_read() {
        let clock = BatchClock { after_ms: 1_000, read_ms: 7_000, skew_ms: 5_000 };
        for (stamp, expected) in [(6_500, 1_500), (6_000, 1_001), (5_100, 1_001), (90_000, 2_000)] {
            let payload = frame::encode(stamp, &QueueCommand::Purge, &Records::default());
            assert_eq!(clock.time_of(&payload), expected, "{stamp}");
        }
        assert_eq!(clock.time_of(&[]), 1_001);
    }
}
