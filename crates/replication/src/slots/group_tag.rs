//! Group tags, which make record versions unique across groups.
//!
//! A version is a position in one group's history, so two groups can use the same version for
//! different values. In a sharded store, client-visible versions carry a group tag in the upper 32
//! bits of the epoch. A version condition then has the same result after a migration, and never
//! matches by accident.

use xxhash_rust::xxh3::xxh3_64;

use crate::{Epoch, Position};

/// Bits reserved for the epoch itself.
const EPOCH_BITS: u32 = 32;
/// Number of distinct tags. It keeps a tagged epoch below 2^53, exact in clients that have only
/// doubles.
const TAG_COUNT: u64 = 1 << 20;

/// A hash of a group's name that marks its versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupTag(u64);

impl GroupTag {
    /// Returns the tag of a group. Names can collide, so the caller must check that its groups'
    /// tags differ.
    #[must_use]
    pub fn of(group: &str) -> Self {
        Self(1 + xxh3_64(group.as_bytes()) % (TAG_COUNT - 1))
    }

    /// Returns the tag on a version, if it has one.
    #[must_use]
    pub const fn on(version: Position) -> Option<Self> {
        if is_foreign(version) { Some(Self(version.epoch.0 >> EPOCH_BITS)) } else { None }
    }

    /// Converts a stored version to its client-visible form. An imported version keeps its original
    /// tag.
    #[must_use]
    pub const fn put(self, version: Position) -> Position {
        if is_foreign(version) {
            return version;
        }
        let epoch = Epoch(version.epoch.0 | self.0 << EPOCH_BITS);
        Position { epoch, index: version.index }
    }

    /// Converts a client-visible version to its stored form: removes this group's tag and keeps any
    /// other.
    #[must_use]
    pub const fn take(self, version: Position) -> Position {
        if version.epoch.0 >> EPOCH_BITS != self.0 {
            return version;
        }
        let epoch = Epoch(version.epoch.0 & ((1 << EPOCH_BITS) - 1));
        Position { epoch, index: version.index }
    }
}

/// Returns true if a version carries a group tag.
#[must_use]
pub const fn is_foreign(version: Position) -> bool {
    version.epoch.0 >> EPOCH_BITS != 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Index;

    #[test]
    fn tagged_version_round_trips_through_another_group() {
        let a = GroupTag::of("a");
        let b = GroupTag::of("b");
        let version = Position { epoch: Epoch(3), index: Index(7) };
        let tagged = a.put(version);
        assert!(is_foreign(tagged) && !is_foreign(version));
        assert_eq!((b.put(tagged), b.take(tagged)), (tagged, tagged));
        assert_eq!(a.take(tagged), version);
        assert_ne!(b.put(version), tagged);
        assert!(tagged.epoch.0 < 1 << 53);
    }
}
