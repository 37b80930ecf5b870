//! Finds the [element records](crate::elements) that no collection uses any more.

use std::collections::VecDeque;
use std::ops::Bound;

use bytes::Bytes;
use replication::command::Change;

use crate::elements::{CollectionId, Header, OWNER_PREFIX};
use crate::error::Result;
use crate::keyspace::Store;

/// The number of records that one step checks, and the number that it deletes.
const STEP_RECORDS: usize = 1024;
/// The number of records that the first read of a range requests. Most discarded ranges are short, and
/// a read continues beyond their end.
const FIRST_READ_RECORDS: usize = 32;

/// One pass over owner records and discarded ranges, in steps that each fit into a log entry. By default
/// it checks all of them.
///
/// A record that is unused in a committed state stays unused, so the caller may log the deletions at
/// any later time. A pass never reads a key twice, and so does not wait for its own deletions.
#[derive(Debug, Default)]
pub struct Sweep {
    /// The keys that remain to be checked, if the caller has selected them.
    selected: Option<std::vec::IntoIter<Bytes>>,
    /// The last owner record or discarded range that was checked.
    checked: Option<Bytes>,
    has_checked_all: bool,
    unused: VecDeque<UnusedRange>,
}

/// Records to delete.
#[derive(Debug)]
struct UnusedRange {
    /// The owner record or the record of the discarded range. It is deleted last, so that the next
    /// pass finishes a range that this one has left.
    source: Bytes,
    prefix: Bytes,
    start: Bound<Bytes>,
    /// The exclusive end, or `None` for all records with `prefix`.
    end: Option<Bytes>,
    /// The number of records that the next read requests.
    read_len: usize,
}

impl Sweep {
    /// Creates a pass that checks only the owner records and discarded ranges with these keys.
    #[must_use]
    pub fn of(keys: Vec<Bytes>) -> Self {
        Self { selected: Some(keys.into_iter()), ..Self::default() }
    }

    /// Returns the deletions of the next step, which may have none, or `None` after the last step.
    ///
    /// `store` must show a committed state that does not change during the call. It must also return
    /// expired records, because a header keeps its elements until its expiry is logged.
    pub fn step(&mut self, store: &mut dyn Store) -> Result<Option<Vec<Change>>> {
        if self.unused.is_empty() {
            if self.has_checked_all {
                return Ok(None);
            }
            self.find_unused_ranges(store)?;
        }
        let mut keys = Vec::new();
        while keys.len() < STEP_RECORDS
            && let Some(range) = self.unused.front_mut()
        {
            if range.collect_keys(store, &mut keys)? {
                self.unused.pop_front();
            }
        }
        Ok(Some(keys.into_iter().map(|key| Change::Delete { key }).collect()))
    }

    fn find_unused_ranges(&mut self, store: &mut dyn Store) -> Result<()> {
        if let Some(selected) = &mut self.selected {
            for key in selected.take(STEP_RECORDS) {
                let Some(record) = store.get(&key)? else { continue };
                self.unused.extend(UnusedRange::of(store, &key, &record.value)?);
            }
            self.has_checked_all = selected.as_slice().is_empty();
            return Ok(());
        }
        let prefix = Bytes::from_static(OWNER_PREFIX);
        let start = self.checked.clone().map_or(Bound::Included(prefix.clone()), Bound::Excluded);
        let (records, has_more) = store.list_with_values(&prefix, start, STEP_RECORDS)?;
        for (key, record) in records {
            if let Some(range) = UnusedRange::of(store, &key, &record.value)? {
                self.unused.push_back(range);
            }
            self.checked = Some(key);
        }
        self.has_checked_all = !has_more;
        Ok(())
    }
}

impl UnusedRange {
    /// Returns the range that an owner record or a discarded range makes unused, if any.
    fn of(store: &mut dyn Store, key: &Bytes, value: &Bytes) -> Result<Option<Self>> {
        let Some((id, start)) = CollectionId::split_key(OWNER_PREFIX, key) else { return Ok(None) };
        let is_owner_record = start.is_empty();
        if is_owner_record && may_own(store, value, id)? {
            return Ok(None);
        }
        Ok(Some(Self {
            source: key.clone(),
            prefix: id.record_key(&[]),
            start: Bound::Included(id.record_key(start)),
            end: (!is_owner_record).then(|| id.record_key(value)),
            read_len: if is_owner_record { STEP_RECORDS } else { FIRST_READ_RECORDS },
        }))
    }

    /// Adds keys of the range until `keys` fills a step. Returns whether the range has ended.
    fn collect_keys(&mut self, store: &mut dyn Store, keys: &mut Vec<Bytes>) -> Result<bool> {
        let limit = self.read_len.min(STEP_RECORDS - keys.len());
        self.read_len = STEP_RECORDS.min(2 * self.read_len);
        let (records, mut has_more) = store.list(&self.prefix, self.start.clone(), limit)?;
        for (key, _) in records {
            if self.end.as_ref().is_some_and(|end| key >= *end) {
                has_more = false;
                break;
            }
            self.start = Bound::Excluded(key.clone());
            keys.push(key);
        }
        if !has_more {
            keys.push(self.source.clone());
        }
        Ok(!has_more)
    }
}

/// Returns whether the record at `owner` is a header with `id`, or one that this version cannot read.
fn may_own(store: &mut dyn Store, owner: &Bytes, id: CollectionId) -> Result<bool> {
    let Some(record) = store.get(owner)?.filter(Header::is_header) else { return Ok(false) };
    Ok(Header::decode(&record.value).is_none_or(|header| header.id == Some(id)))
}
