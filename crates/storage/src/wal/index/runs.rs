//! The sparse index of a group's entries: one run for many entries.
//!
//! A run is a range of one group's entries in one segment, interleaved with those of other groups.
//! A reader starts at the nearest indexed point and skips over record headers. A run has at most
//! one point per [`POINT_BYTES`], which bounds both the memory and the scan.

use super::ranges::Span;

/// The distance between points: a reader skips at most this much, plus one record.
pub(crate) const POINT_BYTES: u64 = 64 * 1024;

/// Offset of one entry of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) index: u64,
    pub(crate) at: u32,
}

/// Entries of one group and term in one segment. Indexes inside may be missing if they are dead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) span: Span,
    pub(crate) term: u64,
    pub(crate) segment: u64,
    /// The offset of its first entry. An earlier record with an index of this run was truncated.
    pub(crate) begin: u64,
    /// Entries written, dead or live; with `bytes` this gives the average size.
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    /// Ascending in both fields. The first point is at or before the first live entry.
    pub(crate) points: Vec<Point>,
}

impl Run {
    /// Creates a run that starts at index `first`.
    pub(crate) fn new(term: u64, segment: u64, first: u64) -> Self {
        let span = Span::new(first, first);
        Self { span, term, segment, begin: 0, entries: 0, bytes: 0, points: Vec::new() }
    }

    /// Appends an entry at offset `at`.
    pub(crate) fn add(&mut self, index: u64, at: u64, bytes: u64) {
        if self.entries == 0 {
            self.begin = at;
        }
        self.span.end = index;
        self.entries += 1;
        self.bytes += bytes;
        self.add_point(index, at);
    }

    /// Indexes an entry's offset, unless the last point is near.
    pub(crate) fn add_point(&mut self, index: u64, at: u64) {
        let is_near = |last: &Point| at < u64::from(last.at) + POINT_BYTES || index <= last.index;
        if !self.points.last().is_some_and(is_near) {
            let at = u32::try_from(at).expect("a segment is at most a few GiB");
            self.points.push(Point { index, at });
        }
    }

    /// Returns the point from which to scan for `index`.
    pub(crate) fn point_before(&self, index: u64) -> Option<Point> {
        let after = self.points.partition_point(|point| point.index <= index);
        after.checked_sub(1).map(|at| self.points[at])
    }

    /// Returns the points of the entries above `index`.
    pub(crate) fn points_after(&self, index: u64) -> &[Point] {
        &self.points[self.points.partition_point(|point| point.index <= index)..]
    }

    /// Estimates the size of `live_entries` of its entries.
    pub(crate) fn live_bytes(&self, live_entries: u64) -> u64 {
        if live_entries >= self.entries {
            return self.bytes;
        }
        let bytes = u128::from(self.bytes) * u128::from(live_entries);
        u64::try_from(bytes / u128::from(self.entries)).expect("less than self.bytes")
    }

    /// Narrows the run to `span` and drops the points that are no longer needed.
    pub(crate) fn clip(&mut self, span: Span) {
        self.span = span;
        let first = self.points.partition_point(|point| point.index <= span.start);
        self.points.drain(..first.saturating_sub(1));
        let after = self.points.partition_point(|point| point.index <= span.end);
        self.points.truncate(after);
    }

    pub(crate) fn without_points(&self) -> Self {
        Self { points: Vec::new(), ..*self }
    }

    /// Returns a limit on the size of the live entries, from the distances between the points. It is
    /// below the estimate of [`live_bytes`](Self::live_bytes) if the dead entries are the large ones.
    pub(crate) fn live_bytes_limit(&self, is_live: impl Fn(u64) -> bool) -> u64 {
        // The size of the last entry is unknown, so it counts as an average one.
        let mut limit = POINT_BYTES + self.live_bytes(1);
        for pair in self.points.windows(2) {
            let distance = u64::from(pair[1].at - pair[0].at);
            // All entries between two points, except the last, end within `POINT_BYTES`.
            let ends_dead = distance > 2 * POINT_BYTES && !is_live(pair[1].index - 1);
            limit += if ends_dead { POINT_BYTES } else { distance };
        }
        limit
    }

    pub(crate) fn clipped(&self, span: Span) -> Self {
        let mut run = self.clone();
        run.clip(span);
        run
    }
}

/// Replaces the runs in the segments `sources` with their counterparts in `moved`.
pub(crate) fn relocate(runs: &mut Vec<Run>, sources: &[u64], moved: &[Run]) {
    let mut relocated = Vec::with_capacity(runs.len());
    for run in runs.drain(..) {
        if !sources.contains(&run.segment) {
            relocated.push(run);
            continue;
        }
        // Clip to `run`, so that entries truncated during the rewrite do not reappear.
        for copy in moved.iter().filter(|copy| copy.term == run.term) {
            if let Some(overlap) = copy.span.intersect(run.span) {
                relocated.push(copy.clipped(overlap));
            }
        }
    }
    *runs = relocated;
}

/// Drops dead runs and narrows the others to their first and last live entry.
pub(crate) fn trim(runs: &mut Vec<Run>, live: impl Fn(Span) -> Option<Span>) {
    runs.retain_mut(|run| {
        let Some(span) = live(run.span) else { return false };
        if span != run.span {
            run.clip(span);
        }
        true
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(first: u64, last: u64, segment: u64) -> Run {
        let mut run = Run::new(1, segment, first);
        for index in first..=last {
            run.add(index, 1024 + index * 50_000, 50_000);
        }
        run
    }

    #[test]
    fn point_before_finds_nearest_sparse_point() {
        let run = run(1, 10, 1);
        let indexes: Vec<u64> = run.points.iter().map(|point| point.index).collect();
        assert_eq!(indexes, [1, 3, 5, 7, 9]);
        assert_eq!(run.point_before(4).unwrap().index, 3);
        assert_eq!(run.point_before(0), None);
    }

    #[test]
    fn clipped_run_keeps_point_for_first_entry() {
        let clipped = run(1, 10, 1).clipped(Span::new(4, 6));
        let indexes: Vec<u64> = clipped.points.iter().map(|point| point.index).collect();
        assert_eq!(indexes, [3, 5]);
        assert_eq!(clipped.live_bytes(3), 150_000);
    }

    #[test]
    fn entries_truncated_during_rewrite_stay_dropped() {
        let mut runs = vec![run(1, 4, 1), run(5, 9, 2)];
        relocate(&mut runs, &[1], &[run(1, 7, 3)]);
        let places: Vec<(u64, u64, u64)> =
            runs.iter().map(|run| (run.span.start, run.span.end, run.segment)).collect();
        assert_eq!(places, [(1, 4, 3), (5, 9, 2)]);
    }
}
