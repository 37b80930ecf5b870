//! Range reads that are evaluated while their response is sent.
//!
//! A transaction can read the whole store thousands of times, and every member applies one that
//! also writes. It therefore collects a limited number of records. Each range read beyond that is
//! deferred: it becomes a [`RangeScan`] over an O(1) clone of the keys as the read saw them.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use super::idempotency::MAX_REPLY_BYTES;
use super::ids::KeyRange;
use super::mvcc::{Mvcc, Record, RevisionError, record_cost, visible};
use super::range::{RangeQuery, RangeResult, SortTarget, compare};
use super::txn::{OpResult, TxnResult};

/// Records that one request collects before its range reads are deferred.
const MAX_COLLECTED: usize = 8192;
// A result with deferred reads is too large to cache for an idempotency key, as the complete result
// is. Members that defer and members that do not therefore keep the same state.
const _: () = assert!(MAX_COLLECTED as u64 * record_cost(0, 0) > MAX_REPLY_BYTES);

/// Records read at a time in key order.
const BATCH: usize = 1024;
/// Any other order takes a pass over the range for each batch, so those batches are larger: at
/// least this many records, and enough to finish in [`MAX_PASSES`].
const MIN_SORTED_BATCH: usize = if cfg!(test) { 100 } else { 1 << 15 };
const MAX_PASSES: usize = 16;

/// The records that a query returns, in its order, read one batch at a time.
///
/// A clone continues from the same position. It shares the keys and copies only the pointers of the
/// current batch.
#[derive(Clone, Debug)]
pub(crate) struct RangeScan {
    mvcc: Mvcc,
    query: RangeQuery,
    batch: std::vec::IntoIter<Arc<Record>>,
    /// The last record of the previous batch.
    after: Option<Arc<Record>>,
    is_last_batch: bool,
    returned: u64,
}

impl RangeScan {
    /// The caller has checked the revision of `query`.
    pub(crate) fn new(mvcc: &Mvcc, query: RangeQuery) -> Self {
        let batch = Vec::new().into_iter();
        let is_last_batch = query.count_only;
        Self { mvcc: mvcc.clone(), query, batch, after: None, is_last_batch, returned: 0 }
    }

    fn next_unlimited(&mut self) -> Option<Arc<Record>> {
        if self.batch.as_slice().is_empty() && !self.is_last_batch {
            let is_key_order = self.query.is_key_order();
            let len = self.batch_len(is_key_order);
            let batch = if is_key_order { self.read_in_key_order(len) } else { self.select(len) };
            self.is_last_batch = batch.len() < len;
            self.after = batch.last().cloned();
            self.batch = batch.into_iter();
        }
        self.batch.next()
    }

    fn batch_len(&self, is_key_order: bool) -> usize {
        let sorted = || MIN_SORTED_BATCH.max(self.mvcc.keys.len() / MAX_PASSES);
        let returned = usize::try_from(self.returned).unwrap_or(usize::MAX);
        let remaining = self.query.max_records().saturating_sub(returned);
        remaining.min(if is_key_order { BATCH } else { sorted() })
    }

    fn read_in_key_order(&self, len: usize) -> Vec<Arc<Record>> {
        let (start, end) = self.query.range.bounds();
        let start = self.after.as_ref().map_or(start, |after| Bound::Included(&*after.key));
        let histories = self.mvcc.keys.range::<_, [u8]>((start, end));
        histories
            .skip(usize::from(self.after.is_some()))
            .filter_map(|(_, history)| visible(history, self.query.revision))
            .filter(|record| self.query.filter.keeps(record))
            .take(len)
            .cloned()
            .collect()
    }

    /// The first `len` records that sort after the previous batch. Ties are in key order.
    fn select(&self, len: usize) -> Vec<Arc<Record>> {
        let RangeQuery { range, revision, order, target, filter, .. } = &self.query;
        let by_order = |a: &&Arc<Record>, b: &&Arc<Record>| {
            compare(a, b, *order, *target).then_with(|| a.key.cmp(&b.key))
        };
        let is_pending = |record: &&Arc<Record>| {
            self.after.as_ref().is_none_or(|after| by_order(record, &after) == Ordering::Greater)
        };
        let candidates = self.mvcc.scan(range, *revision).take(self.query.candidates());
        let mut first = Vec::new();
        for record in candidates.filter(|record| filter.keeps(record)).filter(is_pending) {
            first.push(record);
            if first.len() >= 2 * len {
                first.select_nth_unstable_by(len, by_order);
                first.truncate(len);
            }
        }
        first.sort_unstable_by(by_order);
        first.into_iter().take(len).cloned().collect()
    }

