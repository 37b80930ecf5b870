//! `restore --extract`: writes the keys of one prefix for a restore into a live cluster.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use archive::extract::{BATCH_BYTES, BATCH_LEN, ExtractWriter, Item, KeyRecord};
use archive::partial::{Detail, ReplayPlan};
use bytes::Bytes;
use redis::elements::{CollectionId, is_header};
use replication::command::{Record, Space};
use replication::slots::{Slot, SlotSet};

use super::key_filter::KeyFilter;
use super::{ArchiveError, Result};
use crate::store::elements::CollectionRecords;
use crate::store::engine::{Records, Snapshot};

/// The replayed state of one group.
pub(super) struct GroupState {
    pub(super) snapshot: Arc<dyn Snapshot>,
    /// The group can also have copies of other slots, which were moving.
    pub(super) owned: SlotSet,
    pub(super) filter: KeyFilter,
}

/// The remaining keys of one group.
struct GroupKeys<'a> {
    group: &'a GroupState,
    records: Records<'a>,
    next: Option<(Bytes, Record)>,
}

impl GroupKeys<'_> {
    /// Returns the next key, and reads the one after it.
    fn advance(&mut self) -> Result<Option<(Bytes, Record)>> {
        let current = self.next.take();
        while let Some((key, record)) = self.records.next().transpose()? {
            if self.group.owned.contains(Slot::of(&key[1..])) {
                self.next = Some((key, record));
                break;
            }
        }
        Ok(current)
    }
}

/// Merges the keys of all groups into the extract at `path`.
pub(super) fn extract(groups: &[GroupState], path: &Path, time_ms: u64) -> Result<()> {
    let (mut writer, prefix) = ExtractWriter::open_prefix(path).map_err(ArchiveError::Extract)?;
    let prefix = Space::User.key(&prefix);
    let mut sources = Vec::new();
    for group in groups {
        let records = group.snapshot.records_with_prefix(&prefix, Bound::Included(prefix.clone()));
        let mut source = GroupKeys { group, records, next: None };
        source.advance()?;
        sources.push(source);
    }
    let mut plan = ReplayPlan::default();
    loop {
        let remaining = sources.iter_mut().filter(|source| source.next.is_some());
        let first = remaining.min_by_key(|source| source.next.as_ref().map(|(key, _)| key.clone()));
        let Some(source) = first else { break };
        if let Some((key, record)) = source.advance()?
            && record.is_live(time_ms)
        {
            match CollectionId::of_header(&record) {
                Some(id) if !source.group.filter.follows(id) => {
                    plan.collections.push(id.counter_value());
                }
                _ => write_key(&mut writer, &*source.group.snapshot, &key, record)?,
            }
        }
    }
    if !plan.collections.is_empty() {
        writer.write(&Item::Detail(Detail::ReplayAgain(plan))).map_err(ArchiveError::Extract)?;
    }
    writer.finish(time_ms).map_err(ArchiveError::Extract)
}

fn write_key(
    writer: &mut ExtractWriter,
    snapshot: &dyn Snapshot,
    key: &Bytes,
    stored: Record,
) -> Result<()> {
    let mut write = |item| writer.write(&item).map_err(ArchiveError::Extract);
    let id = CollectionId::of_header(&stored);
    let mut record = KeyRecord::default();
    record.key = key.slice(1..);
    record.is_header = is_header(&stored);
    record.value = stored.value;
    record.content_type = stored.content_type;
    record.expires_at_ms = stored.expires_at_ms;
    write(Item::Key(record))?;

    let Some(id) = id else { return Ok(()) };
    let mut elements = CollectionRecords::new(snapshot, id)?;
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(element) = elements.read()? {
        if bytes >= BATCH_BYTES || batch.len() >= BATCH_LEN {
            write(Item::Elements(std::mem::take(&mut batch)))?;
            bytes = 0;
        }
        bytes += element.subkey.len() + element.value.len();
        batch.push((element.subkey, element.value));
    }
    // Even an empty batch starts the upload that gives the header its new id.
    write(Item::Elements(batch))
}
