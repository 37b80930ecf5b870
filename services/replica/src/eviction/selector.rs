//! Selects the keys to evict, in bounded memory.
//!
//! A cursor cycles through the keys, like the hand of the CLOCK algorithm, and fills a pool with those
//! of the lowest ranks. A scan ends after a whole cycle, which gives the exact order. It ends earlier if
//! the pool is full of keys that rank low in the sample of the previous cycle. The cost of an eviction
//! therefore does not grow with the store. A sample of adjacent keys would not do, because keys with a
//! common prefix are often equally hot.

use std::collections::BinaryHeap;

use bytes::Bytes;
use redis::elements::CollectionId;
use replication::Position;

use super::cursor::{Visit, by_expiry, by_key};
use super::ranking::Ranking;
use super::sample::RankSample;
use crate::store::elements::with_prefix;
use crate::store::engine::key_counts::{stored_bytes, stored_record_bytes};
use crate::store::engine::{Engine, Footprint, Result, Snapshot};

/// Limits of the pool: its memory, and the size of the records that it names.
const POOL_BYTES: usize = 12 << 20;
const POOL_RECORD_BYTES: usize = 128 << 20;
/// The cost of reading a record is its size plus this.
const RECORD_COST: usize = 1024;
/// Cost after which a step of a scan ends, and releases its snapshot.
const STEP_COST: usize = 64 << 20;
/// Ratio of the cost of a scan to that of its evictable keys, above which the expiry index is cheaper.
const SPARSE_RATIO: usize = 8;
/// A pool is kept for one tick per this cost of its scan, so that refreshing it takes little time.
const COST_PER_TICK: usize = 4 << 20;
/// The percentile up to which a rank is low. It grows with the excess, so that scans get shorter.
const PERCENTILE_MIN: u64 = 12;
const PERCENTILE_MAX: u64 = 50;
/// Maximum number of element records that one round measures.
const MEASURED_ELEMENTS_MAX: usize = 1 << 20;

/// A key in the pool. Candidates are ordered by rank.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate {
    rank: u64,
    pub(super) version: Position,
    pub(super) key: Bytes,
    pub(super) record_bytes: usize,
}

/// An unfinished scan.
#[derive(Default)]
struct Scan {
    /// The cursor at its start.
    origin: Option<Bytes>,
    has_wrapped: bool,
    lowest: BinaryHeap<Candidate>,
    memory_bytes: usize,
    record_bytes: usize,
    evictable_keys: usize,
    cost: usize,
    /// The part of `cost` that the evictable keys took.
    evictable_cost: usize,
}

impl Scan {
    /// Adds a candidate, and moves those that exceed the limits to `survivors`.
    fn add(&mut self, candidate: Candidate, survivors: &mut RankSample) {
        self.evictable_keys += 1;
        self.evictable_cost += RECORD_COST + candidate.record_bytes;
        self.memory_bytes += size_of::<Candidate>() + candidate.key.len();
        self.record_bytes += candidate.record_bytes;
        self.lowest.push(candidate);
        while (self.memory_bytes > POOL_BYTES || self.record_bytes > POOL_RECORD_BYTES)
            && self.lowest.len() > 1
            && let Some(highest) = self.lowest.pop()
        {
            self.memory_bytes -= size_of::<Candidate>() + highest.key.len();
            self.record_bytes -= highest.record_bytes;
            survivors.add(highest.rank);
        }
    }

    fn is_full_up_to(&self, rank: u64) -> bool {
        self.evictable_keys > self.lowest.len()
            && self.lowest.peek().is_some_and(|highest| highest.rank <= rank)
    }
}

/// The keys of one round.
pub(super) struct Selection {
    pub(super) keys: Vec<Candidate>,
    pub(super) covers_excess: bool,
}

#[derive(Default)]
pub(super) struct Selector {
    uses_expiry_index: bool,
    /// The last position that was read, or `None` at the start of a cycle.
    cursor: Option<Bytes>,
    scan: Scan,
    survivors: RankSample,
    /// The lowest rank is last.
    pool: Vec<Candidate>,
    /// The ticks until the pool is outdated.
    remaining_ticks: usize,
    /// A scan has finished.
    pub(super) is_warm: bool,
}

impl Selector {
    pub(super) const fn has_candidates(&self) -> bool {
        !self.pool.is_empty()
    }

    /// Ages the pool, for a policy under which a new key can rank below the candidates.
    pub(super) fn tick(&mut self) {
        self.remaining_ticks = self.remaining_ticks.saturating_sub(1);
        if self.remaining_ticks == 0 {
            for candidate in self.pool.drain(..) {
                self.survivors.add(candidate.rank);
            }
        }
    }

