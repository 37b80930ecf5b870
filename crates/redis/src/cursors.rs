//! The cursors of scans, and the table of a node that maps them to names.
//!
//! A cursor is a number of at most 14 digits, because Lua formats no more. That is too short to
//! contain a name, so a scan in the order of names needs an entry in a [`CursorTable`]. The table is
//! bounded and belongs to one process, so an entry can be lost. The cursor itself therefore records
//! its [`Pass`], and the last pass needs no entry.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use replication::Position;

/// The low bits of a cursor, which are the number of an entry or a hash. The others are the pass.
pub(crate) const OFFSET_BITS: u32 = 44;
const OFFSET_LIMIT: u64 = 1 << OFFSET_BITS;
/// Maximum memory of the cursors that no client has continued yet.
const MAX_OPEN_CURSOR_BYTES: usize = 8 << 20;
/// The memory of an entry besides its name, with the unused slots of a B-tree node.
const ENTRY_BYTES: usize = 160;
/// The number of continued cursors that stay valid, for clients that retry a command.
const MAX_CONTINUED_CURSORS: usize = 1024;

/// One attempt of a scan to visit all names. A scan whose entry is lost starts the next pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    /// In the order of the names.
    First = 0,
    /// In the order of the names again. One lost entry, as in a failover, does not justify the cost
    /// of the last pass.
    Second = 1,
    /// In the order of the hashes of the names. Any node can continue it, but each step reads all
    /// names.
    ByHash = 2,
}

/// A cursor in its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) pass: Pass,
    /// The number of an entry, or in [`Pass::ByHash`] the lowest hash that remains to be visited.
    pub(crate) offset: u64,
}

impl Cursor {
    /// A number that no node issues has no entry, and so starts the scan again.
    pub(crate) const fn decode(number: u64) -> Self {
        let offset = number % OFFSET_LIMIT;
        match number / OFFSET_LIMIT {
            1 => Self { pass: Pass::Second, offset },
            2 => Self { pass: Pass::ByHash, offset },
            _ => Self { pass: Pass::First, offset: number },
        }
    }

    pub(crate) const fn encode(self) -> u64 {
        self.pass as u64 * OFFSET_LIMIT + self.offset
    }
}

/// The state of a pass in the order of the names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The last visited name, or `None` at the start.
    pub(crate) after: Option<Bytes>,
    /// The position of the log when the pass started.
    pub(crate) started_at: Option<Position>,
    /// The number of records in the latest consecutive pages that had only records written since
    /// `started_at`.
    pub(crate) recent_records: usize,
}

impl Progress {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.after.as_ref().map_or(0, Bytes::len)
    }
}

/// The progress of the scans on one node, by the numbers of their cursors.
///
/// A scan has one open cursor however long it is, so only scans that are unfinished at the same time
/// compete for the table. The oldest open cursor is evicted first.
pub(crate) struct CursorTable {
    next_number: u64,
    open: BTreeMap<u64, Progress>,
    open_bytes: usize,
    /// The cursors that a client has continued, oldest first.
    continued: VecDeque<(u64, Progress)>,
}

impl CursorTable {
    /// The random `seed` keeps a node from taking the cursor of another process for its own.
    pub(crate) const fn new(seed: u64) -> Self {
        // The numbers start in the lower half of their range, which leaves 2^43 before they wrap.
        let next_number = (seed >> (u64::BITS - OFFSET_BITS + 1)) + 1;
        Self { next_number, open: BTreeMap::new(), open_bytes: 0, continued: VecDeque::new() }
    }

    /// Stores `progress`, and returns the number of its entry, which is never 0.
    pub(crate) fn open(&mut self, progress: Progress) -> u64 {
        if self.next_number == OFFSET_LIMIT {
            *self = Self::new(0);
        }
        let number = self.next_number;
        self.next_number += 1;
        self.open_bytes += progress.bytes();
        self.open.insert(number, progress);
        while self.open_bytes > MAX_OPEN_CURSOR_BYTES
            && let Some((_, evicted)) = self.open.pop_first()
        {
            self.open_bytes -= evicted.bytes();
        }
        number
    }

    /// Returns the progress of a scan that a client continues, unless its entry is lost.
    pub(crate) fn resume(&mut self, number: u64) -> Option<Progress> {
        let Some(progress) = self.open.remove(&number) else {
            let (_, progress) = self.continued.iter().rfind(|(known, _)| *known == number)?;
            return Some(progress.clone());
        };
        self.open_bytes -= progress.bytes();
        if self.continued.len() == MAX_CONTINUED_CURSORS {
            self.continued.pop_front();
        }
        self.continued.push_back((number, progress.clone()));
        Some(progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MAX_KEY_BYTES;

    fn progress(name_len: usize) -> Progress {
        Progress { after: Some(vec![b'k'; name_len].into()), started_at: None, recent_records: 0 }
    }

    #[test]
    fn every_cursor_has_at_most_14_digits_and_survives_encoding() {
        for pass in [Pass::First, Pass::Second, Pass::ByHash] {
            let cursor = Cursor { pass, offset: OFFSET_LIMIT - 1 };
            assert!(cursor.encode() < 10_u64.pow(14));
            assert_eq!(Cursor::decode(cursor.encode()), cursor);
        }
    }

    #[test]
    fn abandoned_scans_stay_within_memory_limit() {
        let mut table = CursorTable::new(u64::MAX);
        let numbers = Vec::from_iter((0..10_000).map(|_| table.open(progress(MAX_KEY_BYTES))));
        let bytes: usize = table.open.values().map(Progress::bytes).sum();
        assert!(bytes <= MAX_OPEN_CURSOR_BYTES);
        assert_eq!(table.resume(numbers[0]), None);
        assert_eq!(table.resume(numbers[9_999]), Some(progress(MAX_KEY_BYTES)));
    }

    #[test]
    fn long_scan_evicts_no_other_scan_and_can_retry_its_latest_cursor() {
        let mut table = CursorTable::new(7);
        let waiting = table.open(progress(1));
        for _ in 0..10_000 {
            let number = table.open(progress(MAX_KEY_BYTES));
            assert!(table.resume(number).is_some());
            assert!(table.resume(number).is_some());
        }
        assert_eq!(table.continued.len(), MAX_CONTINUED_CURSORS);
        assert_eq!(table.resume(waiting), Some(progress(1)));
    }

    #[test]
    fn numbers_wrap_without_reaching_next_pass_or_zero() {
        let mut table = CursorTable { next_number: OFFSET_LIMIT - 1, ..CursorTable::new(0) };
        assert_eq!(table.open(progress(1)), OFFSET_LIMIT - 1);
        assert_eq!(table.open(progress(1)), 1);
    }
}
