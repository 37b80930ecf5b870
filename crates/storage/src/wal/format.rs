//! The on-disk format of segment files. This module has no I/O and no state.
//!
//! ```text
//! hot:   header  header  checkpoint batch  checkpoint batch  batch  batch  …  zeros or old bytes
//! cold:  header  header  entry  entry  …  footer  trailer
//! batch: record  record  …  commit record (its payload: zeros up to the sector's end, trailer)
//! ```
//!
//! The header and the checkpoint are stored twice, because the rest is unreadable without them.
//! Batches are sector-aligned, so a torn write cannot corrupt the previous batch, and a trailer is
//! always at the end of a sector.
//!
//! **Invariant:** header checksums are seeded with the segment's random salt, so old bytes of a
//! recycled file and payloads that imitate records do not validate.
//!
//! **Invariant:** the chain checksum covers all record headers, which contain the payload
//! checksums, so it covers every byte without hashing payloads twice.

use checksum::{crc32c, crc32c_append};
use consensus::{Entry, EntryKind};

/// The unit that a disk writes atomically.
pub(crate) const SECTOR: u64 = 512;
/// Two header sectors.
pub(crate) const HEADERS_LEN: u64 = 2 * SECTOR;
/// Newest format this release writes and reads.
pub(crate) const VERSION: u32 = 1;
/// A flag in the version field: the checkpoint refers to [run tables](super::run_table). A release
/// that does not know the flag rejects the segment as too new.
const USES_RUN_TABLES: u32 = 1 << 16;
pub(crate) const RECORD_HEADER: usize = 40;
pub(crate) const TRAILER_LEN: usize = 32;
/// Maximum overhead of a batch: commit record, padding and trailer.
pub(crate) const BATCH_OVERHEAD: usize = RECORD_HEADER + TRAILER_LEN + SECTOR as usize;

const MAGIC: [u8; 8] = *b"QTWALSEG";
/// The end marker of a trailer. It has no zero byte, so a complete batch never ends in one.
const END: [u8; 8] = *b"QTCOMMIT";

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"))
}

/// The record type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// An entry: group, term, index, payload.
    Entry = 1,
    /// Term, vote (payload: one byte, then the node) and commit (the index field).
    HardState = 2,
    /// Drops entries from the index on.
    Truncate = 3,
    /// Entries up to the index are dead except the ranges in the payload.
    Compact = 4,
    /// Restarts the log at the index, after an entry of the term. The optional payload has the
    /// retained ranges and the backfill flag.
    Reset = 5,
    /// Removes the group.
    Remove = 6,
    /// Ends a batch.
    Commit = 7,
    /// The state of the log before the segment's first batch.
    Checkpoint = 8,
    /// Entries have moved to a cold segment.
    Install = 9,
    /// Index of a cold segment.
    Footer = 10,
    /// Ends a backfill.
    Filled = 11,
}

impl Kind {
    fn parse(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Entry,
            2 => Self::HardState,
            3 => Self::Truncate,
            4 => Self::Compact,
            5 => Self::Reset,
            6 => Self::Remove,
            7 => Self::Commit,
            8 => Self::Checkpoint,
            9 => Self::Install,
            10 => Self::Footer,
            11 => Self::Filled,
            _ => return None,
        })
    }
}

