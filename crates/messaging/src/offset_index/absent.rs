//! The offsets of a partition that have no message: those that were skipped or compacted, and those
//! of transaction markers and aborted records.
//!
//! A partition with 10 million keys can have as many runs of absent offsets. A range set would take
//! 30 bytes for each, and a bitmap would grow with the history of the partition instead of its live
//! data. This set stores a run as two variable-length integers, which usually take 2 bytes together.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The encoded size at which a page is full. A lookup decodes one page.
const PAGE_BYTES: usize = 256;

/// A set of offsets, stored as ascending runs that do not touch. A clone shares the encoded runs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct AbsentOffsets {
    pages: VecDeque<Page>,
}

/// Consecutive runs. The order of the fields is part of the snapshot format.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Page {
    /// From the start of the first run to the end of the last one.
    bounds: Range<u64>,
    /// The number of offsets in all earlier pages, including removed ones.
    preceding: u64,
    /// The number of offsets in this page.
    count: u64,
    /// For each run, its distance from the previous one and its length.
    encoded: Bytes,
}

impl Page {
    /// Encodes as many of `runs` as fit, and removes them from it. `runs` must not be empty.
    fn take_from(runs: &mut &[Range<u64>]) -> Self {
        let start = runs[0].start;
        let mut end = start;
        let mut count = 0;
        let mut encoded = Vec::new();
        while encoded.len() < PAGE_BYTES
            && let Some(run) = runs.split_off_first()
        {
            let len = run.end - run.start;
            encoded = postcard::to_extend(&(run.start - end, len), encoded)
                .expect("encoding integers into a Vec cannot fail");
            count += len;
            end = run.end;
        }
        Self { bounds: start..end, preceding: 0, count, encoded: encoded.into_boxed_slice().into() }
    }

    fn runs(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        let mut rest = &self.encoded[..];
        let mut end = self.bounds.start;
        std::iter::from_fn(move || {
            let ((distance, len), following) =
                postcard::take_from_bytes::<(u64, u64)>(rest).ok()?;
            rest = following;
            let start = end + distance;
            end = start + len;
            Some(start..end)
        })
    }

    fn is_full(&self) -> bool {
        self.encoded.len() >= PAGE_BYTES
    }
}

impl AbsentOffsets {
    pub(crate) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Returns the run that contains `offset`.
    pub(crate) fn run_at(&self, offset: u64) -> Option<Range<u64>> {
        let page = self.pages.get(self.page_at(offset))?;
        page.runs().find(|run| run.end > offset).filter(|run| run.start <= offset)
    }