    /// Call after the last record.
    fn totals(&mut self) -> RangeTotals {
        let more = self.next_unlimited().is_some();
        RangeTotals { more, count: self.mvcc.count_range(&self.query.range, self.query.revision) }
    }
}

impl Iterator for RangeScan {
    type Item = Arc<Record>;

    fn next(&mut self) -> Option<Arc<Record>> {
        if self.query.limit > 0 && self.returned >= self.query.limit {
            return None;
        }
        let record = self.next_unlimited()?;
        self.returned += 1;
        Some(record)
    }
}

/// The fields of a [`RangeResult`] that are known only after its last record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RangeTotals {
    pub(crate) more: bool,
    pub(crate) count: u64,
}

/// All records of a range read: the collected ones, then the deferred ones.
#[derive(Clone, Debug)]
pub(crate) struct RangeRecords {
    collected: std::vec::IntoIter<Arc<Record>>,
    deferred: Option<RangeScan>,
    totals: RangeTotals,
    /// True if the read needs no values, neither for its response nor for its order.
    pub(crate) is_key_listing: bool,
}

impl RangeRecords {
    /// Call once, after the last record.
    pub(crate) fn totals(&mut self) -> RangeTotals {
        self.deferred.as_mut().map_or(self.totals, RangeScan::totals)
    }
}

impl Iterator for RangeRecords {
    type Item = Arc<Record>;

    fn next(&mut self) -> Option<Arc<Record>> {
        self.collected.next().or_else(|| self.deferred.as_mut()?.next())
    }
}

/// The range reads of one request. After the first deferred read, all are deferred.
#[derive(Debug)]
pub(crate) struct RangeReads {
    /// The number of records that may still be collected.
    budget: usize,
    /// The number of reads that precede the deferred ones.
    complete: usize,
    deferred: VecDeque<RangeScan>,
    /// The positions of the [key listings](RangeRecords::is_key_listing) among the reads.
    key_listings: Vec<usize>,
    /// The number of calls of [`records`](Self::records).
    joined: usize,
}

impl RangeReads {
    /// For a caller that obtains each result through [`records`](Self::records).
    pub(crate) const fn deferring() -> Self {
        Self::with_budget(MAX_COLLECTED)
    }

    /// For a caller that needs complete results.
    pub(super) const fn collecting() -> Self {
        Self::with_budget(usize::MAX)
    }

    const fn with_budget(budget: usize) -> Self {
        Self { budget, complete: 0, deferred: VecDeque::new(), key_listings: Vec::new(), joined: 0 }
    }

    /// Runs a read. If it is deferred, the result lacks records and its totals are not set.
    pub(crate) fn read(
        &mut self,
        mvcc: &Mvcc,
        query: &RangeQuery,
    ) -> Result<RangeResult, RevisionError> {
        if query.keys_only && query.target != SortTarget::Value {
            self.key_listings.push(self.complete + self.deferred.len());
        }
        let is_deferring = !self.deferred.is_empty();
        if !is_deferring && matches!(query.range, KeyRange::One(_)) {
            self.complete += 1;
            return mvcc.range(query);
        }
        mvcc.check_revision(query.revision)?;
        let mut scan = RangeScan::new(mvcc, query.clone());
        let max_records = if is_deferring { 0 } else { self.budget.saturating_add(1) };
        let records: Vec<_> = scan.by_ref().take(max_records).collect();
        let RangeTotals { more, count } = if records.len() < max_records {
            self.budget -= records.len();
            self.complete += 1;
            scan.totals()
        } else {
            self.deferred.push_back(scan);
            RangeTotals { more: false, count: 0 }
        };
        let revision = mvcc.revision();
        let keys_only = query.keys_only;
        Ok(RangeResult { revision, records, keys_only, more, count })
    }

