//! Revisions, lease IDs and key ranges.

use std::fmt;
use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A point in the store's history. An empty store is at revision 1, and every transaction that
/// changes a key increments it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision of an empty store.
    pub const FIRST: Self = Self(1);

    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a lease. [`LeaseId::NONE`] means no lease.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct LeaseId(pub i64);

impl LeaseId {
    pub const NONE: Self = Self(0);
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A contiguous range of keys, in byte order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyRange {
    One(Bytes),
    /// `start <= key < end`. Empty if `end <= start`.
    Between {
        start: Bytes,
        end: Bytes,
    },
    /// This key and all greater ones.
    From(Bytes),
}

impl KeyRange {
    /// Returns the range of all keys.
    #[must_use]
    pub const fn all() -> Self {
        Self::From(Bytes::new())
    }

    /// Returns the range of the keys that start with `prefix`.
    #[must_use]
    pub fn prefix(prefix: Bytes) -> Self {
        match after_prefix(&prefix) {
            Some(end) => Self::Between { start: prefix, end },
            None => Self::From(prefix),
        }
    }

    /// Returns the part of a prefix range from `start` on.
    pub(crate) fn starting_at(self, start: Option<Bytes>) -> Self {
        let Some(start) = start.filter(|start| start > self.start()) else { return self };
        match self {
            Self::Between { end, .. } => Self::Between { start, end },
            Self::From(_) | Self::One(_) => Self::From(start),
        }
    }

    /// Converts etcd's `key` and `range_end`: an empty end selects one key, and `\0` has no end.
    pub(crate) fn with_etcd_end(key: Bytes, range_end: Bytes) -> Self {
        match &range_end[..] {
            [] => Self::One(key),
            [0] => Self::From(key),
            _ => Self::Between { start: key, end: range_end },
        }
    }

    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => one == key,
            Self::Between { start, end } => start <= key && key < end,
            Self::From(start) => start <= key,
        }
    }

    /// Returns true if the range cannot contain any key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Between { start, end } if end <= start)
    }

    #[must_use]
    pub const fn start(&self) -> &Bytes {
        match self {
            Self::One(start) | Self::Between { start, .. } | Self::From(start) => start,
        }
    }

    pub(super) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        match self {
            Self::One(key) => (Bound::Included(&key[..]), Bound::Included(&key[..])),
            // Reversed bounds are invalid for a map, so use an empty range.
            Self::Between { start, end } if end <= start => {
                (Bound::Included(&start[..]), Bound::Excluded(&start[..]))
            }
            Self::Between { start, end } => {
                (Bound::Included(&start[..]), Bound::Excluded(&end[..]))
            }
            Self::From(start) => (Bound::Included(&start[..]), Bound::Unbounded),
        }
    }
}

/// Returns the first key after all keys with this prefix, or `None` if the prefix consists only of
/// `0xff` bytes.
fn after_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_range_ends_after_last_matching_key() {
        let range = KeyRange::prefix(Bytes::from_static(b"a/\xff"));
        assert!(range.contains(b"a/\xff") && range.contains(b"a/\xff\xff\xff"));
        assert!(!range.contains(b"a0") && !range.contains(b"a/\xfe"));
    }

    #[test]
    fn prefix_of_only_ff_bytes_has_no_end() {
        assert_eq!(
            KeyRange::prefix(Bytes::from_static(b"\xff\xff")),
            KeyRange::From(Bytes::from_static(b"\xff\xff"))
        );
    }
}
