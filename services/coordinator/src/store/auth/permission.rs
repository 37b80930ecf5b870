//! Permissions on key ranges.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::ids::KeyRange;

/// The operations that a permission allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermissionKind {
    #[default]
    Read,
    Write,
    ReadWrite,
}

/// The access that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// A role's permission on a key range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    pub kind: PermissionKind,
    pub range: KeyRange,
}

impl Permission {
    pub(super) const fn grants(&self, access: Access) -> bool {
        match self.kind {
            PermissionKind::Read => matches!(access, Access::Read),
            PermissionKind::Write => matches!(access, Access::Write),
            PermissionKind::ReadWrite => true,
        }
    }
}

/// Returns true if the union of `ranges` contains every key of `requested`. For example, `a..b` and
/// `b..c` cover `a..c`.
pub(super) fn cover<'a>(
    mut ranges: impl Iterator<Item = &'a KeyRange>,
    requested: &KeyRange,
) -> bool {
    let (start, end) = match requested {
        KeyRange::One(key) => return ranges.any(|range| range.contains(key)),
        KeyRange::Between { start, end } => (start, Some(end)),
        KeyRange::From(start) => (start, None),
    };
    // etcd requires a permission on the start key even if the range is empty.
    if end.is_some_and(|end| end <= start) {
        return ranges.any(|range| range.contains(start));
    }
    let mut spans: Vec<_> = ranges.filter(|range| !range.is_empty()).map(span).collect();
    spans.sort_unstable_by(|(start, _), (other_start, _)| start.cmp(other_start));
    // All requested keys before `at` are covered.
    let mut at = start.clone();
    for (from, to) in spans {
        if at < from {
            return false;
        }
        let Some(to) = to else { return true };
        at = at.max(to);
        if end.is_some_and(|end| *end <= at) {
            return true;
        }
    }
    false
}

/// Returns the exclusive end of the longest permitted range that contains `key`, or `None` if that
/// range has no end. Some permission must allow `access` to the key.
pub(super) fn end_of_access<'a>(
    permissions: impl Iterator<Item = &'a Permission>,
    access: Access,
    key: &Bytes,
) -> Option<Bytes> {
    let mut furthest = key.clone();
    for permission in permissions {
        if permission.grants(access) && permission.range.contains(key) {
            let (_, end) = span(&permission.range);
            furthest = furthest.max(end?);
        }
    }
    Some(furthest)
}

/// Returns the first key and the exclusive end.
fn span(range: &KeyRange) -> (Bytes, Option<Bytes>) {
    match range {
        KeyRange::One(key) => {
            let next: Vec<u8> = key.iter().copied().chain([0]).collect();
            (key.clone(), Some(next.into()))
        }
        KeyRange::Between { start, end } => (start.clone(), Some(end.clone())),
        KeyRange::From(start) => (start.clone(), None),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn between(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::Between { start: start.into(), end: end.into() }
    }

    #[track_caller]
    fn check(ranges: &[KeyRange], requested: &KeyRange, expected: bool) {
        assert_eq!(cover(ranges.iter(), requested), expected, "{requested:?} by {ranges:?}");
    }

    #[test]
    fn adjacent_ranges_combine_and_gaps_do_not() {
        check(&[between("b", "c"), between("a", "b")], &between("a", "c"), true);
        check(&[between("a", "b"), between("c", "d")], &between("a", "d"), false);
        check(&[between("a", "b"), KeyRange::One("b".into())], &between("a", "b\0"), true);
        check(&[between("a", "b")], &KeyRange::From("a".into()), false);
        check(&[between("a", "b"), KeyRange::From("b".into())], &KeyRange::From("a".into()), true);
        check(&[KeyRange::all()], &KeyRange::From("\0".into()), true);
        check(&[], &KeyRange::One("a".into()), false);
        check(&[between("a", "c")], &between("b", "b"), true);
        check(&[between("b", "d")], &between("d", "b"), false);
    }

    /// Keys of up to 2 bytes from an alphabet of 2, so that ranges often overlap.
    fn key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(0_u8..2, 1..3).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            key().prop_map(KeyRange::One),
            key().prop_map(KeyRange::From),
            (key(), key()).prop_map(|(start, end)| KeyRange::Between { start, end }),
        ]
    }

    proptest! {
        #[test]
        fn every_covered_key_is_in_some_range(
            ranges in proptest::collection::vec(range(), 0..4),
            requested in range(),
            sample in key(),
        ) {
            if cover(ranges.iter(), &requested) && requested.contains(&sample) {
                prop_assert!(ranges.iter().any(|range| range.contains(&sample)));
            }
        }

        #[test]
        fn range_covers_itself(requested in range()) {
            prop_assert!(requested.is_empty() || cover([&requested].into_iter(), &requested));
        }
    }
}
