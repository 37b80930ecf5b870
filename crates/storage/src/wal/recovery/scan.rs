//! Scans a segment to find its end, and tells a torn tail from corruption.
//!
//! A batch is written only after the fsync of the previous one. An invalid batch is therefore a
//! *torn tail* if nothing follows it and some of its sectors were never written; it was never
//! acknowledged. Anything else is *corruption*, and truncating there would lose acknowledged
//! entries. An idle log writes an empty batch after its last one, so only the last write of a busy
//! log can appear torn.
//!
//! **Invariant:** the result depends only on the bytes. The scan changes nothing; its caller acts
//! on the result.

use std::io;

use crate::mutants::{self, Mutant};
use crate::wal::batch::Position;
use crate::wal::format::{
    Kind, RECORD_HEADER, RecordHeader, SECTOR, SegmentHeader, TRAILER_LEN, Trailer, chain,
    sector_up,
};
use crate::wal::source::{Source, for_each_sector};

/// A record and its offset.
#[derive(Clone, Debug)]
pub(crate) struct ScannedRecord {
    pub(crate) header: RecordHeader,
    pub(crate) at: u64,
    /// Empty for entries, whose payloads stay on disk.
    pub(crate) payload: Vec<u8>,
}

/// A corrupt location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Corruption {
    pub(crate) at: u64,
    pub(crate) affects: Affected,
}

/// The groups that a corrupt location may have held records of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Affected {
    AnyGroup,
    Group(u64),
    NoGroup,
}

/// The result of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScanResult {
    /// The position after the last batch.
    pub(crate) end: Position,
    /// The end of the remains of a torn batch at `end`.
    pub(crate) torn_until: Option<u64>,
    pub(crate) corruption: Vec<Corruption>,
}

/// Scans the batches from `from` and calls `visit` with every intact record. `sealed` is the known
/// end of a sealed segment, or `None` for the newest one.
pub(crate) fn scan(
    source: &mut impl Source,
    header: &SegmentHeader,
    from: Position,
    sealed: Option<u64>,
    visit: &mut dyn FnMut(ScannedRecord),
) -> io::Result<ScanResult> {
    let mut scanned = ScanResult { end: from, torn_until: None, corruption: Vec::new() };
    let limit = sealed.unwrap_or(u64::MAX);
    while scanned.end.at < limit {
        let from = scanned.end;
        let batch_read = match read_batch(source, header.salt, from.at)? {
            BatchRead::Intact(batch) if batch.follows(from) => {
                scanned.end = batch.next();
                for record in batch.records {
                    visit(record);
                }
                continue;
            }
            invalid => invalid,
        };
        let lookahead = Lookahead::new(source, header.salt, from)?;
        let truncates_corruption = mutants::is(Mutant::DamageCut);
        let torn = truncates_corruption
            || (!lookahead.has_later_batch && batch_read.is_torn(source, header, &lookahead)?);
        if sealed.is_none() && torn {
            // A recycled segment has old bytes after its end, so only a header or a trailer of the
            // batch shows that a write was started there.
            let was_started = lookahead.expected_end.is_some() || batch_read.failed_at() > from.at;
            let has_remains =
                if header.zeroed { lookahead.data_end > from.at } else { was_started };
            scanned.torn_until = has_remains.then_some(lookahead.data_end);
            return Ok(scanned);
        }
        let mut corruption = batch_read.corruption();
        if lookahead.expected_is_empty || batch_read.is_empty_batch(from.at) {
            for found in &mut corruption {
                found.affects = Affected::NoGroup;
            }
        }
        scanned.corruption.extend(corruption);
        // Continue after the corruption, so that the other groups keep their entries.
        match batch_read {
            BatchRead::Corrupt(batch, _) if batch.follows(from) => {
                scanned.end = batch.next();
                for record in batch.records {
                    visit(record);
                }
            }
            _ => match lookahead.next {
                Some(next) => scanned.end = next,
                None => {
                    scanned.end.at = sealed.unwrap_or_else(|| lookahead.data_end.max(from.at));
                    break;
                }
            },
        }
    }
    if header.zeroed
        && let Some(end) = sealed
        && let Some(corruption) = find_non_zero(source, sector_up(end))?
    {
        scanned.corruption.push(corruption);
    }
    Ok(scanned)
}

/// Finds a non-zero byte in the unused space of a sealed segment.
fn find_non_zero(source: &mut impl Source, from: u64) -> io::Result<Option<Corruption>> {
    let mut found = None;
    for_each_sector(source, from, |at, sector| {
        if found.is_none() && !is_zero(sector) {
            found = Some(Corruption { at, affects: Affected::NoGroup });
        }
    })?;
    Ok(found)
}

/// The records of a batch whose commit record is intact.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) records: Vec<ScannedRecord>,
    trailer: Trailer,
    end: u64,
}

