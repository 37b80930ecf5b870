//! Deduplicates the messages that forwarding and dead-lettering move into a partition.
//!
//! The retry of a move can group its messages differently, so each message has an idempotency key of
//! its own. One publish carries the keys of all its messages, each preceded by a NUL character, which no
//! key of a client contains. Backups and salvage read it like any other publish.
//!
//! A partition stores these keys in its [source window](crate::source_window), or among the keys of its
//! clients while it still evicts those.

use bytes::Bytes;

use super::{DEDUP_ID_PREFIX, IDEMPOTENCY_WINDOW_MS, Partition, PartitionReply, Published};
use crate::dedup::IdempotencyKey;
use crate::frame;
use crate::queue::Source;

/// The entry version that introduced these keys.
const VERSION: u8 = 13;
const SEPARATOR: char = '\0';

/// The sources of the messages of one publish.
///
/// A partition that has stored all of them replies as to any retry. One that has stored only some
/// appends nothing and replies [`PartitionReply::OtherMessages`], so the sender must split the publish.
#[derive(Clone, Debug)]
pub struct MovedSources(String);

impl MovedSources {
    /// Collects the sources, of which there must be at least one.
    pub fn new(sources: impl IntoIterator<Item = Source>) -> Self {
        let key = |Source { group, subscription, message }| {
            format!("{SEPARATOR}{group:x}.{subscription:x}.{message:x}")
        };
        Self(sources.into_iter().map(key).collect())
    }

    /// Builds the log entry. `encode` encodes a publish of any kind with an idempotency key.
    pub fn payload(self, encode: impl FnOnce(String) -> Bytes) -> Bytes {
        frame::with_min_version(encode(self.0), VERSION)
    }
}

impl IdempotencyKey {
    /// Returns the keys of the moved messages, or `None` for the key of a client.
    fn moved_keys(&self) -> Option<impl Iterator<Item = &str>> {
        let starts = self.key.match_indices(SEPARATOR).map(|(start, _)| start);
        let ends = starts.clone().skip(1).chain([self.key.len()]);
        let keys = starts.zip(ends).map(|(start, end)| &self.key[start..end]);
        self.key.starts_with(SEPARATOR).then_some(keys)
    }
}

/// Decodes the key of one moved message.
fn source_of(key: &str) -> Option<Source> {
    let mut fields = key.strip_prefix(SEPARATOR)?.split('.');
    let mut next = || u64::from_str_radix(fields.next()?, 16).ok();
    Some(Source { group: next()?, subscription: next()?, message: next()? })
}

impl Partition {
    /// Returns `None` unless an earlier publish has used `key`, or a part of it.
    pub(super) fn reply_to_retry(&self, key: &IdempotencyKey) -> Option<PartitionReply> {
        let results = &self.state.results;
        if key.key.starts_with(DEDUP_ID_PREFIX) {
            let earlier = results.get(&key.key)?;
            return Some(PartitionReply::Repeated { result: Some(*earlier.result()), highest: 0 });
        }
        let published = match key.moved_keys() {
            // The result is missing if the client has reused the key for different messages.
            None => key.retried(results.get(&key.key)?).copied(),
            Some(keys) => {
                let earlier: Vec<_> = keys.map(|key| self.result_of_move(key)).collect();
                let first = earlier.iter().find_map(|result| *result)?;
                earlier.iter().all(Option::is_some).then_some(first)
            }
        };
        Some(published.map_or(PartitionReply::OtherMessages, PartitionReply::Published))
    }

    /// Returns the result of the publish that has stored a moved message. The source window has no
    /// offsets, so its results are empty.
    fn result_of_move(&self, key: &str) -> Option<Published> {
        if let Some(earlier) = self.state.results.get(key) {
            return Some(*earlier.result());
        }
        self.sources.contains(source_of(key)?).then(|| Published { first: self.next(), count: 0 })
    }

    pub(super) fn has_room_for(&self, key: &IdempotencyKey) -> bool {
        match key.moved_keys() {
            Some(_) => !self.sources.is_full(),
            None => !self.state.results.is_full(),
        }
    }

    /// Stores the result of a publish under `key`, or under each of its parts.
    pub(super) fn record_key(&mut self, key: &IdempotencyKey, published: Published) {
        let results = &mut self.state.results;
        let result = key.with_result(published);
        let until = self.state.now.saturating_add(IDEMPOTENCY_WINDOW_MS);
        match key.moved_keys() {
            None => results.insert(&key.key, result, until),
            Some(keys) if results.is_retaining() => {
                keys.filter_map(source_of).for_each(|source| self.sources.insert(source, until));
            }
            Some(keys) => keys.for_each(|key| results.insert(key, result, until)),
        }
    }
}

#[cfg(test)]
mod tests {
    use consensus::Index;

    use super::*;
    use crate::frame::{self, Envelope, Records};
    use crate::ids::Offset;
    use crate::partition::{Partition, PartitionCommand};

    fn publish(messages: &[u64]) -> Bytes {
        let mut records = Records::default();
        for message in messages {
            records.push(&Envelope::default(), &message.to_be_bytes());
        }
        let source = |message: &u64| Source { group: 7, subscription: 1, message: *message };
        MovedSources::new(messages.iter().map(source)).payload(|key| {
            let sizes = records.sizes.clone();
            let command = PartitionCommand::Publish { idempotency_key: Some(key), sizes };
            frame::encode(1, &command, &records)
        })
    }

    #[test]
    fn message_is_appended_once_however_retries_group_it() {
        let stored =
            |first, count| PartitionReply::Published(Published { first: Offset(first), count });
        let mut partition = Partition::new();
        assert_eq!(partition.apply(Index(1), &publish(&[1, 2, 3])), stored(0, 3));
        let snapshot = partition.snapshot()();
        partition.restore(&snapshot).unwrap();
        assert_eq!(partition.apply(Index(2), &publish(&[1, 2, 3])), stored(0, 3));
        assert_eq!(partition.apply(Index(3), &publish(&[2])), stored(0, 3));
        assert_eq!(partition.apply(Index(4), &publish(&[3, 4])), PartitionReply::OtherMessages);
        assert_eq!(partition.apply(Index(5), &publish(&[4, 0x11])), stored(3, 2));
        assert_eq!(partition.apply(Index(6), &publish(&[3, 4])), stored(0, 3));
        assert_eq!(partition.next(), Offset(5));
    }

    /// Existing logs contain this layout.
    #[test]
    fn entry_has_version_13_and_all_keys() {
        let payload = publish(&[1, 0x1f]);
        assert_eq!(frame::needed(&payload), 13);
        let command = frame::decode(&payload).unwrap().command;
        let PartitionCommand::Publish { idempotency_key, .. } = command else { panic!() };
        assert_eq!(idempotency_key.unwrap(), ["", "7.1.1", "7.1.1f"].join("\0"));
    }
}
