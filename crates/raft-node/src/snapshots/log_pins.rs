//! Log pins, which keep compaction away from the entries that an archiver has not stored yet.
//!
//! A pin is local to a node and exists only in its memory. An archiver renews its pin on every member,
//! so that it can continue on any of them.
//!
//! **Invariant:** a pin never fills the disk. It expires, and it yields to a byte limit and to a low
//! disk. Its holder then finds a gap in the log.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::{GroupId, Index};
use mutex::Mutex;
use storage::Wal;
use tokio::time::{Duration, Instant};

/// A pin expires this long after its last renewal.
const TTL: Duration = Duration::from_secs(15 * 60);
/// A pin expires sooner if another one is renewed, because a new base backup has probably replaced it.
const SUPERSEDED_TTL: Duration = Duration::from_secs(60);
/// Maximum size of the entries that a node keeps only for its pins.
const MAX_PINNED_BYTES: u64 = 2 << 30;
/// Maximum number of pins. A further one replaces the least recently renewed.
const MAX_PINS: usize = 8;

/// The entries that one holder needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPin {
    positions: BTreeMap<GroupId, Index>,
    next_group: GroupId,
}

impl LogPin {
    /// Pins each listed group from its position on, and the whole log of every other group whose ID is
    /// at least `next_group`.
    #[must_use]
    pub const fn new(positions: BTreeMap<GroupId, Index>, next_group: GroupId) -> Self {
        Self { positions, next_group }
    }

    /// Returns false if `other` needs a group that this pin has released.
    fn has_groups_of(&self, other: &Self) -> bool {
        self.next_group <= other.next_group
            && other.positions.keys().all(|group| self.position(*group).is_some())
    }

    fn position(&self, group: GroupId) -> Option<Index> {
        let of_new_group = (group >= self.next_group).then_some(Index::ZERO);
        self.positions.get(&group).copied().or(of_new_group)
    }
}

/// The pins of one node. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogPins(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    holders: BTreeMap<u64, Holder>,
    /// The groups whose last compaction has kept entries for a pin.
    delayed: BTreeMap<GroupId, DelayedCompaction>,
}

#[derive(Debug)]
struct Holder {
    pin: LogPin,
    created: Instant,
    renewed: Instant,
}

#[derive(Debug)]
struct DelayedCompaction {
    through: Index,
    bytes: u64,
}

impl LogPins {
    /// Creates or replaces a pin, and returns the time for which it has existed without interruption.
    pub(crate) fn renew(&self, holder: u64, pin: LogPin) -> Duration {
        let now = Instant::now();
        let mut state = self.0.lock();
        let continued =
            state.holders.get(&holder).filter(|existing| existing.pin.has_groups_of(&pin));
        let created = continued.map_or(now, |existing| existing.created);
        state.holders.insert(holder, Holder { pin, created, renewed: now });
        if state.holders.len() > MAX_PINS {
            state.evict_stalest();
        }
        now - created
    }

    pub(crate) fn clear(&self) {
        self.0.lock().holders.clear();
    }

    /// Returns the lowest position at which a holder has pinned `group`.
    pub(crate) fn position(&self, group: GroupId) -> Option<Index> {
        self.0.lock().position(group)
    }

    /// Adds the pinned entries to those that a compaction up to `through` keeps.
    pub(crate) fn extend(
        &self,
        wal: &Wal,
        group: GroupId,
        through: Index,
        keep: Vec<RangeInclusive<Index>>,
    ) -> Vec<RangeInclusive<Index>> {
        let Some(position) = self.position(group).filter(|position| *position <= through) else {
            return keep;
        };
        let unpinned_bytes = wal.compactable_bytes(group, through, &keep);
        let keep = with_tail(keep, position.max(Index(1))..=through);
        let bytes = unpinned_bytes.saturating_sub(wal.compactable_bytes(group, through, &keep));
        self.0.lock().delayed.insert(group, DelayedCompaction { through, bytes });
        keep
    }

    /// Drops the pins that have expired or take too much space. `free_bytes` is 0 on a full disk. Returns
    /// true if it has dropped any.
    pub(crate) fn enforce_limits(&self, free_bytes: u64) -> bool {
        let mut state = self.0.lock();
        let before = state.holders.len();
        let newest = state.holders.values().map(|holder| holder.renewed).max();
        state.holders.retain(|_, holder| {
            let is_superseded = newest.is_some_and(|at| at - holder.renewed > SUPERSEDED_TTL);
            !is_superseded && holder.renewed.elapsed() < TTL
        });
        loop {
            let pinned_bytes = state.pinned_bytes();
            if pinned_bytes <= MAX_PINNED_BYTES.min(free_bytes) {
                return state.holders.len() < before;
            }
            tracing::warn!(
                pinned_bytes,
                free_bytes,
                "dropping the log pin of an archiver that lags"
            );
            state.evict_stalest();
        }
    }
}