impl Batch {
    pub(crate) fn follows(&self, position: Position) -> bool {
        if mutants::is(Mutant::NoChainCheck) {
            return true;
        }
        self.trailer.lsn == position.lsn && self.trailer.previous_chain == position.chain
    }

    pub(crate) fn next(&self) -> Position {
        Position { at: self.end, lsn: self.trailer.lsn + 1, chain: self.trailer.chain }
    }
}

/// A record with an intact header and a corrupt payload.
#[derive(Debug)]
pub(crate) struct CorruptRecord {
    at: u64,
    /// The offset after the record.
    end: u64,
    affects: Affected,
}

/// The result of reading one batch.
#[derive(Debug)]
pub(crate) enum BatchRead {
    /// A batch whose checksums all match.
    Intact(Batch),
    /// A batch with corrupt payloads. The record headers are intact, so the affected groups are
    /// known. `records` has only the intact records.
    Corrupt(Batch, Vec<CorruptRecord>),
    /// The bytes in `at..end` are not a valid record.
    Broken { at: u64, end: u64 },
}

impl BatchRead {
    fn failed_at(&self) -> u64 {
        match self {
            Self::Intact(batch) => batch.end,
            Self::Corrupt(_, records) => records[0].at,
            Self::Broken { at, .. } => *at,
        }
    }

    fn corruption(&self) -> Vec<Corruption> {
        match self {
            Self::Intact(batch) => {
                let at = batch.end - u64::from(batch.trailer.bytes);
                vec![Corruption { at, affects: Affected::AnyGroup }]
            }
            Self::Corrupt(_, records) => records
                .iter()
                .map(|record| Corruption { at: record.at, affects: record.affects })
                .collect(),
            Self::Broken { at, .. } => vec![Corruption { at: *at, affects: Affected::AnyGroup }],
        }
    }

    /// Returns true if the invalid record is the commit record of an empty batch.
    fn is_empty_batch(&self, begin: u64) -> bool {
        matches!(self, Self::Broken { at, end } if *at == begin && *end == begin + SECTOR)
    }