    /// Iterates over the parts of `offsets` that are in the set.
    pub(crate) fn within(&self, offsets: Range<u64>) -> impl Iterator<Item = Range<u64>> + '_ {
        let Range { start, end } = offsets;
        let runs = self.pages.range(self.page_at(start)..).flat_map(Page::runs);
        runs.take_while(move |run| run.start < end)
            .map(move |run| run.start.max(start)..run.end.min(end))
            .filter(|part| !part.is_empty())
    }

    /// Returns the number of `offsets` that are not in the set.
    pub(crate) fn count_present(&self, offsets: Range<u64>) -> u64 {
        if offsets.is_empty() {
            return 0;
        }
        let absent = self.count_below(offsets.end) - self.count_below(offsets.start);
        offsets.end - offsets.start - absent
    }

    /// Adds runs, which must not be empty, and must be sorted by their start.
    pub(crate) fn insert(&mut self, added: &[Range<u64>]) {
        let Some(start) = added.first().map(|run| run.start) else { return };
        let end = added.iter().map(|run| run.end).fold(start, u64::max);
        let affected = self.pages_to_encode(start..end);
        let mut preceding = self.preceding(affected.start);
        let mut runs: Vec<_> = self.pages.range(affected.clone()).flat_map(Page::runs).collect();
        runs.extend_from_slice(added);
        runs.sort_by_key(|run| run.start);
        runs.dedup_by(|next, merged| {
            let touches = next.start <= merged.end;
            if touches {
                merged.end = merged.end.max(next.end);
            }
            touches
        });
        let mut following = self.pages.split_off(affected.end);
        self.pages.truncate(affected.start);
        let mut remaining = &runs[..];
        while !remaining.is_empty() {
            self.pages.push_back(Page::take_from(&mut remaining));
        }
        self.pages.append(&mut following);
        for page in self.pages.range_mut(affected.start..) {
            page.preceding = preceding;
            preceding += page.count;
        }
    }

    /// Releases the memory of most runs below `offset`.
    pub(crate) fn release_below(&mut self, offset: u64) {
        let obsolete = self.page_at(offset);
        self.pages.drain(..obsolete);
    }

    /// Returns the position of the first page that ends after `offset`.
    fn page_at(&self, offset: u64) -> usize {
        self.pages.partition_point(|page| page.bounds.end <= offset)
    }

    /// Returns the pages that touch `offsets`, and each of their neighbors that is not full.
    fn pages_to_encode(&self, offsets: Range<u64>) -> Range<usize> {
        let mut first = self.pages.partition_point(|page| page.bounds.end < offsets.start);
        let mut end = self.pages.partition_point(|page| page.bounds.start <= offsets.end);
        if first > 0 && !self.pages[first - 1].is_full() {
            first -= 1;
        }
        if self.pages.get(end).is_some_and(|page| !page.is_full()) {
            end += 1;
        }
        first..end
    }

    /// Returns [`Page::preceding`] for a position, which may be the one after the last page.
    fn preceding(&self, position: usize) -> u64 {
        match self.pages.get(position) {
            Some(page) => page.preceding,
            None => self.pages.back().map_or(0, |last| last.preceding + last.count),
        }
    }

    fn count_below(&self, offset: u64) -> u64 {
        let position = self.page_at(offset);
        let runs = self.pages.get(position).into_iter().flat_map(Page::runs);
        let below = runs.take_while(|run| run.start < offset);
        self.preceding(position) + below.map(|run| run.end.min(offset) - run.start).sum::<u64>()
    }
}

/// Equal sets can be divided into different pages.
impl PartialEq for AbsentOffsets {
    fn eq(&self, other: &Self) -> bool {
        self.within(0..u64::MAX).eq(other.within(0..u64::MAX))
    }
}

impl Eq for AbsentOffsets {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn set_matches_model_after_random_insertions() {
        const END: u64 = 6_000;
        let mut rng = sim::Rng::new(1);
        let mut absent = AbsentOffsets::default();
        let mut model = BTreeSet::new();
        for _ in 0..300 {
            let mut start = rng.range(0..END);
            let mut runs = Vec::new();
            for _ in 0..rng.range(1..8) {
                runs.push(start..start + rng.range(1..4));
                start += rng.range(0..300);
            }
            absent.insert(&runs);
            model.extend(runs.into_iter().flatten());

            let start = rng.range(0..END);
            let range = start..start + rng.range(0..2_000);
            let expected: Vec<u64> = model.range(range.clone()).copied().collect();
            assert_eq!(absent.within(range.clone()).flatten().collect::<Vec<_>>(), expected);
            let present = range.end - range.start - expected.len() as u64;
            assert_eq!(absent.count_present(range), present);
            let run_end = (start..).find(|offset| !model.contains(offset));
            assert_eq!(Some(absent.run_at(start).map_or(start, |run| run.end)), run_end);
        }
        assert!(absent.pages.len() > 3);
        absent.release_below(END / 2);
        let expected = END / 2 - model.range(END / 2..END).count() as u64;
        assert_eq!(absent.count_present(END / 2..END), expected);
    }

    #[test]
    fn isolated_offset_takes_less_than_3_bytes() {
        let mut absent = AbsentOffsets::default();
        for number in 0..2_000 {
            let offset = (1 << 50) + number * 100;
            absent.insert(std::slice::from_ref(&(offset..offset + 1)));
        }
        let memory = absent.pages.iter().map(|page| size_of::<Page>() + page.encoded.len());
        assert!(memory.sum::<usize>() < 3 * 2_000);
        assert!(postcard::to_stdvec(&absent).unwrap().len() < 3 * 2_000);
    }
}
