//! Range reads with sorting, limits, filters and pagination.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ids::{KeyRange, Revision};
use super::mvcc::{Mvcc, Record, RevisionError};

/// The sort order of a range read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortOrder {
    #[default]
    None,
    Ascend,
    Descend,
}

/// The field by which a range read is sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// Inclusive bounds on the revisions of the returned keys. `None` means no bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionFilter {
    pub min_mod: Option<Revision>,
    pub max_mod: Option<Revision>,
    pub min_create: Option<Revision>,
    pub max_create: Option<Revision>,
}

impl RevisionFilter {
    fn is_set(&self) -> bool {
        *self != Self::default()
    }

    pub(super) fn keeps(&self, record: &Record) -> bool {
        self.min_mod.is_none_or(|min| record.mod_revision >= min)
            && self.max_mod.is_none_or(|max| record.mod_revision <= max)
            && self.min_create.is_none_or(|min| record.create_revision >= min)
            && self.max_create.is_none_or(|max| record.create_revision <= max)
    }
}

/// A range read, with the semantics of etcd's `RangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeQuery {
    pub range: KeyRange,
    /// `None` reads the current revision.
    pub revision: Option<Revision>,
    /// 0 means no limit.
    pub limit: u64,
    pub order: SortOrder,
    pub target: SortTarget,
    pub keys_only: bool,
    pub count_only: bool,
    pub filter: RevisionFilter,
}

impl RangeQuery {
    #[must_use]
    pub fn of(range: KeyRange) -> Self {
        Self {
            range,
            revision: None,
            limit: 0,
            order: SortOrder::None,
            target: SortTarget::Key,
            keys_only: false,
            count_only: false,
            filter: RevisionFilter::default(),
        }
    }

    /// Returns true if the records are returned in ascending key order, which needs no sort.
    pub(super) fn is_key_order(&self) -> bool {
        self.target == SortTarget::Key && self.order != SortOrder::Descend
    }

    /// Returns the number of records to read. One beyond the limit shows whether there are more.
    pub(super) fn max_records(&self) -> usize {
        match self.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX).saturating_add(1),
        }
    }

    /// Returns how many keys, taken in key order, take part in the sort. As in etcd, a sort target
    /// without an order applies only to the first keys.
    pub(super) fn candidates(&self) -> usize {
        match self.order {
            SortOrder::None if !self.filter.is_set() => self.max_records(),
            _ => usize::MAX,
        }
    }
}

/// The result of a [`RangeQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeResult {
    /// The store's revision at the time of reading, also for a historical read.
    pub revision: Revision,
    pub records: Vec<Arc<Record>>,
    /// True if the response must omit the values.
    pub keys_only: bool,
    /// True if the limit truncated the records.
    pub more: bool,
    /// Keys in the range, before limit and filters.
    pub count: u64,
}

/// One page of a range in key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub records: Vec<Arc<Record>>,
    /// The first key that did not fit.
    pub next: Option<Bytes>,
}

/// The size limit of a page. A page always has room for one key.
#[derive(Clone, Copy, Debug)]
pub struct PageLimit {
    pub keys: usize,
    pub bytes: usize,
}

impl Mvcc {
    pub fn range(&self, query: &RangeQuery) -> Result<RangeResult, RevisionError> {
        self.check_revision(query.revision)?;
        let count = self.count_range(&query.range, query.revision);
        let mut result = RangeResult {
            revision: self.revision(),
            records: Vec::new(),
            keys_only: query.keys_only,
            more: false,
            count,
        };
        if query.count_only {
            return Ok(result);
        }
        let limit = usize::try_from(query.limit).unwrap_or(usize::MAX);
        result.records = self
            .scan(&query.range, query.revision)
            .take(query.candidates())
            .filter(|record| query.filter.keeps(record))
            .take(if query.is_key_order() { query.max_records() } else { usize::MAX })
            .cloned()
            .collect();
        if !query.is_key_order() {
            result.records.sort_by(|a, b| compare(a, b, query.order, query.target));
        }
        if limit > 0 && result.records.len() > limit {
            result.records.truncate(limit);
            result.more = true;
        }
        Ok(result)
    }

