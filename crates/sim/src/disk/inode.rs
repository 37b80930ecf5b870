//! A simulated file: its visible contents, its durable contents and the unsynced changes between
//! them.

use super::SECTOR;
use super::contents::Contents;
use crate::rng::Rng;

/// Number of unsynced changes beyond which the older half reaches the disk, as in the kernel's
/// writeback. It bounds the memory of a file that is never synced.
const UNSYNCED_MAX: usize = 4096;

#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    pub(super) current: Contents,
    durable: Contents,
    unsynced: Vec<Change>,
    /// No name refers to the file, and no crash can restore one. Only a handle keeps it.
    pub(super) is_unlinked: bool,
}

#[derive(Clone, Debug)]
enum Change {
    Write { at: usize, bytes: Contents },
    Allocate(usize),
    Truncate,
}

impl Change {
    fn apply(&self, contents: &mut Contents) {
        match self {
            Self::Write { at, bytes } => contents.write(*at, &bytes.to_vec()),
            Self::Allocate(len) => contents.grow(*len),
            Self::Truncate => *contents = Contents::default(),
        }
    }
}

impl Inode {
    pub(super) fn with_contents(bytes: &[u8]) -> Self {
        let current = Contents::from_bytes(bytes);
        Self { durable: current.clone(), current, ..Self::default() }
    }

    pub(super) const fn len(&self) -> u64 {
        self.current.len() as u64
    }

    pub(super) fn write(&mut self, bytes: &[u8], position: u64) {
        let at = usize::try_from(position).expect("small in tests");
        self.current.write(at, bytes);
        self.record(Change::Write { at, bytes: Contents::from_bytes(bytes) });
    }

    pub(super) fn allocate(&mut self, len: u64) {
        let len = usize::try_from(len).expect("small in tests");
        self.current.grow(len);
        self.record(Change::Allocate(len));
    }

    pub(super) fn truncate(&mut self) {
        self.current = Contents::default();
        self.record(Change::Truncate);
    }

    fn record(&mut self, change: Change) {
        self.unsynced.push(change);
        if self.unsynced.len() > UNSYNCED_MAX {
            self.write_back(UNSYNCED_MAX / 2);
        }
    }

    pub(super) fn sync(&mut self) {
        self.write_back(self.unsynced.len());
    }

    /// Makes the oldest `count` changes durable.
    fn write_back(&mut self, count: usize) {
        for change in self.unsynced.drain(..count) {
            change.apply(&mut self.durable);
        }
    }

    /// Simulates a failed fsync: the kernel marks the pages clean without writing them. The file
    /// system's journal still records the length.
    pub(super) fn fail_sync(&mut self) {
        for change in &mut self.unsynced {
            if let Change::Write { at, bytes } = change {
                *change = Change::Allocate(*at + bytes.len());
            }
        }
    }

    /// Drops the clean pages, so that reads no longer see what a failed fsync has left unwritten.
    pub(super) fn evict(&mut self) {
        self.current.clone_from(&self.durable);
        for change in &self.unsynced {
            change.apply(&mut self.current);
        }
    }

    /// Keeps the synced data and a random subset of the unsynced sectors.
    pub(super) fn crash(&mut self, rng: &mut Rng) {
        let mut sectors = Vec::new();
        for change in self.unsynced.drain(..) {
            match change {
                Change::Write { at, bytes } => split(at, &bytes.to_vec(), &mut sectors),
                Change::Allocate(len) => {
                    if rng.chance(1, 2) {
                        self.durable.grow(len);
                    }
                }
                Change::Truncate => {
                    // The later writes went to new blocks, so they are lost with the truncation.
                    if rng.chance(1, 2) {
                        break;
                    }
                    self.durable = Contents::default();
                    sectors.clear();
                }
            }
        }
        // All sectors, none, a prefix, or an arbitrary subset.
        let kept = match rng.range(0..6) {
            0 => sectors.len(),
            1 => 0,
            2 | 3 => rng.index(sectors.len() + 1),
            _ => {
                rng.shuffle(&mut sectors);
                rng.index(sectors.len() + 1)
            }
        };
        for (at, bytes) in &sectors[..kept] {
            self.durable.write(*at, bytes);
        }
        self.current.clone_from(&self.durable);
    }
}

/// Splits a write at sector boundaries.
fn split(mut at: usize, mut bytes: &[u8], into: &mut Vec<(usize, Vec<u8>)>) {
    while !bytes.is_empty() {
        let len = (SECTOR - at % SECTOR).min(bytes.len());
        into.push((at, bytes[..len].to_vec()));
        bytes = &bytes[len..];
        at += len;
    }
}
