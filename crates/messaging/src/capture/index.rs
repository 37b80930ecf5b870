//! Finds the captures that match a subject.

use std::sync::Arc;

use super::{Capture, CaptureTable, CaptureTarget, is_reserved};
use crate::live::{InboxRule, Index, Match};

/// An immutable index of the patterns of a [`CaptureTable`].
#[derive(Debug)]
pub struct CaptureIndex {
    table: CaptureTable,
    /// The entries of `table`, in its order.
    captures: Vec<(CaptureTarget, Arc<Capture>)>,
    /// Its values are positions in `captures`.
    patterns: Index<usize>,
}

impl Default for CaptureIndex {
    fn default() -> Self {
        Self::new(&CaptureTable::new(), 0)
    }
}

impl CaptureIndex {
    /// Builds the index. See [`Index::new`] for `seed`.
    #[must_use]
    pub fn new(table: &CaptureTable, seed: u64) -> Self {
        let mut captures = Vec::with_capacity(table.len());
        let mut patterns = Index::new(seed);
        for (position, (target, capture)) in table.iter().enumerate() {
            for pattern in &capture.patterns {
                patterns.subscribe(pattern, None, position as u64, position);
            }
            captures.push((target.clone(), capture.clone()));
        }
        Self { table: table.clone(), captures, patterns }
    }

    /// Returns the table from which the index was built.
    #[must_use]
    pub const fn table(&self) -> &CaptureTable {
        &self.table
    }

    /// Returns true if any capture matches `subject`. It does not allocate.
    #[must_use]
    #[inline]
    pub fn is_captured(&self, subject: &[u8]) -> bool {
        let mut is_captured = false;
        if !self.captures.is_empty() {
            self.visit(subject, &mut |_| is_captured = true);
        }
        is_captured
    }

    /// Returns each capture that matches `subject` once: the topics and then the queues, by name.
    #[must_use]
    pub fn matches(&self, subject: &[u8]) -> Vec<&(CaptureTarget, Arc<Capture>)> {
        let mut positions = Vec::new();
        self.visit(subject, &mut |position| positions.push(position));
        positions.sort_unstable();
        positions.dedup();
        positions.into_iter().map(|position| &self.captures[position]).collect()
    }

    /// Visits the position of a capture once for each of its patterns that matches.
    fn visit(&self, subject: &[u8], visit: &mut dyn FnMut(usize)) {
        if is_reserved(subject) {
            return;
        }
        self.patterns.matches(subject, InboxRule::Public, |found| {
            if let Match::Local { value, .. } = found {
                visit(*value);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::live;

    fn index_of(captures: &[Vec<String>]) -> CaptureIndex {
        let mut table = CaptureTable::new();
        for (number, patterns) in captures.iter().enumerate() {
            let target = CaptureTarget::Queue(number.to_string().parse().unwrap());
            table.insert(target, Arc::new(Capture::new(patterns.clone(), true).unwrap()));
        }
        CaptureIndex::new(&table, 0)
    }

    #[test]
    fn wildcards_match_no_reserved_subject() {
        let index = index_of(&[vec![">".to_owned(), "*.*.*".to_owned()]]);
        assert_eq!(index.matches(b"orders.eu.$new").len(), 1);
        for subject in ["_INBOX.abc.1", "$JS.API.INFO", "$SRV.PING"] {
            assert!(index.matches(subject.as_bytes()).is_empty(), "{subject}");
        }
    }

    proptest! {
        #[test]
        fn index_agrees_with_matching_each_pattern(
            captures in vec(vec("([ab*]\\.){0,2}[ab*>]", 1..4), 0..6),
            subject in "([ab]\\.){0,3}[ab]",
        ) {
            let index = index_of(&captures);
            let found: Vec<_> =
                index.matches(subject.as_bytes()).into_iter().map(|(target, _)| target).collect();
            let mut expected = Vec::new();
            for (target, capture) in index.table() {
                if capture.patterns.iter().any(|pattern| live::matches(pattern, &subject)) {
                    expected.push(target);
                }
            }
            prop_assert_eq!(index.is_captured(subject.as_bytes()), !expected.is_empty());
            prop_assert_eq!(found, expected);
        }
    }
}