    /// Returns the first keys of `range` that fit into `limit`, and the start of the next page.
    pub fn page(
        &self,
        range: &KeyRange,
        revision: Option<Revision>,
        limit: PageLimit,
        keys_only: bool,
    ) -> Result<Page, RevisionError> {
        self.check_revision(revision)?;
        let mut page = Page { records: Vec::new(), next: None };
        let mut bytes = 0;
        for record in self.scan(range, revision) {
            bytes += record.key.len() + if keys_only { 0 } else { record.value.len() };
            let full = page.records.len() >= limit.keys || bytes > limit.bytes;
            if full && !page.records.is_empty() {
                page.next = Some(record.key.to_bytes());
                break;
            }
            page.records.push(Arc::clone(record));
        }
        Ok(page)
    }

    pub(super) fn count_range(&self, range: &KeyRange, revision: Option<Revision>) -> u64 {
        self.counts.count(&self.keys, range, revision)
    }
}

pub(super) fn compare(a: &Record, b: &Record, order: SortOrder, target: SortTarget) -> Ordering {
    let ascending = match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    if order == SortOrder::Descend { ascending.reverse() } else { ascending }
}

#[cfg(test)]
mod tests {
    use super::super::ids::LeaseId;
    use super::*;

    /// a=3 b=2 c=1 d=0, at revisions 2 to 5.
    fn four() -> Mvcc {
        let mut mvcc = Mvcc::default();
        for (key, value) in [("a", "3"), ("b", "2"), ("c", "1"), ("d", "0")] {
            let mut writer = mvcc.write();
            writer.put(key.as_bytes(), Bytes::from(value), LeaseId::NONE);
            writer.finish();
        }
        mvcc
    }

    fn keys(result: &RangeResult) -> String {
        result.records.iter().map(|record| str::from_utf8(&record.key).unwrap()).collect()
    }

    #[test]
    fn limit_applies_after_sorting_and_not_to_count() {
        let query = RangeQuery {
            limit: 2,
            order: SortOrder::Descend,
            target: SortTarget::Mod,
            ..RangeQuery::of(KeyRange::all())
        };
        let result = four().range(&query).unwrap();
        assert_eq!((keys(&result).as_str(), result.more, result.count), ("dc", true, 4));
    }

    #[test]
    fn sort_target_without_order_sorts_only_first_keys() {
        let query =
            RangeQuery { limit: 2, target: SortTarget::Value, ..RangeQuery::of(KeyRange::all()) };
        assert_eq!(keys(&four().range(&query).unwrap()), "cb");
    }

    #[test]
    fn filters_apply_before_limit_and_not_to_count() {
        let filter = RevisionFilter { min_mod: Some(Revision(3)), ..RevisionFilter::default() };
        let query = RangeQuery { limit: 2, filter, ..RangeQuery::of(KeyRange::all()) };
        let result = four().range(&query).unwrap();
        assert_eq!((keys(&result).as_str(), result.more, result.count), ("bc", true, 4));
    }

    #[test]
    fn reversed_range_is_empty() {
        let range = KeyRange::Between { start: "c".into(), end: "a".into() };
        let result = four().range(&RangeQuery::of(range)).unwrap();
        assert_eq!((result.records.len(), result.count), (0, 0));
    }

    #[test]
    fn pages_join_without_gap_or_overlap() {
        let mvcc = four();
        let mut range = KeyRange::all();
        let mut listed = Vec::new();
        loop {
            let limit = PageLimit { keys: 10, bytes: 4 };
            let page = mvcc.page(&range, None, limit, false).unwrap();
            listed.extend(page.records.iter().map(|record| record.key.clone()));
            let Some(next) = page.next else { break };
            range = KeyRange::From(next);
        }
        assert_eq!(listed, ["a", "b", "c", "d"]);
    }

    #[test]
    fn future_or_compacted_revision_is_rejected() {
        let mut mvcc = four();
        mvcc.compact(Revision(3)).unwrap();
        let at = |revision| RangeQuery {
            revision: Some(Revision(revision)),
            ..RangeQuery::of(KeyRange::all())
        };
        assert!(matches!(mvcc.range(&at(2)), Err(RevisionError::Compacted { .. })));
        assert_eq!(keys(&mvcc.range(&at(3)).unwrap()), "ab");
        assert!(matches!(mvcc.range(&at(6)), Err(RevisionError::Future { .. })));
    }
}
