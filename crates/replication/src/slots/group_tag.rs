//! Versions that tell which group gave them.
//!
//! A version is a position in a group's history, so those of two groups may look the same although they
//! mean different values. With several groups, what users are told carries a mark of the group in the
//! upper half of the epoch: a condition on a version then holds or fails as it would have where the key
//! came from, and never holds by accident.

use xxhash_rust::xxh3::xxh3_64;

use crate::{Epoch, Position};

/// A group has fewer epochs than this.
const EPOCH_BITS: u32 = 32;
/// So that a marked epoch is exact in every program that has no integers but doubles.
const MARKS: u64 = 1 << 20;

/// What tells a group's versions from others': a hash of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(u64);

impl Mark {
    /// That of the group with this name. Two names may have the same: see that yours do not.
    #[must_use]
    pub fn of(group: &str) -> Self {
        Self(1 + xxh3_64(group.as_bytes()) % (MARKS - 1))
    }

    /// That which a version has, if any.
    #[must_use]
    pub const fn on(version: Position) -> Option<Self> {
        if is_foreign(version) { Some(Self(version.epoch.0 >> EPOCH_BITS)) } else { None }
    }

    /// A version as it is told to others. One of another group has its mark already.
    #[must_use]
    pub const fn put(self, version: Position) -> Position {
        if is_foreign(version) {
            return version;
        }
        let epoch = Epoch(version.epoch.0 | self.0 << EPOCH_BITS);
        Position { epoch, index: version.index }
    }

    /// A version as this group keeps it: its own without a mark, others' with theirs.
    #[must_use]
    pub const fn take(self, version: Position) -> Position {
        if version.epoch.0 >> EPOCH_BITS != self.0 {
            return version;
        }
        let epoch = Epoch(version.epoch.0 & ((1 << EPOCH_BITS) - 1));
        Position { epoch, index: version.index }
    }
}

/// Whether a version has the mark of a group.
#[must_use]
pub const fn is_foreign(version: Position) -> bool {
    version.epoch.0 >> EPOCH_BITS != 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Index;

    #[test]
    fn a_version_comes_home_as_it_left() {
        let (a, b) = (Mark::of("a"), Mark::of("b"));
        let version = Position { epoch: Epoch(3), index: Index(7) };
        let told = a.put(version);
        assert!(is_foreign(told) && !is_foreign(version));
        assert_eq!((b.put(told), b.take(told)), (told, told));
        assert_eq!(a.take(told), version);
        assert_ne!(b.put(version), told);
        assert!(told.epoch.0 < 1 << 53);
    }
}
