//! How long the log was when: what tells the lag of replicas in time and bytes.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use replication::Index;

/// Moments remembered. With what [`Marks::thin`] leaves of them, that is years.
const MARKS_MAX: usize = 512;
/// Moments closer than this are one.
const RESOLUTION_MS: u64 = 5;
/// Older moments are one if they are no further apart than this part of their age.
const BLUR: u64 = 16;

/// How long the log was at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) index: Index,
    pub(crate) at_ms: u64,
    pub(crate) bytes: u64,
}

/// How much of the log somebody lacks, and for how long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lag {
    pub(crate) ms: u64,
    pub(crate) bytes: u64,
}

/// Written by the owner, read by whoever asks. Clones share it.
#[derive(Clone)]
pub(crate) struct Marks(Arc<Mutex<Line>>);

impl Marks {
    pub(crate) fn new(head: Index, bytes: u64) -> Self {
        let line = Line([Mark { index: head, at_ms: 0, bytes }].into());
        Self(Arc::new(Mutex::new(line)))
    }

    fn lock(&self) -> MutexGuard<'_, Line> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes what was just appended.
    pub(crate) fn add(&self, mark: Mark) {
        self.lock().add(mark);
    }

    /// What a node lacks that has the log up to `durable`: its oldest entry tells the age. Nothing if that is
    /// older than what is remembered.
    pub(crate) fn lag(&self, durable: Index, now_ms: u64) -> Option<Lag> {
        let Line(marks) = &*self.lock();
        let after = marks.partition_point(|mark| mark.index <= durable);
        let known = marks.get(after.checked_sub(1)?)?;
        let ms = marks.get(after).map_or(0, |mark| now_ms.saturating_sub(mark.at_ms));
        Some(Lag { ms, bytes: marks.back()?.bytes - known.bytes })
    }
}

/// The first is where this node began to look: nothing is known of what was before.
struct Line(VecDeque<Mark>);

impl Line {
    fn add(&mut self, mark: Mark) {
        // Entries may have been dropped before this one took their place.
        while self.0.back().is_some_and(|last| self.0.len() > 1 && mark.index <= last.index) {
            self.0.pop_back();
        }
        self.join(mark, RESOLUTION_MS);
        if self.0.len() > MARKS_MAX {
            self.thin(mark.at_ms);
        }
    }

    /// Makes it one with the last if that is no older. The oldest entry of them counts for the age, so only
    /// size and index move on.
    fn join(&mut self, mark: Mark, within_ms: u64) {
        let is_first = self.0.len() == 1;
        match self.0.back_mut() {
            Some(last) if !is_first && mark.at_ms < last.at_ms + within_ms => {
                *last = Mark { at_ms: last.at_ms, ..mark };
            }
            _ => self.0.push_back(mark),
        }
    }

    /// A replica that is an hour behind is so by the minute, not by the millisecond.
    fn thin(&mut self, now_ms: u64) {
        for mark in std::mem::take(&mut self.0) {
            let age_ms = self.0.back().map_or(0, |last| now_ms.saturating_sub(last.at_ms));
            self.join(mark, (age_ms / BLUR).max(RESOLUTION_MS));
        }
        while self.0.len() > MARKS_MAX {
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries 11, 12, … of ten bytes, one each `every_ms`.
    fn marks(count: u64, every_ms: u64) -> (Marks, u64) {
        let marks = Marks::new(Index(10), 1000);
        let entry = |i| Mark { index: Index(10 + i), at_ms: i * every_ms, bytes: 1000 + 10 * i };
        (1..=count).for_each(|i| marks.add(entry(i)));
        assert!(marks.lock().0.len() <= MARKS_MAX);
        (marks, count * every_ms)
    }

    #[test]
    fn lag_is_the_age_of_the_oldest_entry_that_is_missing() {
        for every_ms in [1, 7, 1000] {
            let (marks, now_ms) = marks(200_000, every_ms);
            for behind in [0, 1, 100, 10_000, 199_999, 200_000] {
                let durable = Index(200_010 - behind);
                let true_ms = if behind == 0 { 0 } else { (behind - 1) * every_ms };
                let lag = marks.lag(durable, now_ms).unwrap().ms;
                // Moments that became one may have become one with others.
                let most = true_ms + true_ms * 2 / (BLUR - 2) + 2 * RESOLUTION_MS;
                assert!((true_ms..=most).contains(&lag), "{behind} of {every_ms} ms: {lag} ms");
            }
        }
    }

    #[test]
    fn of_what_was_before_this_node_looked_nothing_is_known() {
        let (marks, now_ms) = marks(5, 100);
        assert_eq!(marks.lag(Index(9), now_ms), None);
        assert_eq!(marks.lag(Index(10), now_ms), Some(Lag { ms: 400, bytes: 50 }));
        assert_eq!(marks.lag(Index(12), now_ms), Some(Lag { ms: 200, bytes: 30 }));
        assert_eq!(marks.lag(Index(15), now_ms), Some(Lag::default()));
    }

    #[test]
    fn entries_that_were_dropped_count_no_more() {
        let marks = Marks::new(Index(0), 0);
        let entry = |index, at_ms| Mark { index: Index(index), at_ms, bytes: 0 };
        (1..=9).for_each(|i| marks.add(entry(i, i * 100)));
        marks.add(entry(4, 2000));
        let lag_ms = |durable| marks.lag(Index(durable), 2500).map(|lag| lag.ms);
        assert_eq!((lag_ms(3), lag_ms(4)), (Some(500), Some(0)));
    }
}
