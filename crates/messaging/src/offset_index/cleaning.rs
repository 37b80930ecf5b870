//! The state that [cleaning](crate::cleaner) and transactions add to the spans of a partition.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::absent::AbsentOffsets;
use super::progress::CleanerProgress;
use super::spans::Spans;

/// The part of [`Spans`] that snapshot version 11 adds. The order of the fields is part of the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cleaning {
    /// True once the partition has applied an entry of version 11. It can then no longer become keyed,
    /// and has absent offsets other than skipped ones.
    pub(crate) is_enabled: bool,
    /// Includes the gaps between the spans, and after the last one.
    pub(crate) absent: AbsentOffsets,
    pub(crate) progress: CleanerProgress,
}

impl Spans {
    /// Returns the number of messages in `offsets`, which must not start below [`Self::earliest`].
    #[must_use]
    pub fn count(&self, offsets: Range<u64>) -> u64 {
        self.cleaning.absent.count_present(offsets)
    }

    /// Iterates over the parts of `offsets` that have no message.
    pub fn absent_in(&self, offsets: Range<u64>) -> impl Iterator<Item = Range<u64>> + '_ {
        self.cleaning.absent.within(offsets)
    }

    /// Hides the messages in ascending `runs` from all readers of single messages. They stay in the log.
    pub(crate) fn mark_absent(&mut self, runs: &[Range<u64>]) {
        self.cleaning.absent.insert(runs);
    }

    /// Adds the offsets between the spans to the absent ones. Snapshots before version 11 do not list
    /// them.
    pub(crate) fn find_gaps(&mut self) {
        let starts = self.spans.iter().skip(1).map(|span| span.first).chain([self.next]);
        let between = self.spans.iter().zip(starts).map(|(span, start)| span.end()..start.0);
        let gaps: Vec<_> = between.filter(|gap| !gap.is_empty()).collect();
        self.cleaning.absent.insert(&gaps);
    }

    /// Forgets the absent offsets that retention, a purge or cleaning has passed.
    pub(crate) fn release_absent(&mut self) {
        let earliest = self.earliest();
        self.cleaning.absent.release_below(earliest.0);
    }
}
