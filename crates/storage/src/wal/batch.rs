//! The buffer of the next batch. Records are encoded directly into it; their header checksums are
//! added when the target segment, and thus its salt, is known.

use super::format::{
    BATCH_OVERHEAD, Kind, RECORD_HEADER, RecordHeader, SECTOR, TRAILER_LEN, Trailer, chain, seal,
};

/// The end of the log, where the next batch starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// Offset in the segment.
    pub(crate) at: u64,
    /// The log sequence number (LSN) of the next batch.
    pub(crate) lsn: u64,
    /// Checksum of all record headers so far.
    pub(crate) chain: u32,
}

/// Records of one batch, back to back.
#[derive(Debug, Default)]
pub(crate) struct BatchBuffer {
    bytes: Vec<u8>,
}

impl BatchBuffer {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns an upper bound on the size of the finished batch.
    pub(crate) fn len_on_disk(&self) -> u64 {
        (self.bytes.len() + BATCH_OVERHEAD) as u64
    }

    /// Adds a record and returns its offset in the batch.
    pub(crate) fn push(&mut self, header: RecordHeader, payload: &[u8]) -> u32 {
        let at = u32::try_from(self.bytes.len()).expect("a batch is smaller than a segment");
        self.bytes.extend_from_slice(&header.of(payload).encode());
        self.bytes.extend_from_slice(payload);
        at
    }

    /// Seals all records with the segment's `salt` and adds the commit record. Returns the bytes to
    /// write and the position after them.
    pub(crate) fn finish(&mut self, salt: u32, from: Position) -> (&[u8], Position) {
        let mut chained = from.chain;
        let mut at = 0;
        while at < self.bytes.len() {
            let len = super::format::u32_at(&self.bytes, at + 4) as usize;
            seal(&mut self.bytes[at..at + RECORD_HEADER], salt);
            chained = chain(chained, &self.bytes[at..at + RECORD_HEADER]);
            at += RECORD_HEADER + len;
        }
        let end = (at + RECORD_HEADER + TRAILER_LEN).next_multiple_of(SECTOR as usize);
        let trailer = Trailer {
            lsn: from.lsn,
            bytes: u32::try_from(end).expect("a batch is smaller than a segment"),
            previous_chain: from.chain,
            chain: chained,
        };
        self.bytes.resize(end, 0);
        self.bytes[end - TRAILER_LEN..].copy_from_slice(&trailer.encode(salt));
        let commit =
            RecordHeader::new(Kind::Commit, 0, 0, from.lsn).of(&self.bytes[at + RECORD_HEADER..]);
        self.bytes[at..at + RECORD_HEADER].copy_from_slice(&commit.encode());
        seal(&mut self.bytes[at..at + RECORD_HEADER], salt);
        let next = Position { at: from.at + end as u64, lsn: from.lsn + 1, chain: chained };
        (&self.bytes, next)
    }

    /// Empties the buffer and shrinks its capacity to `keep` bytes.
    pub(crate) fn clear(&mut self, keep: usize) {
        self.bytes.clear();
        self.bytes.shrink_to(keep);
    }
}