    /// Runs one step of the scan that refills the pool. Returns whether the scan has finished.
    pub(super) fn refill(
        &mut self,
        engine: &dyn Engine,
        ranking: &Ranking,
        excess_percent: u64,
    ) -> Result<bool> {
        let percent = PERCENTILE_MIN.saturating_add(excess_percent).min(PERCENTILE_MAX);
        let low_rank = if ranking.policy.is_random() {
            Some(u64::MAX / 100 * percent)
        } else {
            self.survivors.percentile(percent)
        };
        let snapshot = engine.snapshot()?;
        let visits = if self.uses_expiry_index {
            by_expiry(engine, &*snapshot, self.cursor.clone())
        } else {
            by_key(&*snapshot, self.cursor.clone())
        };
        let max_cost = self.scan.cost + STEP_COST;
        for visit in visits {
            let Visit { cursor, found } = visit?;
            let is_past_origin = self.scan.origin.as_ref().is_some_and(|origin| cursor > *origin);
            if (self.scan.has_wrapped && is_past_origin)
                || low_rank.is_some_and(|rank| self.scan.is_full_up_to(rank))
            {
                self.finish_scan();
                return Ok(true);
            }
            let record_bytes =
                found.as_ref().map_or(0, |(key, record)| key.len() + record.value.len());
            if let Some((key, record)) = found
                && let Some(rank) = ranking.rank(&key, &record)
            {
                // A key that the engine returns may share its buffer with the value.
                let key = Bytes::copy_from_slice(&key);
                let candidate = Candidate { rank, version: record.version, key, record_bytes };
                self.scan.add(candidate, &mut self.survivors);
            }
            self.cursor = Some(cursor);
            self.scan.cost += RECORD_COST + record_bytes;
            if self.scan.cost >= max_cost {
                if !self.uses_expiry_index
                    && self.scan.cost > SPARSE_RATIO * self.scan.evictable_cost
                {
                    *self = Self { uses_expiry_index: true, ..Self::default() };
                }
                return Ok(false);
            }
        }
        self.cursor = None;
        let is_finished = self.scan.has_wrapped || self.scan.origin.is_none();
        self.scan.has_wrapped = true;
        if is_finished {
            self.finish_scan();
        }
        self.survivors.finish_cycle();
        Ok(is_finished)
    }

    fn finish_scan(&mut self) {
        let next = Scan { origin: self.cursor.clone(), ..Scan::default() };
        let scan = std::mem::replace(&mut self.scan, next);
        self.pool = scan.lowest.into_sorted_vec();
        // The upper half of the keys must first be compared with those that arrive meanwhile.
        let len = self.pool.len().min(scan.evictable_keys.div_ceil(2));
        for candidate in self.pool.drain(len..) {
            self.survivors.add(candidate.rank);
        }
        self.pool.reverse();
        self.remaining_ticks = scan.cost / COST_PER_TICK;
        self.is_warm = true;
    }

    /// Takes candidates of `excess_bytes` from the pool. It skips those that were used since the scan.
    pub(super) fn select(
        &mut self,
        engine: &dyn Engine,
        ranking: &Ranking,
        mut excess_bytes: u64,
    ) -> Result<Selection> {
        let snapshot = engine.snapshot()?;
        let mut keys = Vec::new();
        let mut measurable = MEASURED_ELEMENTS_MAX;
        while excess_bytes > 0
            && measurable > 0
            && let Some(mut candidate) = self.pool.pop()
        {
            let Some(record) = snapshot.get(&candidate.key)? else { continue };
            let Some(rank) = ranking.rank(&candidate.key, &record) else { continue };
            if rank > candidate.rank && !ranking.policy.is_random() {
                self.survivors.add(rank);
                continue;
            }
            let footprint = Footprint::of(&candidate.key, &record);
            let mut bytes = stored_bytes(&candidate.key, footprint).cast_unsigned();
            if let Some(id) = footprint.collection {
                bytes += measure_elements(&*snapshot, id, excess_bytes, &mut measurable)?;
            }
            excess_bytes = excess_bytes.saturating_sub(bytes);
            candidate.version = record.version;
            keys.push(candidate);
        }
        Ok(Selection { keys, covers_excess: excess_bytes == 0 })
    }
}

