//! One step of a scan over named records, such as the keys of a database.
//!
//! **Invariant:** a scan returns every selected record that exists from its first step to its last.
//! **Invariant:** a scan of a bounded number of records ends, whatever other clients do. It has at
//! most the three [passes](Pass), and each step of the last one raises the hash in its cursor.

use std::collections::BTreeMap;

use bytes::Bytes;
use replication::Position;
use replication::command::Record;

use crate::cursors::{Cursor, OFFSET_BITS, Pass, Progress};
use crate::error::Result;
use crate::keyspace::Page;
use crate::murmur;
use crate::reply::check_size;
use crate::resources::Resources;

/// Maximum number of records in one read of the store.
pub(super) const PAGE_RECORDS: usize = 1000;
/// A pass that meets this many recently written records in a row is taken to follow a writer that it
/// cannot overtake.
const MAX_RECENT_RECORDS: usize = 1_000_000;
/// A step in the order of hashes reads all records, so it returns this fraction of them.
const STEPS_BY_HASH: usize = 32;
/// Maximum memory of the records that one step in the order of hashes returns.
const MAX_HASH_PAGE_BYTES: usize = 8 << 20;

/// The records that a scan visits.
pub(super) trait ScanSource {
    /// Lists about `limit` records in the order of their names.
    fn page(&mut self, after: Option<&Bytes>, limit: usize) -> Result<Page>;

    /// Returns whether the options of the scan select a record.
    fn selects(&self, name: &[u8], record: &Record) -> Result<bool>;

    /// See [`Store::position`](crate::Store::position).
    fn position(&self) -> Option<Position>;
}

/// The result of one step.
pub(super) struct Step {
    /// 0 at the end of the scan.
    pub(super) next_cursor: u64,
    /// The selected records with their names.
    pub(super) records: Vec<(Bytes, Record)>,
}

/// Continues the scan at `cursor`, or starts one if that is 0. It visits about `count` records.
pub(super) fn step(
    source: &mut dyn ScanSource,
    resources: &Resources,
    cursor: u64,
    count: usize,
) -> Result<Step> {
    let start = Progress { after: None, started_at: source.position(), recent_records: 0 };
    if cursor == 0 {
        return step_by_name(source, resources, Pass::First, &start, count);
    }
    let Cursor { pass, offset } = Cursor::decode(cursor);
    if pass == Pass::ByHash {
        return step_by_hash(source, offset);
    }
    let progress = resources.cursors.lock().resume(offset);
    match progress {
        Some(progress) if progress.recent_records <= MAX_RECENT_RECORDS => {
            step_by_name(source, resources, pass, &progress, count)
        }
        None if pass == Pass::First => step_by_name(source, resources, Pass::Second, &start, count),
        _ => step_by_hash(source, 0),
    }
}

fn step_by_name(
    source: &mut dyn ScanSource,
    resources: &Resources,
    pass: Pass,
    progress: &Progress,
    count: usize,
) -> Result<Step> {
    // A client may keep adding names ahead of the scan, such as names with a timestamp. The pages
    // double while they have only recent records, so that the scan overtakes that client.
    let limit = count.max(progress.recent_records).min(PAGE_RECORDS);
    let page = source.page(progress.after.as_ref(), limit)?;
    let is_recent = |record: &Record| progress.started_at.is_some_and(|at| record.version > at);
    let recent_records = if page.records.iter().all(|(_, record)| is_recent(record)) {
        progress.recent_records + page.records.len()
    } else {
        0
    };

    let mut records = Vec::new();
    for (name, record) in page.records {
        if source.selects(&name, &record)? {
            records.push((name, record));
        }
    }
    let Some(last_name) = page.continue_after else { return Ok(Step { next_cursor: 0, records }) };
    // The table counts only the bytes of the name, which may be part of a larger buffer.
    let after = Some(Bytes::copy_from_slice(&last_name));
    let next = Progress { after, started_at: progress.started_at, recent_records };
    let offset = resources.cursors.lock().open(next);
    Ok(Step { next_cursor: Cursor { pass, offset }.encode(), records })
}

