//! The two orders in which a scan can visit the users' keys.

use std::ops::Bound;

use bytes::Bytes;
use replication::command::{Record, Space};

use crate::store::engine::{Engine, Result, Snapshot};

/// Number of entries of the expiry index that are read at a time.
const PAGE_ENTRIES: usize = 1024;

/// One position of a scan.
pub(super) struct Visit {
    /// Cursors ascend within a cycle.
    pub(super) cursor: Bytes,
    /// `None` for an index entry that is outdated or belongs to another key space.
    pub(super) found: Option<(Bytes, Record)>,
}

type Visits<'a> = Box<dyn Iterator<Item = Result<Visit>> + 'a>;

/// Visits all keys after the cursor, with sequential reads.
pub(super) fn by_key(snapshot: &dyn Snapshot, after: Option<Bytes>) -> Visits<'_> {
    let prefix = Space::User.key(b"");
    let start = after.map_or(Bound::Included(prefix.clone()), Bound::Excluded);
    let visit =
        |(key, record): (Bytes, Record)| Visit { cursor: key.clone(), found: Some((key, record)) };
    Box::new(snapshot.records_with_prefix(&prefix, start).map(move |found| found.map(visit)))
}

/// Visits only the keys with a TTL, with a random read for each.
pub(super) fn by_expiry<'a>(
    engine: &'a dyn Engine,
    snapshot: &'a dyn Snapshot,
    after: Option<Bytes>,
) -> Visits<'a> {
    let mut after = after.unwrap_or_default();
    let mut page = Vec::<Bytes>::new().into_iter();
    let mut next = move || -> Result<Option<Visit>> {
        if page.as_slice().is_empty() {
            page = engine.expiry_entries(&after, PAGE_ENTRIES)?.into_iter();
        }
        let Some(cursor) = page.next() else { return Ok(None) };
        after = cursor.clone();
        let key = cursor.slice(size_of::<u64>()..);
        // An idempotency key has a TTL too, and a retry must still find it.
        let is_user_key = key.first() == Some(&(Space::User as u8));
        let record = if is_user_key { snapshot.get(&key)? } else { None };
        Ok(Some(Visit { cursor, found: record.map(|record| (key, record)) }))
    };
    Box::new(std::iter::from_fn(move || next().transpose()))
}