    /// Joins a result with its deferred part. Pass the results in the order in which they were
    /// read.
    pub(crate) fn records(&mut self, result: RangeResult) -> RangeRecords {
        let deferred = if self.complete > 0 { None } else { self.deferred.pop_front() };
        self.complete = self.complete.saturating_sub(1);
        let totals = RangeTotals { more: result.more, count: result.count };
        let is_key_listing = self.key_listings.binary_search(&self.joined).is_ok();
        self.joined += 1;
        RangeRecords { collected: result.records.into_iter(), deferred, totals, is_key_listing }
    }

    /// Returns true if any read is a [key listing](RangeRecords::is_key_listing).
    pub(crate) const fn has_key_listing(&self) -> bool {
        !self.key_listings.is_empty()
    }

    /// Returns true if no read was deferred.
    pub(crate) fn is_complete(&self) -> bool {
        self.deferred.is_empty()
    }

    /// Reads the deferred records into `result`.
    pub(crate) fn complete(&mut self, result: &mut TxnResult) {
        for op in &mut result.results {
            match op {
                OpResult::Range(range) => {
                    let collected = std::mem::take(&mut range.records);
                    let mut records = self.records(RangeResult { records: collected, ..*range });
                    range.records = records.by_ref().collect();
                    let totals = records.totals();
                    range.more = totals.more;
                    range.count = totals.count;
                }
                OpResult::Txn(nested) => self.complete(nested),
                OpResult::Put { .. } | OpResult::Delete { .. } => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        Author, Command, Delete, LeaseId, Op, Put, Reply, Request, Revision, RevisionFilter,
        SortOrder, Stamp, Store, Txn,
    };
    use super::*;

    const STAMP: Stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };

    fn put(key: usize) -> Op {
        let value = Some(vec![(key % 7) as u8].into());
        let key = format!("{key:05}").into();
        Op::Put(Put { key, value, lease: Some(LeaseId::NONE), previous: false })
    }

    fn store(keys: usize) -> Store {
        let mut store = Store::default();
        for at in 0..keys + keys / 4 {
            store.apply(STAMP, Command::Txn(Txn::always(put(at * 37 % keys))));
        }
        store
    }

    #[test]
    fn scan_in_batches_returns_same_result_as_range() {
        let mvcc = store(BATCH + 50).mvcc;
        let old = RevisionFilter { max_mod: Some(Revision(900)), ..RevisionFilter::default() };
        let none = RevisionFilter::default();
        for order in [SortOrder::None, SortOrder::Ascend, SortOrder::Descend] {
            for target in [SortTarget::Key, SortTarget::Mod, SortTarget::Value] {
                for (limit, filter, revision) in
                    [(0, none, None), (150, none, Some(Revision(700))), (150, old, None)]
                {
                    let all = RangeQuery::of(KeyRange::all());
                    let query = RangeQuery { revision, limit, order, target, filter, ..all };
                    let scanned = RangeReads::collecting().read(&mvcc, &query);
                    assert!(scanned == mvcc.range(&query), "{query:?}");
                }
            }
        }
    }

    #[test]
    fn writing_txn_defers_reads_and_reaches_same_state_and_result() {
        let read = || Op::Range(RangeQuery::of(KeyRange::all()));
        let delete = Delete { range: KeyRange::prefix("001".into()), previous: true };
        let nested = Txn { success: vec![read(), put(99_999), read()], ..Txn::default() };
        let mut success = vec![read(); 10];
        success.extend([Op::Txn(nested), Op::Delete(delete), read()]);
        let command = Command::Once {
            request: Request { key: "retry".into(), fingerprint: 1 },
            command: Box::new(Command::Txn(Txn { success, ..Txn::default() })),
        };
        let mut collecting = store(1000);
        let mut reads = RangeReads::deferring();
        let mut deferring = collecting.clone();
        let expected = collecting.apply(STAMP, command.clone());
        let logged = crate::store::LoggedCommand::new(Author::Node, STAMP, command);
        let reply = deferring.apply_logged(logged, &mut reads);
        assert!(deferring.encode() == collecting.encode());
        assert_eq!((reads.complete, reads.deferred.len()), (8, 5));

        deferring.apply(STAMP, Command::Txn(Txn::always(put(5))));
        deferring.apply(STAMP, Command::Compact { revision: deferring.revision() });
        let Reply::Txn(Ok(mut result)) = reply else { panic!("the transaction failed") };
        reads.complete(&mut result);
        assert!(Reply::Txn(Ok(result)) == expected);
    }
}
