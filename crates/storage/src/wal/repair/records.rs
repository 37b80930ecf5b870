//! Reads the intact records of a damaged segment.
//!
//! After an invalid header, the reader searches for the next valid one. Header checksums are salted
//! per segment, so neither a payload nor the old content of a recycled file passes for a record.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use consensus::{Entry, Index, Term};

use crate::wal::format::{Kind, RECORD_HEADER, RecordHeader};
use crate::wal::index::state::OpenFile;
use crate::wal::read::ReadPlan;
use crate::wal::source::{FileSource, Source as _};

/// Bytes per step of the search for a header.
const SEARCH_BYTES: usize = 4096;

/// A cursor over the valid record headers of a segment.
pub(crate) struct Records {
    source: FileSource,
    salt: u32,
    /// The offset after the previous record.
    pub(crate) at: u64,
    limit: u64,
}

impl Records {
    pub(crate) fn new(open: &OpenFile, at: u64, limit: u64) -> io::Result<Self> {
        let source = FileSource::tolerant(Arc::clone(&open.file))?;
        Ok(Self { source, salt: open.salt, at, limit })
    }

    /// Returns the next valid header and its offset.
    pub(crate) fn next_header(&mut self) -> io::Result<Option<(RecordHeader, u64)>> {
        let salt = self.salt;
        while self.at < self.limit {
            let bytes = self.source.get(self.at, SEARCH_BYTES)?;
            if bytes.len() < RECORD_HEADER {
                break;
            }
            // Unused space is skipped without a search.
            if bytes != [0; SEARCH_BYTES] {
                for (window, at) in bytes.windows(RECORD_HEADER).zip(self.at..self.limit) {
                    if let Some(header) = decode_candidate(window, salt) {
                        self.at = at + header.size();
                        return Ok(Some((header, at)));
                    }
                }
            }
            // The next step overlaps this one, because a header may straddle them.
            self.at += (bytes.len() - RECORD_HEADER + 1) as u64;
        }
        Ok(None)
    }

    /// Returns the payload of the record at `at`, if it is intact.
    pub(crate) fn payload(&mut self, header: &RecordHeader, at: u64) -> io::Result<Option<&[u8]>> {
        let bytes = self.source.get(at + RECORD_HEADER as u64, header.len as usize)?;
        let is_complete = bytes.len() == header.len as usize;
        Ok((is_complete && checksum::crc32c(bytes) == header.payload_crc).then_some(bytes))
    }
}

/// Decodes the record header in `window`, if there is one.
fn decode_candidate(window: &[u8], salt: u32) -> Option<RecordHeader> {
    // The record type is not zero and the padding is, which saves most checksums.
    let record_type = window[12];
    let padding = window[14];
    if record_type == 0 || padding != 0 {
        return None;
    }
    RecordHeader::decode(window, salt)
}

impl ReadPlan {
    /// Calls `visit` with each wanted index and its entry, or `None` if that is unreadable. Stops
    /// and returns false when `visit` does.
    pub(crate) fn visit_damaged(
        &self,
        visit: &mut dyn FnMut(Index, Option<Entry>) -> io::Result<bool>,
    ) -> io::Result<bool> {
        let mut records = Records::new(&self.open, self.at, self.limit)?;
        let mut next = records.next_header()?;
        for wanted_index in self.wanted.iter().flat_map(|span| span.start..=span.end) {
            // Skip the records of other groups and of earlier entries.
            while next.is_some_and(|(header, _)| {
                header.kind != Kind::Entry
                    || header.group != self.group.0
                    || header.index < wanted_index
            }) {
                next = records.next_header()?;
            }
            let index = Index(wanted_index);
            let entry = match next.filter(|(header, _)| header.index == wanted_index) {
                Some((header, at)) => records.payload(&header, at)?.map(|payload| {
                    let payload = Bytes::copy_from_slice(payload);
                    Entry { term: Term(header.term), index, kind: header.entry_kind, payload }
                }),
                None => None,
            };
            if !visit(index, entry)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