/// The fixed part of a record.
///
/// ```text
/// 0 crc of 4..40   4 payload length   8 payload crc   12 kind   13 kind of entry
/// 14 zero   16 group   24 term   32 index
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) kind: Kind,
    /// Zero unless the record is an entry.
    pub(crate) entry_kind: EntryKind,
    pub(crate) len: u32,
    pub(crate) payload_crc: u32,
    pub(crate) group: u64,
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl RecordHeader {
    pub(crate) fn new(kind: Kind, group: u64, term: u64, index: u64) -> Self {
        Self { kind, entry_kind: EntryKind::Command, len: 0, payload_crc: 0, group, term, index }
    }

    /// The header of an entry.
    pub(crate) fn entry(group: u64, entry: &Entry) -> Self {
        let header = Self::new(Kind::Entry, group, entry.term.0, entry.index.0);
        Self { entry_kind: entry.kind, ..header }
    }

    /// Sets the length and checksum of `payload`.
    pub(crate) fn of(mut self, payload: &[u8]) -> Self {
        self.len = u32::try_from(payload.len()).expect("a record is smaller than a segment");
        self.payload_crc = crc32c(payload);
        self
    }

    /// Encodes all fields but the header checksum, which [`seal`] adds.
    pub(crate) fn encode(&self) -> [u8; RECORD_HEADER] {
        let mut bytes = [0; RECORD_HEADER];
        bytes[4..8].copy_from_slice(&self.len.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.payload_crc.to_le_bytes());
        bytes[12] = self.kind as u8;
        bytes[13] = self.entry_kind as u8;
        bytes[16..24].copy_from_slice(&self.group.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.term.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.index.to_le_bytes());
        bytes
    }

    /// Decodes a header, or returns `None` if it is truncated or not valid under this salt.
    pub(crate) fn decode(bytes: &[u8], salt: u32) -> Option<Self> {
        if bytes.len() < RECORD_HEADER
            || u32_at(bytes, 0) != crc32c_append(salt, &bytes[4..RECORD_HEADER])
        {
            return None;
        }
        Some(Self {
            kind: Kind::parse(bytes[12])?,
            entry_kind: EntryKind::from_number(bytes[13])?,
            len: u32_at(bytes, 4),
            payload_crc: u32_at(bytes, 8),
            group: u64_at(bytes, 16),
            term: u64_at(bytes, 24),
            index: u64_at(bytes, 32),
        })
    }

    /// Returns the length of the header and payload together.
    pub(crate) fn size(&self) -> u64 {
        RECORD_HEADER as u64 + u64::from(self.len)
    }
}

/// Puts the checksum into an encoded record header.
pub(crate) fn seal(header: &mut [u8], salt: u32) {
    let crc = crc32c_append(salt, &header[4..RECORD_HEADER]);
    header[0..4].copy_from_slice(&crc.to_le_bytes());
}

/// Continues the chain with one sealed record header.
pub(crate) fn chain(previous: u32, header: &[u8]) -> u32 {
    crc32c_append(previous, &header[..RECORD_HEADER])
}

/// The last bytes of a batch. `lsn` counts batches; it never goes back.
///
/// ```text
/// 0 lsn   8 bytes of the batch   12 chain before   16 chain after   20 crc of 0..20   24 end mark
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub(crate) lsn: u64,
    /// The length of the whole batch.
    pub(crate) bytes: u32,
    pub(crate) previous_chain: u32,
    pub(crate) chain: u32,
}

impl Trailer {
    pub(crate) fn encode(&self, salt: u32) -> [u8; TRAILER_LEN] {
        let mut bytes = [0; TRAILER_LEN];
        bytes[0..8].copy_from_slice(&self.lsn.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.bytes.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.previous_chain.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.chain.to_le_bytes());
        let crc = crc32c_append(salt, &bytes[0..20]);
        bytes[20..24].copy_from_slice(&crc.to_le_bytes());
        bytes[24..32].copy_from_slice(&END);
        bytes
    }

    /// Returns the salt under which `bytes` are a valid trailer, by running the CRC backwards.
    pub(crate) fn salt_of(bytes: &[u8; TRAILER_LEN]) -> Option<u32> {
        const POLYNOMIAL: u32 = 0x82f6_3b78;
        let undo_bit =
            |crc: u32, _| if crc >> 31 == 1 { ((crc ^ POLYNOMIAL) << 1) | 1 } else { crc << 1 };
        let undo_byte = |crc, byte: &u8| (0..8).fold(crc, undo_bit) ^ u32::from(*byte);
        (bytes[24..] == END).then(|| !bytes[..20].iter().rfold(!u32_at(bytes, 20), undo_byte))
    }

