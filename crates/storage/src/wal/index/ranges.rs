//! Range sets of log indexes.

use std::ops::RangeInclusive;

use consensus::Index;
use rangemap::RangeInclusiveSet;

/// An inclusive range of indexes. It is empty if `start > end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: u64,
    pub(crate) end: u64,
}

impl Span {
    pub(crate) fn new(start: u64, end: u64) -> Self {
        Self { start, end }
    }

    pub(crate) fn len(self) -> u64 {
        (self.end + 1).saturating_sub(self.start)
    }

    /// Returns the intersection, unless it is empty.
    pub(crate) fn intersect(self, other: Self) -> Option<Self> {
        let both = Self::new(self.start.max(other.start), self.end.min(other.end));
        (both.start <= both.end).then_some(both)
    }
}

/// A set of indexes, stored as sorted, disjoint, non-adjacent spans.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ranges(RangeInclusiveSet<u64>);

impl Ranges {
    /// Builds the union of `spans`, which may be unsorted, overlapping or empty.
    pub(crate) fn from_spans(spans: impl IntoIterator<Item = Span>) -> Self {
        Self(spans.into_iter().map(|span| span.start..=span.end).collect())
    }

    pub(crate) fn from_indexes(ranges: &[RangeInclusive<Index>]) -> Self {
        Self(ranges.iter().map(|range| range.start().0..=range.end().0).collect())
    }

    /// Returns the number of spans.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn spans(&self) -> impl Iterator<Item = Span> + '_ {
        self.0.iter().map(|range| Span::new(*range.start(), *range.end()))
    }

    pub(crate) fn insert(&mut self, span: Span) {
        self.0.insert(span.start..=span.end);
    }

    /// Iterates in ascending order over the parts of the set that lie in `within`.
    pub(crate) fn within(&self, within: Span) -> impl Iterator<Item = Span> + '_ {
        let overlapping = self.0.overlapping(within.start..=within.end);
        overlapping
            .filter_map(move |range| Span::new(*range.start(), *range.end()).intersect(within))
    }

    /// Returns the highest index of the set below `index`.
    pub(crate) fn last_before(&self, index: u64) -> Option<u64> {
        let limit = index.checked_sub(1)?;
        self.0.overlapping(0..=limit).next_back().map(|range| limit.min(*range.end()))
    }

    /// Counts the indexes of the set that lie in `within`.
    pub(crate) fn count(&self, within: Span) -> u64 {
        self.within(within).map(Span::len).sum()
    }

    pub(crate) fn intersect(&self, other: &Self) -> Self {
        Self(&self.0 & &other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn set(ranges: &Ranges) -> BTreeSet<u64> {
        ranges.spans().flat_map(|span| span.start..=span.end).collect()
    }

    fn any_spans() -> impl Strategy<Value = Vec<Span>> {
        let span = (1u64..60, 0u64..8).prop_map(|(start, len)| Span::new(start, start + len));
        proptest::collection::vec(span, 0..8)
    }

    proptest! {
        #[test]
        fn ranges_match_btree_set(a in any_spans(), b in any_spans(), cut in 1u64..70) {
            let naive = |spans: &[Span]| -> BTreeSet<u64> {
                spans.iter().flat_map(|span| span.start..=span.end).collect()
            };
            let ranges_a = Ranges::from_spans(a.clone());
            let ranges_b = Ranges::from_spans(b.clone());
            prop_assert_eq!(set(&ranges_a), naive(&a));
            let both = ranges_a.intersect(&ranges_b);
            prop_assert_eq!(set(&both), &naive(&a) & &naive(&b));
            let window = Span::new(cut, cut + 10);
            let inside = naive(&a).iter().filter(|i| (cut..=cut + 10).contains(i)).count() as u64;
            prop_assert_eq!(ranges_a.count(window), inside);
            prop_assert_eq!(ranges_a.last_before(cut), naive(&a).range(..cut).next_back().copied());
            let mut one_by_one = Ranges::default();
            let mut indexes: Vec<u64> = naive(&a).into_iter().collect();
            let middle = cut as usize % indexes.len().max(1);
            indexes.rotate_left(middle);
            for index in indexes {
                one_by_one.insert(Span::new(index, index));
            }
            prop_assert_eq!(one_by_one, ranges_a);
        }
    }

    #[test]
    fn empty_and_unbounded_spans_are_handled() {
        let unbounded = Span::new(5, u64::MAX);
        let empty = Span::new(3, 2);
        let ranges = Ranges::from_spans([unbounded, empty, Span::new(u64::MAX, u64::MAX)]);
        assert!(ranges.within(Span::new(0, u64::MAX)).eq([unbounded]));
        assert_eq!((ranges.count(Span::new(9, 8)), ranges.last_before(0)), (0, None));
    }
}