    /// Returns true if a crash can explain the invalid batch, which requires an unwritten sector.
    ///
    /// In a zeroed segment, such a sector reads as zeros. In a recycled one, a torn write is ruled
    /// out only if each invalid range shares a sector with its intact header, or the batch is one
    /// sector.
    fn is_torn(
        &self,
        source: &mut impl Source,
        header: &SegmentHeader,
        lookahead: &Lookahead,
    ) -> io::Result<bool> {
        let failed = match self {
            // An intact batch that belongs elsewhere is not the result of a torn write.
            Self::Intact(_) => return Ok(false),
            Self::Corrupt(_, records) => {
                records.iter().map(|record| (record.at, record.end)).collect()
            }
            Self::Broken { at, end } => vec![(*at, *end)],
        };
        if !header.zeroed {
            let is_in_one_sector = |(from, to): &(u64, u64)| from / SECTOR == (to - 1) / SECTOR;
            let written = matches!(self, Self::Corrupt(..)) && failed.iter().all(is_in_one_sector);
            let is_one_sector =
                lookahead.expected_is_one_sector || self.is_empty_batch(lookahead.begin);
            return Ok(!written && !is_one_sector);
        }
        if lookahead.expected_end.is_none()
            && is_nearly_zero(source.get(lookahead.begin, SECTOR as usize)?)
        {
            return Ok(true);
        }
        for (from, to) in failed {
            // A written record header is never all zeros, even if it is corrupt.
            let unwritten = is_zero(source.get(from, RECORD_HEADER)?);
            if unwritten || to > lookahead.data_end || has_zero_sector(source, from, to)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Reads the batch at `from`, without checking that it continues the previous one.
pub(crate) fn read_batch(source: &mut impl Source, salt: u32, from: u64) -> io::Result<BatchRead> {
    let mut records = Vec::new();
    let mut corruption = Vec::new();
    let mut headers = Vec::new();
    let mut at = from;
    loop {
        let bytes = source.get(at, RECORD_HEADER)?;
        let Some(header) = RecordHeader::decode(bytes, salt) else {
            return Ok(BatchRead::Broken { at, end: at + RECORD_HEADER as u64 });
        };
        let end = at + header.size();
        if header.kind == Kind::Commit {
            let payload = source.get(at + RECORD_HEADER as u64, header.len as usize)?;
            let Some(trailer) = trailer_of(payload, &header, salt) else {
                return Ok(BatchRead::Broken { at, end });
            };
            let chained = headers.chunks(RECORD_HEADER).fold(trailer.previous_chain, chain);
            if chained != trailer.chain || end - from != u64::from(trailer.bytes) {
                return Ok(BatchRead::Broken { at, end });
            }
            if checksum::crc32c(payload) != header.payload_crc {
                corruption.push(CorruptRecord { at, end, affects: Affected::NoGroup });
            }
            let batch = Batch { records, trailer, end };
            return Ok(if corruption.is_empty() {
                BatchRead::Intact(batch)
            } else {
                BatchRead::Corrupt(batch, corruption)
            });
        }
        headers.extend_from_slice(bytes);
        let payload = source.get(at + RECORD_HEADER as u64, header.len as usize)?;
        if payload.len() < header.len as usize {
            return Ok(BatchRead::Broken { at, end });
        }
        if checksum::crc32c(payload) == header.payload_crc {
            let keep = if header.kind == Kind::Entry { &[] } else { payload };
            records.push(ScannedRecord { header, at, payload: keep.to_vec() });
        } else {
            let affects = match header.kind {
                Kind::Checkpoint | Kind::Install => Affected::AnyGroup,
                _ => Affected::Group(header.group),
            };
            corruption.push(CorruptRecord { at, end, affects });
        }
        at = end;
    }
}

/// The trailer at the end of a commit record's payload, if both agree.
fn trailer_of(payload: &[u8], header: &RecordHeader, salt: u32) -> Option<Trailer> {
    let at = payload.len().checked_sub(TRAILER_LEN)?;
    let trailer = Trailer::decode(&payload[at..], salt)?;
    (payload.len() == header.len as usize && trailer.lsn == header.index).then_some(trailer)
}

/// Compares with a block of zeros, which is much faster than a loop. Recovery checks all space
/// after the last batch.
fn is_zero(sector: &[u8]) -> bool {
    const ZEROS: [u8; SECTOR as usize] = [0; SECTOR as usize];
    *sector == ZEROS[..sector.len()]
}

/// Returns true for an unwritten sector with a few flipped bits. The first sector of a batch has at
/// least 8 non-zero bytes of checksums, record type and lengths.
fn is_nearly_zero(sector: &[u8]) -> bool {
    sector.iter().filter(|byte| **byte != 0).count() < 8
}

fn has_zero_sector(source: &mut impl Source, from: u64, to: u64) -> io::Result<bool> {
    let mut at = from / SECTOR * SECTOR;
    while at < to {
        if is_zero(source.get(at, SECTOR as usize)?) {
            return Ok(true);
        }
        at += SECTOR;
    }
    Ok(false)
}

/// The result of searching for trailers after an invalid batch.
struct Lookahead {
    /// The offset of the invalid batch.
    begin: u64,
    /// The offset after the last non-zero byte.
    data_end: u64,
    /// The end of the expected batch's trailer, if it was found.
    expected_end: Option<u64>,
    /// True if that trailer describes a batch of one sector, which cannot be torn.
    expected_is_one_sector: bool,
    expected_is_empty: bool,
    /// True if a later batch exists, which proves that the expected one was acknowledged.
    has_later_batch: bool,
    /// The position at which to resume: after the expected batch, or else at the next later one.
    next: Option<Position>,
}

impl Lookahead {
    fn new(source: &mut impl Source, salt: u32, from: Position) -> io::Result<Self> {
        let mut lookahead = Self {
            begin: from.at,
            data_end: from.at,
            expected_end: None,
            expected_is_one_sector: false,
            expected_is_empty: false,
            has_later_batch: false,
            next: None,
        };
        for_each_sector(source, from.at, |at, sector| {
            if is_zero(sector) {
                return;
            }
            let last = sector.iter().rposition(|byte| *byte != 0).unwrap_or(0);
            lookahead.data_end = at + last as u64 + 1;
            lookahead.check_trailer(at, sector, salt, from);
        })?;
        Ok(lookahead)
    }

    fn check_trailer(&mut self, at: u64, sector: &[u8], salt: u32, from: Position) {
        if sector.len() < SECTOR as usize {
            return;
        }
        let Some(trailer) = Trailer::decode(&sector[SECTOR as usize - TRAILER_LEN..], salt) else {
            return;
        };
        let end = at + SECTOR;
        let Trailer { lsn, bytes, previous_chain, chain } = trailer;
        if lsn < from.lsn {
            return;
        }
        self.has_later_batch |= lsn > from.lsn;
        if lsn == from.lsn {
            self.expected_end = Some(end);
            self.expected_is_one_sector = at == from.at && u64::from(bytes) == SECTOR;
            self.expected_is_empty = self.expected_is_one_sector && chain == previous_chain;
        }
        let start = end.saturating_sub(u64::from(bytes));
        // Resume at the start of a later batch, unless that is the offset that just failed.
        let next = if lsn > from.lsn && start > from.at {
            Position { at: start, lsn, chain: previous_chain }
        } else {
            Position { at: end, lsn: lsn + 1, chain }
        };
        if self.next.is_none() {
            self.next = Some(next);
        }
    }
}