/// Reads all records, and returns those with the lowest hashes from `first_hash` on.
fn step_by_hash(source: &mut dyn ScanSource, first_hash: u64) -> Result<Step> {
    let mut lowest = LowestHashes::default();
    let mut selected_count = 0;
    let mut after = None;
    loop {
        let page = source.page(after.as_ref(), PAGE_RECORDS)?;
        for (name, record) in page.records {
            if !source.selects(&name, &record)? {
                continue;
            }
            selected_count += 1;
            let hash = murmur::hash(&name) >> (u64::BITS - OFFSET_BITS);
            if hash >= first_hash {
                lowest.insert(hash, name, record)?;
            }
        }
        after = page.continue_after;
        if after.is_none() {
            break;
        }
    }
    while lowest.by_hash.len() > PAGE_RECORDS.max(selected_count / STEPS_BY_HASH) {
        lowest.drop_highest();
    }
    let next_cursor =
        lowest.first_dropped.map_or(0, |offset| Cursor { pass: Pass::ByHash, offset }.encode());
    Ok(Step { next_cursor, records: lowest.by_hash.into_values().flatten().collect() })
}

/// The records with the lowest hashes, within [`MAX_HASH_PAGE_BYTES`].
#[derive(Default)]
struct LowestHashes {
    /// A cursor cannot point between records with the same hash, so they stay together.
    by_hash: BTreeMap<u64, Vec<(Bytes, Record)>>,
    bytes: usize,
    /// The lowest hash that did not fit. All inserted records below it are in `by_hash`.
    first_dropped: Option<u64>,
}

impl LowestHashes {
    fn insert(&mut self, hash: u64, name: Bytes, record: Record) -> Result<()> {
        if self.first_dropped.is_some_and(|first_dropped| hash >= first_dropped) {
            return Ok(());
        }
        self.bytes += record_bytes(&name, &record);
        self.by_hash.entry(hash).or_insert_with(|| Vec::with_capacity(1)).push((name, record));
        // The lowest hash always stays, or the scan would not advance.
        while self.bytes > MAX_HASH_PAGE_BYTES && self.by_hash.len() > 1 {
            self.drop_highest();
        }
        // A single record may be as large as the store allows.
        if self.by_hash.first_key_value().is_some_and(|(_, records)| records.len() == 1) {
            return Ok(());
        }
        check_size(self.bytes)
    }

    fn drop_highest(&mut self) {
        let Some((hash, records)) = self.by_hash.pop_last() else { return };
        self.first_dropped = Some(hash);
        for (name, record) in &records {
            self.bytes -= record_bytes(name, record);
        }
    }
}