/// Returns the size of a collection's element records. It stops at `max_bytes` or `measurable` records.
fn measure_elements(
    snapshot: &dyn Snapshot,
    id: CollectionId,
    max_bytes: u64,
    measurable: &mut usize,
) -> Result<u64> {
    let mut bytes = 0;
    let owner_records = with_prefix(snapshot, id.owner_key());
    for found in owner_records.chain(with_prefix(snapshot, id.record_key(&[]))) {
        let (key, record) = found?;
        bytes += stored_record_bytes(&key, &record);
        *measurable -= 1;
        if bytes >= max_bytes || *measurable == 0 {
            break;
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use replication::command::{Record, Space};
    use replication::{Epoch, Index};

    use super::*;
    use crate::config::{EvictionPolicy, Store};
    use crate::recent_reads::RecentReads;
    use crate::store::engine::memory::Memory;

    fn ranking_of(policy: EvictionPolicy) -> Ranking {
        let store = Store { evict_above_bytes: 1, eviction_policy: policy, ..Store::default() };
        let reads = Arc::new(RecentReads::new(&store));
        reads.advance(Index(1_000_000));
        Ranking { policy, reads, recent_since: 0, now_ms: 0 }
    }

    fn record(index: u64, expires_at_ms: Option<u64>) -> Record {
        let version = Position { epoch: Epoch(1), index: Index(index) };
        Record { version, expires_at_ms, content_type: None, value: Bytes::new() }
    }

    fn small_store() -> Memory {
        let engine = Memory::new("g");
        let records = vec![
            (Space::Request.key(b"retry"), record(1, Some(1))),
            (Space::User.key(b"permanent"), record(2, None)),
            (Space::User.key(b"old"), record(3, Some(9))),
            (Space::User.key(b"short"), record(4, Some(7))),
            (Space::User.key(b"new"), record(5, Some(8))),
        ];
        engine.load(records).unwrap();
        engine
    }

    fn refill(selector: &mut Selector, engine: &Memory, ranking: &Ranking) {
        while !selector.refill(engine, ranking, 0).unwrap() {}
    }

    fn select(engine: &Memory, ranking: &Ranking, after_scan: impl FnOnce()) -> Vec<Bytes> {
        let mut selector = Selector::default();
        refill(&mut selector, engine, ranking);
        after_scan();
        let selection = selector.select(engine, ranking, 1).unwrap();
        selection.keys.iter().map(|candidate| candidate.key.slice(1..)).collect()
    }

    #[test]
    fn policy_selects_lowest_user_key_unless_read_since_scan() {
        for (policy, first, second) in [
            (EvictionPolicy::AllKeysLru, "permanent", "old"),
            (EvictionPolicy::VolatileLru, "old", "short"),
            (EvictionPolicy::AllKeysLfu, "permanent", "old"),
            (EvictionPolicy::VolatileLfu, "old", "short"),
            (EvictionPolicy::VolatileTtl, "short", "new"),
        ] {
            let ranking = ranking_of(policy);
            assert_eq!(select(&small_store(), &ranking, || ()), [first]);
            let read = || ranking.reads.record(&Space::User.key(first.as_bytes()));
            assert_eq!(select(&small_store(), &ranking, read), [second]);
        }
    }

    #[test]
    fn volatile_ttl_ignores_old_reads_and_spares_key_that_lost_ttl() {
        let engine = small_store();
        let key = Space::User.key(b"short");
        let mut ranking = ranking_of(EvictionPolicy::VolatileTtl);
        ranking.reads.record(&key);
        ranking.recent_since = ranking.reads.now() + 1;
        assert_eq!(select(&engine, &ranking, || ()), ["short"]);
        let persist = || engine.load(vec![(key, record(6, None))]).unwrap();
        assert_eq!(select(&engine, &ranking, persist), ["new"]);
    }

    #[test]
    fn store_with_few_expiring_keys_is_scanned_by_expiry_index() {
        let engine = small_store();
        let large = Record { value: vec![0; 1 << 20].into(), ..record(1, None) };
        for number in 0..200_u8 {
            engine.load(vec![(Space::User.key(&[0, number]), large.clone())]).unwrap();
        }
        let ranking = ranking_of(EvictionPolicy::VolatileLru);
        let mut selector = Selector::default();
        refill(&mut selector, &engine, &ranking);
        assert!(selector.uses_expiry_index);
        assert_eq!(select(&engine, &ranking, || ()), ["old"]);
    }

    #[test]
    fn scan_of_large_store_ends_early_and_passes_over_hot_prefix() {
        let engine = Memory::new("g");
        let ranking = ranking_of(EvictionPolicy::AllKeysLru);
        let key = |number: u64| Space::User.key(&number.to_be_bytes());
        let value = Bytes::from(vec![0; 1 << 20]);
        for number in 0..10_000 {
            let record = Record { value: value.clone(), ..record(number * 7919 % 10_000, None) };
            engine.load(vec![(key(number), record)]).unwrap();
            if number < 2000 {
                ranking.reads.record(&key(number));
            }
        }
        let mut selector = Selector::default();
        refill(&mut selector, &engine, &ranking);
        refill(&mut selector, &engine, &ranking);
        assert!(selector.cursor.as_ref().is_some_and(|cursor| *cursor < key(5000)));
        assert_eq!(selector.pool.len(), 127);
        for candidate in &selector.pool {
            assert!(candidate.key >= key(2000));
            assert!(candidate.version.index < Index(2500));
        }
    }
}
