//! The transactional IDs of one coordinator, with their indexes and their total size.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::record::Record;
use super::types::{Description, Filter, Statistics};

/// The size at which a page of a list ends.
const PAGE_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Table {
    records: BTreeMap<String, Record>,
    ids_by_producer: BTreeMap<i64, String>,
    /// The IDs with an open transaction.
    open: BTreeSet<String>,
    bytes: usize,
}

impl Table {
    pub(super) fn get(&self, id: &str) -> Option<&Record> {
        self.records.get(id)
    }

    pub(super) fn find_producer(&self, producer_id: i64) -> Option<(&str, &Record)> {
        let id = self.ids_by_producer.get(&producer_id)?;
        Some((id, self.records.get(id)?))
    }

    pub(super) fn insert(&mut self, id: &str, record: Record) {
        self.remove(id);
        self.bytes += record.size(id);
        for producer_id in record.producer_ids() {
            self.ids_by_producer.insert(producer_id, id.to_owned());
        }
        if record.state.is_open() {
            self.open.insert(id.to_owned());
        }
        self.records.insert(id.to_owned(), record);
    }

    pub(super) fn remove(&mut self, id: &str) {
        if let Some(record) = self.records.remove(id) {
            self.bytes -= record.size(id);
            for producer_id in record.producer_ids() {
                self.ids_by_producer.remove(&producer_id);
            }
            self.open.remove(id);
        }
    }

    pub(super) fn retire_all(&mut self) {
        for record in self.records.values_mut() {
            record.is_retired = true;
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns copies of the open transactions that `select` accepts.
    pub(super) fn open_where(&self, select: impl Fn(&Record) -> bool) -> Vec<(String, Record)> {
        let selected = self.open_records().filter(|(_, record)| select(record));
        selected.map(|(id, record)| (id.clone(), record.clone())).collect()
    }

    pub(super) fn open_records(&self) -> impl Iterator<Item = (&String, &Record)> {
        self.open.iter().filter_map(|id| self.records.get_key_value(id))
    }

    /// Returns the IDs without an open transaction whose last use was before `before_ms`.
    pub(super) fn idle_since(&self, before_ms: u64) -> Vec<String> {
        let is_idle = |record: &Record| !record.state.is_open() && record.updated_ms < before_ms;
        let idle = self.records.iter().filter(|(_, record)| is_idle(record));
        idle.map(|(id, _)| id.clone()).collect()
    }

    pub(super) fn page(&self, filter: &Filter, after: &str) -> Vec<Description> {
        let mut page = Vec::new();
        let mut bytes = 0;
        for (id, record) in self.records.range::<str, _>((Bound::Excluded(after), Bound::Unbounded))
        {
            if record.matches(filter) {
                page.push(record.describe(id));
                bytes += record.size(id);
            }
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        page
    }

    pub(super) fn statistics(&self) -> Statistics {
        Statistics {
            ids: self.records.len() as u64,
            open_transactions: self.open.len() as u64,
            oldest_started_ms: self
                .open_records()
                .filter_map(|(_, record)| record.started_ms)
                .min(),
        }
    }
}