fn record_bytes(name: &[u8], record: &Record) -> usize {
    let content_type_len = record.content_type.as_ref().map_or(0, String::len);
    size_of::<(Bytes, Record)>() + name.len() + record.value.len() + content_type_len
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Range;
    use std::sync::Arc;

    use replication::{Epoch, Index};

    use super::*;
    use crate::keyspace::new_record;

    /// Records whose names are consecutive numbers. The number of a record is also its log index.
    struct Window {
        numbers: Range<u64>,
        value: Bytes,
    }

    fn window(len: u64) -> Window {
        Window { numbers: 1..len + 1, value: Bytes::new() }
    }

    fn number_of(name: &[u8]) -> u64 {
        u64::from_be_bytes(name.try_into().unwrap())
    }

    const fn position(index: u64) -> Position {
        Position { epoch: Epoch(1), index: Index(index) }
    }

    impl ScanSource for Window {
        fn page(&mut self, after: Option<&Bytes>, limit: usize) -> Result<Page> {
            let start = after.map_or(0, |name| number_of(name) + 1).max(self.numbers.start);
            let end = self.numbers.end.min(start + limit as u64);
            let name = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
            let record =
                |number| Record { version: position(number), ..new_record(self.value.clone()) };
            let records = (start..end).map(|number| (name(number), record(number))).collect();
            let continue_after = (end < self.numbers.end).then(|| name(end - 1));
            Ok(Page { records, continue_after })
        }

        fn selects(&self, _: &[u8], _: &Record) -> Result<bool> {
            Ok(true)
        }

        fn position(&self) -> Option<Position> {
            Some(position(self.numbers.end - 1))
        }
    }

    fn node(number: u64) -> Resources {
        Resources::new(Arc::new(|| unreachable!("a step reads no clock")), number << 48)
    }

    /// Runs a scan to its end. `run_step` gets the number of the step and its cursor.
    fn scan(max_steps: u64, mut run_step: impl FnMut(u64, u64) -> Result<Step>) -> Vec<u64> {
        let mut found = Vec::new();
        let mut cursor = 0;
        for step_number in 0..max_steps {
            let Step { next_cursor, records } = run_step(step_number, cursor).unwrap();
            found.extend(records.iter().map(|(name, _)| number_of(name)));
            cursor = next_cursor;
            if cursor == 0 {
                return found;
            }
        }
        panic!("the scan has not ended after {max_steps} steps");
    }

    #[test]
    fn scan_repeats_nothing_while_another_client_opens_many_scans() {
        let node = node(1);
        let found = scan(3, |_, cursor| {
            for _ in 0..10_000 {
                step(&mut window(300), &node, 0, 1)?;
            }
            step(&mut window(300), &node, cursor, 100)
        });
        assert_eq!(found, Vec::from_iter(1..=300));
    }

    #[test]
    fn scan_starts_again_in_name_order_after_one_failover() {
        let nodes = [node(1), node(2)];
        let found = scan(5, |step_number, cursor| {
            step(&mut window(30), &nodes[usize::from(step_number >= 2)], cursor, 10)
        });
        assert_eq!(found, Vec::from_iter((1..=20).chain(1..=30)));
    }

    #[test]
    fn scan_ends_and_misses_nothing_although_every_cursor_is_lost() {
        let found = scan(7, |step_number, cursor| {
            // Another client deletes the first records and adds further ones.
            let numbers = 100 * step_number..4000 + 100 * step_number;
            step(&mut Window { numbers, ..window(0) }, &node(step_number), cursor, 10)
        });
        assert!(BTreeSet::from_iter(found).is_superset(&(700..4000).collect()));
    }

    #[test]
    fn step_by_hash_stays_within_memory_limit() {
        let mut source = Window { value: vec![0; 1 << 20].into(), ..window(50) };
        let first_cursor = Cursor { pass: Pass::ByHash, offset: 0 }.encode();
        let mut found = scan(8, |_, cursor| {
            let result = step(&mut source, &node(1), cursor.max(first_cursor), 10)?;
            assert!(result.records.len() < 8);
            Ok(result)
        });
        found.sort_unstable();
        assert_eq!(found, Vec::from_iter(1..=50));
    }

    #[test]
    fn step_by_hash_returns_records_above_reply_limit() {
        let mut source = Window { value: vec![0; crate::MAX_REPLY_BYTES + 1].into(), ..window(3) };
        let first_cursor = Cursor { pass: Pass::ByHash, offset: 0 }.encode();
        let mut found =
            scan(3, |_, cursor| step(&mut source, &node(1), cursor.max(first_cursor), 10));
        found.sort_unstable();
        assert_eq!(found, [1, 2, 3]);
    }

    #[test]
    fn scan_overtakes_client_that_adds_more_than_count_records_per_step() {
        let node = node(1);
        let mut source = window(100);
        let found = scan(40, |_, cursor| {
            let result = step(&mut source, &node, cursor, 10);
            source.numbers.end += 200;
            result
        });
        assert!(found.starts_with(&Vec::from_iter(1..=100)));
    }

    #[test]
    fn scan_ends_behind_client_that_replaces_records_faster_than_largest_page() {
        let node = node(1);
        let found = scan(1100, |step_number, cursor| {
            let numbers = 2000 * step_number..2000 * (step_number + 1);
            let mut result = step(&mut Window { numbers, ..window(0) }, &node, cursor, 1000)?;
            result.records.truncate(1);
            Ok(result)
        });
        assert!(found.len() > MAX_RECENT_RECORDS / PAGE_RECORDS);
    }
}