    pub(crate) fn decode(bytes: &[u8], salt: u32) -> Option<Self> {
        let intact =
            *bytes.get(24..32)? == END && u32_at(bytes, 20) == crc32c_append(salt, &bytes[0..20]);
        intact.then(|| Self {
            lsn: u64_at(bytes, 0),
            bytes: u32_at(bytes, 8),
            previous_chain: u32_at(bytes, 12),
            chain: u32_at(bytes, 16),
        })
    }
}

/// The header of a segment file, which is stored twice.
///
/// ```text
/// 0 magic   8 version and flags   12 crc of the rest   16 cold   17 zeroed   20 salt
/// 24 number   32 first lsn   40 bytes of a checkpoint batch   44 chain so far
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// True for a cold segment, false for a hot one in arrival order.
    pub(crate) cold: bool,
    /// True if unwritten space reads as zeros. A recycled file still has its old content.
    pub(crate) zeroed: bool,
    /// True if the checkpoint refers to run tables.
    pub(crate) uses_run_tables: bool,
    /// Seeds the checksums of this file.
    pub(crate) salt: u32,
    /// Also the file's name. Higher is newer.
    pub(crate) number: u64,
    /// The lsn of the first checkpoint batch; the copy has the next one.
    pub(crate) first_lsn: u64,
    /// Length of each of the two checkpoint batches.
    pub(crate) checkpoint_bytes: u32,
    /// The chain checksum at the end of the previous segment.
    pub(crate) chain: u32,
}

/// The reason why a segment header was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadHeader {
    Corrupt,
    Version(u32),
}

impl SegmentHeader {
    const LEN: usize = 48;

    /// Encodes both copies.
    pub(crate) fn encode(&self) -> [u8; HEADERS_LEN as usize] {
        let mut header = [0; Self::LEN];
        header[0..8].copy_from_slice(&MAGIC);
        let flags = if self.uses_run_tables { USES_RUN_TABLES } else { 0 };
        header[8..12].copy_from_slice(&(VERSION | flags).to_le_bytes());
        header[16] = u8::from(self.cold);
        header[17] = u8::from(self.zeroed);
        header[20..24].copy_from_slice(&self.salt.to_le_bytes());
        header[24..32].copy_from_slice(&self.number.to_le_bytes());
        header[32..40].copy_from_slice(&self.first_lsn.to_le_bytes());
        header[40..44].copy_from_slice(&self.checkpoint_bytes.to_le_bytes());
        header[44..48].copy_from_slice(&self.chain.to_le_bytes());
        let crc = Self::crc(&header);
        header[12..16].copy_from_slice(&crc.to_le_bytes());
        let mut both = [0; HEADERS_LEN as usize];
        both[..Self::LEN].copy_from_slice(&header);
        both[SECTOR as usize..SECTOR as usize + Self::LEN].copy_from_slice(&header);
        both
    }

    /// Decodes the first intact copy in the first two sectors of a file.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, BadHeader> {
        let copy = |at: usize| bytes.get(at..at + Self::LEN).ok_or(BadHeader::Corrupt);
        match copy(0).and_then(Self::decode_one) {
            Err(BadHeader::Corrupt) => copy(SECTOR as usize).and_then(Self::decode_one),
            other => other,
        }
    }

    fn decode_one(bytes: &[u8]) -> Result<Self, BadHeader> {
        if bytes[0..8] != MAGIC || u32_at(bytes, 12) != Self::crc(bytes) {
            return Err(BadHeader::Corrupt);
        }
        let version = u32_at(bytes, 8);
        if version & !USES_RUN_TABLES > VERSION {
            return Err(BadHeader::Version(version));
        }
        Ok(Self {
            cold: bytes[16] == 1,
            zeroed: bytes[17] == 1,
            uses_run_tables: version & USES_RUN_TABLES != 0,
            salt: u32_at(bytes, 20),
            number: u64_at(bytes, 24),
            first_lsn: u64_at(bytes, 32),
            checkpoint_bytes: u32_at(bytes, 40),
            chain: u32_at(bytes, 44),
        })
    }

    /// Returns the checksum of the other fields. Its position is the same in every version, so an
    /// old release can tell a newer file from a corrupt one.
    fn crc(header: &[u8]) -> u32 {
        crc32c_append(crc32c(&header[0..12]), &header[16..Self::LEN])
    }

    /// Returns the offset of the first batch after the two checkpoints.
    pub(crate) fn data_start(&self) -> u64 {
        HEADERS_LEN + 2 * u64::from(self.checkpoint_bytes)
    }
}