impl State {
    fn position(&self, group: GroupId) -> Option<Index> {
        self.holders.values().filter_map(|holder| holder.pin.position(group)).min()
    }

    fn evict_stalest(&mut self) {
        let stalest = self.holders.iter().min_by_key(|(_, holder)| holder.renewed);
        if let Some(id) = stalest.map(|(id, _)| *id) {
            self.holders.remove(&id);
        }
    }

    /// Forgets the compactions that the pins have passed, and returns the size of the others.
    fn pinned_bytes(&mut self) -> u64 {
        let mut delayed = std::mem::take(&mut self.delayed);
        delayed.retain(|group, compaction| {
            self.position(*group).is_some_and(|position| position < compaction.through)
        });
        self.delayed = delayed;
        self.delayed.values().map(|compaction| compaction.bytes).sum()
    }
}

/// Returns the union of `ranges` and `tail`, which ends no earlier than any of them.
fn with_tail(
    mut ranges: Vec<RangeInclusive<Index>>,
    tail: RangeInclusive<Index>,
) -> Vec<RangeInclusive<Index>> {
    let mut first = *tail.start();
    while let Some(range) = ranges.pop_if(|range| range.end().next() >= first) {
        first = first.min(*range.start());
    }
    ranges.push(first..=*tail.end());
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(3);

    fn pin_at(position: u64) -> LogPin {
        LogPin::new(BTreeMap::from([(GROUP, Index(position))]), GroupId(5))
    }

    fn delay_compaction(pins: &LogPins, through: u64, bytes: u64) {
        pins.0.lock().delayed.insert(GROUP, DelayedCompaction { through: Index(through), bytes });
    }

    #[test]
    fn tail_is_merged_with_ranges_that_it_touches() {
        let range = |first, last| Index(first)..=Index(last);
        let ranges = vec![range(1, 2), range(5, 7), range(10, 11)];
        assert_eq!(with_tail(ranges.clone(), range(8, 20)), [range(1, 2), range(5, 20)]);
        assert_eq!(with_tail(ranges, range(9, 20)), [range(1, 2), range(5, 7), range(9, 20)]);
    }

    #[test]
    fn lowest_position_counts_and_new_groups_are_pinned_whole() {
        let pins = LogPins::default();
        pins.renew(1, pin_at(9));
        pins.renew(2, pin_at(7));
        assert_eq!(pins.position(GROUP), Some(Index(7)));
        assert_eq!(pins.position(GroupId(4)), None);
        assert_eq!(pins.position(GroupId(5)), Some(Index::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn pin_expires_and_does_so_sooner_if_another_is_renewed() {
        let pins = LogPins::default();
        pins.renew(1, pin_at(1));
        tokio::time::advance(2 * SUPERSEDED_TTL).await;
        assert!(!pins.enforce_limits(u64::MAX));
        pins.renew(2, pin_at(9));
        assert!(pins.enforce_limits(u64::MAX));
        assert_eq!(pins.position(GROUP), Some(Index(9)));
        tokio::time::advance(TTL).await;
        assert!(pins.enforce_limits(u64::MAX));
        assert_eq!(pins.position(GROUP), None);
    }

    #[tokio::test(start_paused = true)]
    async fn pin_counts_as_interrupted_if_it_needs_released_group_again() {
        let pins = LogPins::default();
        let second = Duration::from_secs(1);
        pins.renew(1, pin_at(1));
        tokio::time::advance(second).await;
        assert_eq!(pins.renew(1, LogPin::new(BTreeMap::new(), GroupId(5))), second);
        assert_eq!(pins.renew(1, pin_at(1)), Duration::ZERO);
    }

    #[test]
    fn pin_yields_to_byte_limit_and_to_low_disk() {
        for (bytes, free_bytes, is_dropped) in
            [(100, 100, false), (101, 100, true), (MAX_PINNED_BYTES + 1, u64::MAX, true)]
        {
            let pins = LogPins::default();
            pins.renew(1, pin_at(1));
            delay_compaction(&pins, 9, bytes);
            assert_eq!(pins.enforce_limits(free_bytes), is_dropped);
            assert_eq!(pins.position(GROUP).is_none(), is_dropped);
        }
    }

    #[test]
    fn entries_that_pin_has_passed_do_not_count() {
        let pins = LogPins::default();
        pins.renew(1, pin_at(9));
        delay_compaction(&pins, 9, 100);
        assert!(!pins.enforce_limits(0));
    }
}
