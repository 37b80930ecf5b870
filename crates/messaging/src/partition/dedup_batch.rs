//! A publish whose messages have deduplication IDs of their own.
//!
//! Readers count the records of an entry, which may be compressed, so a partition appends all of them
//! or none. If it knows one of the IDs, it appends none. The sender then looks the IDs up, and
//! publishes the other messages as a new batch.
//!
//! The IDs are in the idempotency key, so backups and salvage read the entry like any other publish.
//! The key is [`PREFIX`] and a list of fields, each in the form `LENGTH:TEXT`: the sender, the number of
//! the batch, and one ID per message. A message without an ID has an empty field.
//!
//! **Invariant:** the first copy of a batch decides its result. A later copy appends nothing, even if
//! the ID that caused a rejection has expired.

use bytes::Bytes;
use consensus::Index;

use super::apply::Batch;
use super::producers::SequenceCheck;
use super::{
    DEDUP_ID_PREFIX, IDEMPOTENCY_WINDOW_MS, Partition, PartitionReply, Producer, Published,
};
use crate::dedup::IdempotencyKey;
use crate::frame;
use crate::ids::Offset;

/// Starts the key of such a publish. No HTTP header can contain it.
const PREFIX: char = '\x03';

/// The identity of a publish and of its messages.
///
/// The reply is that for an idempotent producer. Its count is 0 if the partition knows one of the IDs.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DedupBatch<'a> {
    /// The producer ID of the sender.
    pub sender: &'a str,
    /// The producer epoch. Each batch has a higher one, which fences the late copies of earlier batches.
    pub number: u64,
    /// The ID of each message. The IDs are distinct and not empty.
    pub ids: Vec<Option<&'a str>>,
}

impl<'a> DedupBatch<'a> {
    /// The entry version that introduced these publishes.
    pub const VERSION: u8 = 14;

    /// Describes the batch `number` of `sender`.
    #[must_use]
    pub const fn new(sender: &'a str, number: u64, ids: Vec<Option<&'a str>>) -> Self {
        Self { sender, number, ids }
    }

    /// Builds the log entry. `encode` encodes a publish of any kind with an idempotency key.
    pub fn payload(&self, encode: impl FnOnce(String) -> Bytes) -> Bytes {
        let mut key = String::from(PREFIX);
        push_field(&mut key, self.sender);
        push_field(&mut key, &self.number.to_string());
        for id in &self.ids {
            push_field(&mut key, id.unwrap_or_default());
        }
        frame::with_min_version(encode(key), Self::VERSION)
    }

    /// Returns `None` for any other key.
    pub(super) fn decode(key: &'a str) -> Option<Self> {
        let mut rest = key.strip_prefix(PREFIX)?;
        let sender = take_field(&mut rest)?;
        let number = take_field(&mut rest)?.parse().ok()?;
        let mut ids = Vec::new();
        while !rest.is_empty() {
            let id = take_field(&mut rest)?;
            ids.push((!id.is_empty()).then_some(id));
        }
        Some(Self { sender, number, ids })
    }
}

fn push_field(key: &mut String, text: &str) {
    key.extend([text.len().to_string().as_str(), ":", text]);
}

fn take_field<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let (len, after_len) = rest.split_once(':')?;
    let (text, after_text) = after_len.split_at_checked(len.parse().ok()?)?;
    *rest = after_text;
    Some(text)
}

/// Returns the key of an ID's result, which a publish of that message alone also uses.
fn result_key(id: &str) -> String {
    format!("{DEDUP_ID_PREFIX}{id}")
}