/// Rounds up to a multiple of the sector size.
pub(crate) const fn sector_up(bytes: u64) -> u64 {
    bytes.next_multiple_of(SECTOR)
}

/// Returns the file name of a segment that the writer has appended to.
pub(crate) fn hot_file_name(number: u64) -> String {
    format!("{number:016x}.wal")
}

/// Returns the file name of a segment that a rewrite has created.
pub(crate) fn cold_file_name(number: u64) -> String {
    format!("{number:016x}.cold")
}

/// Returns the file name of a segment of either kind.
pub(crate) fn file_name(number: u64, cold: bool) -> String {
    if cold { cold_file_name(number) } else { hot_file_name(number) }
}

/// The parts of a segment's file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentName {
    pub(crate) number: u64,
    pub(crate) cold: bool,
}

/// Reverses [`file_name`]. Returns `None` for any other file.
pub(crate) fn parse_name(name: &str) -> Option<SegmentName> {
    let (digits, suffix) = name.split_once('.')?;
    let cold = match suffix {
        "wal" => false,
        "cold" => true,
        _ => return None,
    };
    if digits.len() != 16 {
        return None;
    }
    let number = u64::from_str_radix(digits, 16).ok()?;
    Some(SegmentName { number, cold })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: SegmentHeader = SegmentHeader {
        cold: false,
        zeroed: true,
        uses_run_tables: false,
        salt: 0x1234_5678,
        number: 9,
        first_lsn: 77,
        checkpoint_bytes: 512,
        chain: 5,
    };

    #[test]
    fn header_survives_one_corrupt_copy_but_not_two() {
        let good = HEADER.encode();
        assert_eq!(SegmentHeader::decode(&good), Ok(HEADER));
        for byte in 0..SegmentHeader::LEN {
            let mut bad = good;
            bad[byte] ^= 0x40;
            assert_eq!(SegmentHeader::decode(&bad), Ok(HEADER), "byte {byte}");
            bad[SECTOR as usize + byte] ^= 0x01;
            assert_eq!(SegmentHeader::decode(&bad), Err(BadHeader::Corrupt), "byte {byte}");
        }
    }

    #[test]
    fn record_with_other_salt_is_invalid() {
        let header = RecordHeader::new(Kind::Entry, 1, 2, 3).of(b"payload");
        let mut bytes = header.encode();
        seal(&mut bytes, 1);
        assert_eq!(RecordHeader::decode(&bytes, 1), Some(header));
        assert_eq!(RecordHeader::decode(&bytes, 2), None);
    }

    #[test]
    fn every_bit_flip_in_record_header_or_trailer_is_detected() {
        let mut record = RecordHeader::new(Kind::Entry, 1, 2, 3).of(b"payload").encode();
        seal(&mut record, 7);
        for bit in 0..RECORD_HEADER * 8 {
            let mut bad = record;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(RecordHeader::decode(&bad, 7), None, "bit {bit}");
        }
        let trailer = Trailer { lsn: 1, bytes: 512, previous_chain: 3, chain: 4 }.encode(7);
        for bit in 0..TRAILER_LEN * 8 {
            let mut bad = trailer;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Trailer::decode(&bad, 7), None, "bit {bit}");
        }
    }

    #[test]
    fn file_names_round_trip() {
        assert_eq!(
            parse_name(&cold_file_name(0x1f)),
            Some(SegmentName { number: 0x1f, cold: true })
        );
        assert_eq!(parse_name(&hot_file_name(3)), Some(SegmentName { number: 3, cold: false }));
        assert_eq!(parse_name("1.wal"), None);
        assert_eq!(parse_name("0000000000000001.spare"), None);
    }
}
