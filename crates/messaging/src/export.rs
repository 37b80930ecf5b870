//! The state of one group as a backup stores it.
//!
//! An [`Export`] is encoded as a sequence of [`StatePart`]s. A restore concatenates them into an
//! ordinary snapshot, so neither side holds the whole encoding in memory.

use std::io::{self, Write};
use std::ops::RangeInclusive;

use bytes::Bytes;
use consensus::Index;
use serde::{Deserialize, Serialize};

use crate::ids::MessageId;
use crate::redrive_task::MoveTask;

/// Maximum size of a [`StatePart::Encoded`].
const PART_BYTES: usize = 256 << 10;
/// Minimum distance by which a restore or forced recovery advances a counter.
pub(crate) const ID_GAP: u64 = 1 << 32;

/// A part of a group's snapshot. The order of the variants is part of the backup format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatePart {
    /// Bytes that a restore copies unchanged.
    Encoded(Bytes),
    /// The id of a queue's next message.
    NextMessageId(MessageId),
    /// A queue's redrive tasks. The last one determines the id of the next.
    RedriveTasks(Vec<MoveTask>),
}

impl StatePart {
    /// The snapshot bytes of this part.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        let encoded = match self {
            Self::Encoded(bytes) => return bytes,
            Self::NextMessageId(next) => postcard::to_stdvec(&next),
            Self::RedriveTasks(tasks) => postcard::to_stdvec(&tasks),
        };
        encoded.expect("encoding state into a Vec cannot fail").into()
    }
}

type Encode = Box<dyn FnOnce(&mut PartWriter<'_>) -> io::Result<()> + Send>;

/// A frozen state of a group. It shares its memory with the state machine where it can.
pub struct Export {
    entries: Vec<RangeInclusive<Index>>,
    encode: Encode,
}

impl Export {
    pub(crate) fn new(
        entries: Vec<RangeInclusive<Index>>,
        encode: impl FnOnce(&mut PartWriter<'_>) -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self { entries, encode: Box::new(encode) }
    }

    /// The log entries that hold the messages of this state, ascending and disjoint.
    #[must_use]
    pub fn entries(&self) -> &[RangeInclusive<Index>] {
        &self.entries
    }

    /// Passes the parts to `sink` in order, and returns the [`entries`](Self::entries).
    ///
    /// # Errors
    ///
    /// Fails only if `sink` does.
    pub fn encode(
        self,
        sink: &mut dyn FnMut(StatePart) -> io::Result<()>,
    ) -> io::Result<Vec<RangeInclusive<Index>>> {
        let mut writer = PartWriter { buffer: Vec::new(), sink };
        (self.encode)(&mut writer)?;
        writer.emit_buffer()?;
        Ok(self.entries)
    }
}

/// Splits an encoding into parts.
pub(crate) struct PartWriter<'a> {
    buffer: Vec<u8>,
    sink: &'a mut dyn FnMut(StatePart) -> io::Result<()>,
}

impl PartWriter<'_> {
    pub(crate) fn serialize(&mut self, value: &impl Serialize) -> io::Result<()> {
        postcard::to_io(value, self).map(drop).map_err(io::Error::other)
    }

    pub(crate) fn emit(&mut self, part: StatePart) -> io::Result<()> {
        self.emit_buffer()?;
        (self.sink)(part)
    }

    fn emit_buffer(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        (self.sink)(StatePart::Encoded(std::mem::take(&mut self.buffer).into()))
    }
}

impl Write for PartWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == PART_BYTES {
            self.emit_buffer()?;
        }
        let len = bytes.len().min(PART_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
impl Export {
    /// The snapshot that a restore writes.
    pub(crate) fn restored(self) -> Vec<u8> {
        let mut snapshot = Vec::new();
        self.encode(&mut |part| snapshot.write_all(&part.into_bytes())).unwrap();
        snapshot
    }
}
