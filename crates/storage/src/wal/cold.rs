//! Cold segments: immutable and sorted by group and index, so that a replay reads sequentially.
//!
//! A footer lists every run with its sparse index, so recovery does not read the entries. It scans
//! them only if the footer is corrupt.

use std::io;

use consensus::{Entry, GroupId};

use super::codec::{Decoder, Encoder};
use super::format::{
    HEADERS_LEN, Kind, RECORD_HEADER, RecordHeader, SegmentHeader, TRAILER_LEN, Trailer, seal,
};
use super::index::runs::Run;
use super::source::Source;
use crate::file_system::File;

/// Size of the write buffer.
const BUFFER: usize = 1 << 20;
/// Bytes between two syncs. The log's own fsync can wait for one of them, so they must be short.
const SYNC_BYTES: u64 = 4 << 20;

/// Runs by group, as a footer lists them.
pub(crate) type Contents = Vec<(GroupId, Vec<Run>)>;

/// Writes a cold segment from front to back.
pub(crate) struct ColdWriter<'a> {
    file: &'a dyn File,
    header: SegmentHeader,
    buffer: Vec<u8>,
    /// The file offset of the buffer.
    at: u64,
    contents: Contents,
}

/// A cold segment that is complete and durable.
pub(crate) struct FinishedSegment {
    /// The offset of the footer.
    pub(crate) footer_at: u64,
    /// The length of the file.
    pub(crate) size: u64,
    pub(crate) contents: Contents,
}

impl<'a> ColdWriter<'a> {
    pub(crate) fn new(file: &'a dyn File, number: u64, salt: u32) -> Self {
        let header = SegmentHeader {
            cold: true,
            zeroed: false,
            uses_run_tables: false,
            salt,
            number,
            first_lsn: 0,
            checkpoint_bytes: 0,
            chain: 0,
        };
        Self { file, header, buffer: header.encode().to_vec(), at: 0, contents: Vec::new() }
    }

    /// Appends an entry. The caller must supply entries sorted by group and index.
    pub(crate) fn push(&mut self, group: GroupId, entry: &Entry) -> io::Result<()> {
        let header = RecordHeader::entry(group.0, entry);
        let at = self.record(header, &entry.payload)?;
        let size = (RECORD_HEADER + entry.payload.len()) as u64;
        index_entry(&mut self.contents, self.header.number, &header, at, size);
        Ok(())
    }

    fn record(&mut self, header: RecordHeader, payload: &[u8]) -> io::Result<u64> {
        if self.buffer.len() >= BUFFER {
            let before = self.at;
            self.write_out()?;
            if self.at / SYNC_BYTES > before / SYNC_BYTES {
                self.file.sync_data()?;
            }
        }
        let at = self.at + self.buffer.len() as u64;
        let mut header = header.of(payload).encode();
        seal(&mut header, self.header.salt);
        self.buffer.extend_from_slice(&header);
        self.buffer.extend_from_slice(payload);
        Ok(at)
    }

    fn write_out(&mut self) -> io::Result<()> {
        self.file.write_at(&self.buffer, self.at)?;
        self.at += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Omits a group from the footer because some of its entries were unreadable.
    pub(crate) fn drop_group(&mut self, group: GroupId) {
        self.contents.retain(|(listed, _)| *listed != group);
    }

    /// Writes the footer and syncs the file.
    pub(crate) fn finish(mut self) -> io::Result<FinishedSegment> {
        let payload = encode_footer(&self.contents);
        let header = RecordHeader::new(Kind::Footer, 0, 0, self.header.number);
        let at = self.record(header, &payload)?;
        let trailer = Trailer {
            lsn: self.header.number,
            bytes: u32::try_from(RECORD_HEADER + payload.len()).map_err(io::Error::other)?,
            previous_chain: 0,
            chain: 0,
        };
        self.buffer.extend_from_slice(&trailer.encode(self.header.salt));
        self.write_out()?;
        self.file.sync_data()?;
        Ok(FinishedSegment { footer_at: at, size: self.at, contents: self.contents })
    }
}

/// Adds the entry record at offset `at` to the last run, or starts a run for a new group or term.
fn index_entry(contents: &mut Contents, segment: u64, record: &RecordHeader, at: u64, size: u64) {
    let group = GroupId(record.group);
    if contents.last().is_none_or(|(last, _)| *last != group) {
        contents.push((group, Vec::new()));
    }
    let (_, runs) = contents.last_mut().expect("just pushed");
    if runs.last().is_none_or(|run| run.term != record.term) {
        runs.push(Run::new(record.term, segment, record.index));
    }
    runs.last_mut().expect("just pushed").add(record.index, at, size);
}

pub(crate) fn encode_footer(contents: &Contents) -> Vec<u8> {
    let mut encoder = Encoder::default();
    encoder.list(contents, |encoder, (group, runs)| {
        encoder.number(group.0);
        encoder.list(runs, |encoder, run| {
            encoder.run(run);
            encoder.points(&run.points);
        });
    });
    encoder.into_bytes()
}

pub(crate) fn decode_footer(payload: &[u8]) -> Option<Contents> {
    let mut decoder = Decoder::new(payload);
    decoder.list(|decoder| {
        let group = GroupId(decoder.number()?);
        let runs = decoder.list(|decoder| {
            let mut run = decoder.run()?;
            run.points = decoder.points()?;
            Some(run)
        })?;
        Some((group, runs))
    })
}

/// Reads the footer, or returns `None` if it is corrupt.
pub(crate) fn read_footer(
    source: &mut impl Source,
    header: &SegmentHeader,
) -> io::Result<Option<Contents>> {
    let Some(trailer_at) = source.size().checked_sub(TRAILER_LEN as u64) else { return Ok(None) };
    let trailer = Trailer::decode(source.get(trailer_at, TRAILER_LEN)?, header.salt);
    let Some(trailer) = trailer.filter(|trailer| trailer.lsn == header.number) else {
        return Ok(None);
    };
    let Some(at) = trailer_at.checked_sub(u64::from(trailer.bytes)) else { return Ok(None) };
    let record = source.get(at, trailer.bytes as usize)?;
    let Some((head, payload)) = record.split_at_checked(RECORD_HEADER) else { return Ok(None) };
    let Some(head) = RecordHeader::decode(head, header.salt) else { return Ok(None) };
    let intact = head.kind == Kind::Footer
        && head.len as usize == payload.len()
        && head.payload_crc == checksum::crc32c(payload);
    Ok(if intact { decode_footer(payload) } else { None })
}

/// Rebuilds the runs by scanning the entries. Stops at a corrupt header and also returns its
/// offset.
pub(crate) fn read_entries(
    source: &mut impl Source,
    header: &SegmentHeader,
    end: u64,
) -> io::Result<(Contents, Option<u64>)> {
    let mut contents: Contents = Vec::new();
    let mut at = HEADERS_LEN;
    while at < end {
        let decoded = RecordHeader::decode(source.get(at, RECORD_HEADER)?, header.salt);
        let Some(record) = decoded.filter(|record| record.kind == Kind::Entry) else {
            return Ok((contents, Some(at)));
        };
        index_entry(&mut contents, header.number, &record, at, record.size());
        at += record.size();
    }
    Ok((contents, None))
}
