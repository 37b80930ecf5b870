//! Finds the destructive operations among the entries of a batch.

use archive::Operation;
use bytes::Bytes;
use consensus::{GroupId, Index};
use erased::SortErased as _;
use kafka::group::KeySubject;
use messaging::catalog::{CATALOG, Catalog, Kind};
use messaging::extension::Purge;
use messaging::frame::{self, Decoded};
use messaging::ids::{Name, SubscriptionId};
use messaging::partition::PartitionCommand;
use messaging::queue::{QueueCommand, QueueControl};
use messaging::stream::StreamCommand;

use crate::directory::GROUPS_TOPIC;
use crate::storage::removals::{Removal, RemovalJournal};

/// Equal operations within this time are listed once, because each partition logs its own entry.
const MERGE_WINDOW_MS: u64 = 1_000;

pub(super) struct OperationList<'a> {
    catalog: &'a Catalog,
    journal: &'a RemovalJournal,
    found: Vec<(Removal, u64)>,
}

impl<'a> OperationList<'a> {
    pub(super) const fn new(catalog: &'a Catalog, journal: &'a RemovalJournal) -> Self {
        Self { catalog, journal, found: Vec::new() }
    }

    /// Examines an entry. Those of deleted groups are skipped, because the deletion is listed.
    pub(super) fn add(&mut self, group: GroupId, index: Index, payload: &Bytes, time_ms: u64) {
        let removals = match self.catalog.groups().get(&group).map(|placement| &placement.kind) {
            None if group == CATALOG => self.journal.of_entry(index, payload),
            None => Vec::new(),
            Some(Kind::Partition { topic, .. }) if topic.as_str() == GROUPS_TOPIC => {
                Vec::from_iter(consumer_group_removal(payload))
            }
            Some(Kind::Partition { topic, .. }) => {
                Vec::from_iter(self.of_partition(topic, payload))
            }
            Some(Kind::Queue { name }) => Vec::from_iter(queue_removal(name, payload)),
            Some(Kind::Streams { .. }) => Vec::from_iter(stream_removal(payload)),
        };
        self.found.extend(removals.into_iter().map(|removal| (removal, time_ms)));
    }

    /// Returns the operations in the order of their times.
    pub(super) fn finish(mut self) -> Vec<Operation> {
        self.found.sort_erased();
        self.found.dedup_by(|(later, later_ms), (first, first_ms)| {
            later == first && *later_ms - *first_ms < MERGE_WINDOW_MS
        });
        self.found.sort_erased_by_key(|(_, time_ms)| *time_ms);
        let operations = self
            .found
            .into_iter()
            .map(|(removal, time_ms)| Operation::new(time_ms, removal.kind, removal.target));
        operations.collect()
    }

    fn of_partition(&self, topic: &Name, payload: &[u8]) -> Option<Removal> {
        match frame::decode(payload).map(|decoded| decoded.command) {
            Ok(PartitionCommand::Seek { id, .. }) => {
                let target = format!("{topic}/{}", self.subscription_name(topic, id)?);
                Some(Removal::new("seek-subscription", &target))
            }
            Ok(_) => None,
            Err(_) => Purge::is_in(payload).then(|| Removal::new("purge-topic", topic)),
        }
    }

    fn subscription_name(&self, topic: &Name, id: SubscriptionId) -> Option<&Name> {
        let mut subscriptions = self.catalog.topics().get(topic)?.subscriptions.iter();
        subscriptions.find(|(_, entry)| entry.id == id).map(|(name, _)| name)
    }
}

fn queue_removal(queue: &Name, payload: &[u8]) -> Option<Removal> {
    let is_purge = match frame::decode(payload) {
        Ok(Decoded { command, .. }) => matches!(command, QueueCommand::Purge),
        Err(_) => QueueControl::is_purge(payload),
    };
    is_purge.then(|| Removal::new("purge-queue", queue))
}

fn stream_removal(payload: &[u8]) -> Option<Removal> {
    let StreamCommand::Delete { path } = frame::decode(payload).ok()?.command else { return None };
    Some(Removal::new("delete-stream", &path))
}

/// A coordinator deletes a group or its offsets with an entry that has only tombstones.
fn consumer_group_removal(payload: &Bytes) -> Option<Removal> {
    let Decoded { command, records: mut at, .. } = frame::decode(payload).ok()?;
    let PartitionCommand::PublishKeyed { records, .. } = command else { return None };
    if records.iter().any(|record| record.size.body > 0) {
        return None;
    }
    let mut removal = None;
    for record in records {
        let key = frame::record(payload, at, record.size)?.envelope.key?;
        at += record.size.envelope as usize;
        match KeySubject::of(&key) {
            Some(KeySubject::Group(name)) => {
                return Some(Removal::new("delete-consumer-group", name));
            }
            Some(KeySubject::Offset(name)) => {
                removal = Some(Removal::new("delete-consumer-offsets", name));
            }
            _ => {}
        }
    }
    removal
}

#[cfg(test)]
mod tests {
    use messaging::frame::{Envelope, Records};
    use messaging::partition::KeyedRecord;

    use super::*;
    use crate::topics::publish::compaction_key;

    fn removal_of(stored: &[(&str, &str)]) -> Option<Removal> {
        let mut records = Records::default();
        let mut keyed = Vec::new();
        for (key, value) in stored {
            let envelope = Envelope { key: Some((*key).to_owned()), ..Envelope::default() };
            records.push(&envelope, value.as_bytes());
            let size = records.sizes[keyed.len()];
            keyed.push(KeyedRecord { key: compaction_key(key.as_bytes()), size });
        }
        let command = PartitionCommand::PublishKeyed {
            idempotency_key: None,
            producer: None,
            records: keyed,
        };
        consumer_group_removal(&frame::encode(1, &command, &records))
    }

    #[test]
    fn only_tombstones_of_group_or_offsets_are_removals() {
        let group = removal_of(&[("o/orders/0/a/b", ""), ("g/a/b", "")]);
        assert_eq!(group, Some(Removal::new("delete-consumer-group", "a/b")));
        let offsets = removal_of(&[("o/orders/0/a/b", "")]);
        assert_eq!(offsets, Some(Removal::new("delete-consumer-offsets", "a/b")));
        assert_eq!(removal_of(&[("g/converted", ""), ("c/converted", "epoch")]), None);
        assert_eq!(removal_of(&[("m/1/x/left", "")]), None);
    }
}