impl Partition {
    /// Returns the offset of the message that was stored with this deduplication ID.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn offset_of_dedup_id(&self, id: &str) -> Option<Offset> {
        self.state.results.get(&result_key(id)).map(|stored| stored.result().first)
    }

    /// Appends a batch unless the partition knows one of its IDs. `identity` is the decoded `key`.
    pub(super) fn publish_with_ids(
        &mut self,
        index: Index,
        key: &IdempotencyKey,
        identity: &DedupBatch<'_>,
        batch: Batch<'_>,
    ) -> PartitionReply {
        let now = self.state.now;
        let producer = Producer { id: identity.sender.to_owned(), epoch: identity.number, seq: 0 };
        let is_first_copy = self.state.producers.check(&producer, now) == SequenceCheck::Append;
        let is_known = |id: &&str| self.offset_of_dedup_id(id).is_some();
        let has_duplicate = identity.ids.iter().flatten().any(is_known);
        if is_first_copy && (has_duplicate || self.state.results.is_full()) {
            let nothing = Published { first: self.next(), count: 0 };
            self.state.producers.record(&producer, nothing, now);
            // The entry has records that were not appended, so no span may cover it.
            self.state.spans.close();
            return if has_duplicate {
                PartitionReply::Published(nothing)
            } else {
                PartitionReply::KeyLimit
            };
        }
        let reply = self.publish_request(index, &producer, batch);
        if let PartitionReply::Published(Published { first, count }) = reply {
            let until = now.saturating_add(IDEMPOTENCY_WINDOW_MS);
            for (offset, id) in (first.0..first.0 + count).zip(&identity.ids) {
                let Some(id) = id else { continue };
                let result = key.with_result(Published { first: Offset(offset), count: 1 });
                self.state.results.insert(&result_key(id), result, until);
            }
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{Envelope, Records};
    use crate::ids::Millis;
    use crate::partition::{Fenced, PartitionCommand};

    fn publish(now: Millis, key: String, count: usize) -> Bytes {
        let mut records = Records::default();
        for _ in 0..count {
            records.push(&Envelope::default(), b"body");
        }
        let sizes = records.sizes.clone();
        let command = PartitionCommand::Publish { idempotency_key: Some(key), sizes };
        frame::encode(now, &command, &records)
    }

    fn batch(now: Millis, number: u64, ids: &[Option<&str>]) -> Bytes {
        let identity = DedupBatch { sender: "s", number, ids: ids.to_vec() };
        identity.payload(|key| publish(now, key, ids.len()))
    }

    const fn stored(first: u64, count: u64) -> PartitionReply {
        PartitionReply::Published(Published { first: Offset(first), count })
    }

    const fn repeated(first: u64, count: u64) -> PartitionReply {
        let result = Some(Published { first: Offset(first), count });
        PartitionReply::Repeated { result, highest: 0 }
    }

    #[test]
    fn id_is_recognized_across_batches_snapshots_and_entry_versions() {
        let mut original = Partition::new();
        original.apply(Index(1), &publish(1, result_key("old"), 1));
        let entry = batch(1, 1, &[Some("a"), None, Some("b")]);
        assert_eq!(original.apply(Index(2), &entry), stored(1, 3));

        let mut partition = Partition::new();
        partition.restore(&original.snapshot()()).unwrap();
        assert_eq!(partition.apply(Index(3), &entry), repeated(1, 3));
        assert_eq!(partition.apply(Index(4), &publish(1, result_key("b"), 1)), repeated(3, 1));
        assert_eq!(partition.apply(Index(5), &batch(1, 2, &[Some("c"), Some("a")])), stored(4, 0));
        assert_eq!(partition.apply(Index(6), &batch(1, 3, &[None, Some("old")])), stored(4, 0));
        assert_eq!(partition.apply(Index(7), &batch(1, 4, &[None, Some("c")])), stored(4, 2));
        for (id, offset) in [("old", 0), ("a", 1), ("b", 3), ("c", 5)] {
            assert_eq!(partition.offset_of_dedup_id(id), Some(Offset(offset)));
        }
    }

    #[test]
    fn late_copy_of_rejected_batch_appends_nothing_after_id_expires() {
        let mut partition = Partition::new();
        partition.apply(Index(1), &batch(1, 1, &[Some("a")]));
        let ids = [Some("a"), None];
        assert_eq!(partition.apply(Index(2), &batch(1, 2, &ids)), stored(1, 0));

        let later = 1 + IDEMPOTENCY_WINDOW_MS;
        assert_eq!(partition.apply(Index(3), &batch(later, 2, &ids)), repeated(1, 0));
        assert_eq!(partition.apply(Index(4), &batch(later, 3, &ids)), stored(1, 2));
        let stale = PartitionReply::Fenced(Fenced::Stale { known: 3 });
        assert_eq!(partition.apply(Index(5), &batch(later, 2, &ids)), stale);
    }

    #[test]
    fn fixture_with_separators_in_ids_keeps_its_encoding() {
        let fixture = include_bytes!("../../tests/fixtures/dedup-batch-entry-v14.bin");
        assert_eq!(batch(1, 7, &[Some("1:a"), None, Some("é\0\x03")])[..], fixture[..]);
        let mut partition = Partition::new();
        assert_eq!(partition.apply(Index(1), &Bytes::from_static(fixture)), stored(0, 3));
        assert_eq!(partition.offset_of_dedup_id("é\0\x03"), Some(Offset(2)));
        assert_eq!(partition.offset_of_dedup_id("a"), None);
    }
}
