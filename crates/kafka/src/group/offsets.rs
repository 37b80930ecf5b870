//! The committed offsets of one group.
//!
//! Readers see this state, so it changes only when a write is durable.

use std::collections::{BTreeMap, BTreeSet};

use super::ENTRY_BYTES;
use super::stored::{self, Key, Record, UnknownFormat};
use super::types::{FetchedOffsets, Offset, Partition};

#[derive(Debug, Default)]
pub(super) struct Offsets {
    committed: BTreeMap<Partition, Offset>,
    /// The partition and the producer of each durable pending offset.
    unstable: BTreeSet<(Partition, i64)>,
    bytes: usize,
}

pub(super) fn offset_size((topic, _): &Partition, offset: &Offset) -> usize {
    ENTRY_BYTES + topic.len() + offset.committed.metadata.len()
}

impl Offsets {
    pub(super) fn is_empty(&self) -> bool {
        self.committed.is_empty() && self.unstable.is_empty()
    }

    pub(super) fn has_unstable(&self) -> bool {
        !self.unstable.is_empty()
    }

    pub(super) const fn size(&self) -> usize {
        self.bytes
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Partition, &Offset)> {
        self.committed.iter()
    }

    /// Returns the memory that a commit would add.
    pub(super) fn growth(&self, offsets: &[(Partition, Offset)]) -> usize {
        let mut growth = 0;
        for (partition, new) in offsets {
            let old = self.committed.get(partition).map_or(0, |old| offset_size(partition, old));
            growth += offset_size(partition, new).saturating_sub(old);
        }
        growth
    }

    /// Applies a durable record, unless it concerns no offset.
    pub(super) fn apply(&mut self, key: &Key, value: &[u8]) -> Result<(), UnknownFormat> {
        match key {
            Key::Offset(partition) => {
                let offset = stored::decode_offset(value)?;
                if let Some(previous) = self.committed.remove(partition) {
                    self.bytes -= offset_size(partition, &previous);
                }
                if let Some(offset) = offset {
                    self.bytes += offset_size(partition, &offset);
                    self.committed.insert(partition.clone(), offset);
                }
            }
            Key::PendingOffset { producer_id, partition } => {
                let entry = (partition.clone(), *producer_id);
                if value.is_empty() {
                    self.unstable.remove(&entry);
                } else {
                    self.unstable.insert(entry);
                }
            }
            Key::Generation | Key::Epoch | Key::Member(_) | Key::Transaction { .. } => {}
        }
        Ok(())
    }

    pub(super) fn fetch(&self) -> FetchedOffsets {
        let mut fetched = FetchedOffsets::default();
        for (partition, offset) in &self.committed {
            fetched.committed.push((partition.clone(), offset.clone()));
        }
        for (partition, _producer_id) in &self.unstable {
            fetched.unstable.insert(partition.clone());
        }
        fetched
    }

    /// Returns the records that delete all committed offsets.
    pub(super) fn deletion(&self) -> Vec<Record> {
        self.committed.keys().map(|partition| Key::Offset(partition.clone()).tombstone()).collect()
    }
}
