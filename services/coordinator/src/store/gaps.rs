//! Revisions that a restored store skips because the lost history may have issued them.
//!
//! A restore keeps the revision and the history of its backup and opens a gap. The first write
//! closes the gap: its revision is the time of the restore in microseconds. No cluster commits more
//! than one revision per microsecond, so that number exceeds every revision of the original cluster
//! and of earlier restores of the same backup.

use serde::{Deserialize, Serialize};

use super::ids::Revision;

/// Size of a gap when the clock cannot be used because it is unset or behind the revision.
const FALLBACK_LEN: u64 = 1 << 32;
/// Times below this one (the year 2005, in microseconds) come from a clock that was never set.
const MIN_PLAUSIBLE_MICROS: u64 = 1 << 50;
/// Keeps revisions far below the limit of etcd's signed integers, even if the clock is wrong.
const MAX_PLAUSIBLE_MICROS: u64 = 1 << 61;

/// Returns how far the time in microseconds is ahead of `revision`, if it is plausible and ahead.
pub(super) fn distance_to_clock(revision: Revision, unix_ms: u64) -> Option<u64> {
    let micros = unix_ms.saturating_mul(1000);
    let is_plausible = (MIN_PLAUSIBLE_MICROS..=MAX_PLAUSIBLE_MICROS).contains(&micros);
    (is_plausible && micros > revision.0).then(|| micros - revision.0)
}

/// The revisions strictly between `after` and `resume` do not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Gap {
    after: Revision,
    resume: Revision,
}

impl Gap {
    const fn len(self) -> u64 {
        self.resume.0 - self.after.0 - 1
    }
}

/// The gaps in the retained history, in ascending order. Empty unless the store was restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Gaps(Vec<Gap>);

impl Gaps {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks gaps that were decoded from the snapshot of a store at `current`.
    pub(super) fn is_valid(&self, current: Revision) -> bool {
        let is_valid =
            |gap: &Gap| gap.after < gap.resume && (gap.resume <= current || gap.after == current);
        self.0.iter().all(is_valid) && self.0.is_sorted_by(|a, b| a.resume <= b.after)
    }

    /// Opens an empty gap after `current`, unless a gap is open already.
    pub(super) fn open(&mut self, current: Revision) {
        if self.open_mut(current).is_none() {
            self.0.push(Gap { after: current, resume: current.next() });
        }
    }

    /// Moves the end of the open gap, if there is one, to the time of the restore.
    pub(super) fn extend(&mut self, current: Revision, unix_ms: u64) {
        let Some(Gap { resume, .. }) = self.open_mut(current) else { return };
        let len = distance_to_clock(*resume, unix_ms).unwrap_or(FALLBACK_LEN);
        resume.0 = resume.0.saturating_add(len);
    }

    /// Moves both ends of the open gap, if there is one, along with a revision bump. The lost
    /// history may have closed that gap, and a bump alone is too small to cover its revisions.
    pub(super) fn bump(&mut self, current: Revision, by: u64) {
        if let Some(Gap { after, resume }) = self.open_mut(current) {
            after.0 = after.0.saturating_add(by);
            resume.0 = resume.0.saturating_add(by);
        }
    }

    /// The gap that the next write of a store at `current` closes.
    fn open_mut(&mut self, current: Revision) -> Option<&mut Gap> {
        self.0.last_mut().filter(|gap| gap.after == current)
    }

    /// Removes the gaps that no retained revision precedes. Returns true if there was one.
    pub(super) fn drop_before(&mut self, compacted: Revision, current: Revision) -> bool {
        let before = self.0.len();
        self.0.retain(|gap| gap.resume > compacted || gap.after == current);
        self.0.len() < before
    }

    /// If a client can have seen `revision` only in a lost history, returns the first revision from
    /// which it can watch.
    ///
    /// The revision directly before the end of a gap is not lost. Clients subtract 1 from a
    /// revision to read the state that preceded it.
    pub(super) fn lost(&self, revision: Revision, current: Revision) -> Option<Revision> {
        let gap = self.0.iter().rfind(|gap| gap.after < revision)?;
        if gap.after == current {
            return Some(current.next());
        }
        (revision.next() < gap.resume).then_some(gap.resume)
    }

    /// The number of `revision` in a count without gaps. A skipped revision has the number of the
    /// next one that exists.
    pub(super) fn ordinal(&self, revision: Revision) -> u64 {
        let skipped = |gap: &Gap| revision.0.saturating_sub(gap.after.0 + 1).min(gap.len());
        revision.0 - self.0.iter().map(skipped).sum::<u64>()
    }

    /// The inverse of [`ordinal`](Self::ordinal).
    pub(super) fn revision(&self, ordinal: u64) -> Revision {
        let skip = |revision: u64, gap: &Gap| {
            if revision > gap.after.0 { revision.saturating_add(gap.len()) } else { revision }
        };
        Revision(self.0.iter().fold(ordinal, skip))
    }

    /// The first revision after `revision` that is not skipped.
    pub(super) fn next(&self, revision: Revision) -> Revision {
        self.revision(self.ordinal(revision.next()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn gaps() -> Gaps {
        let gap = |after, resume| Gap { after: Revision(after), resume: Revision(resume) };
        Gaps(vec![gap(3, 10), gap(11, 20)])
    }

    #[test]
    fn ordinals_count_existing_revisions() {
        let existing: Vec<_> = (1..=7).map(|ordinal| gaps().revision(ordinal).0).collect();
        assert_eq!(existing, [1, 2, 3, 10, 11, 20, 21]);
        let ordinals =
            [3, 4, 9, 10, 11, 12, 20, 21].map(|revision| gaps().ordinal(Revision(revision)));
        assert_eq!(ordinals, [3, 4, 4, 4, 5, 6, 6, 7]);
        assert_eq!(
            [2, 3, 5, 11].map(|revision| gaps().next(Revision(revision)).0),
            [3, 10, 10, 20]
        );
    }

    #[test]
    fn only_revisions_inside_gap_are_lost() {
        let lost = |revision, current| gaps().lost(Revision(revision), Revision(current));
        assert_eq!([3, 9, 10, 11, 19, 99].map(|revision| lost(revision, 20)), [None; 6]);
        assert_eq!([4, 8, 12].map(|revision| lost(revision, 20).unwrap().0), [10, 10, 20]);
        assert_eq!([12, 19, 99].map(|revision| lost(revision, 11).unwrap().0), [12; 3]);
    }

    #[test]
    fn gap_ends_at_clock_unless_clock_is_implausible() {
        let resume = |after, unix_ms| {
            let mut gaps = Gaps::default();
            gaps.open(Revision(after));
            gaps.extend(Revision(after), unix_ms);
            gaps.next(Revision(after)).0
        };
        assert_eq!(resume(5, NOW_MS), NOW_MS * 1000);
        assert_eq!(resume(NOW_MS * 1000 + 7, NOW_MS + 1), NOW_MS * 1000 + 1000);
        assert_eq!(resume(NOW_MS * 1000, NOW_MS - 1), NOW_MS * 1000 + 1 + FALLBACK_LEN);
        assert_eq!([10_000, u64::MAX].map(|now_ms| resume(5, now_ms)), [6 + FALLBACK_LEN; 2]);
    }
}
