//! Kafka's idempotent producers, whose sequence numbers count records.
//!
//! A [stored batch](super::AppendBatch) contains its sequence. A publish of single records is the
//! command of a [`Producer`], with entry version 9 and an ID that starts with a NUL character.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Partition, PartitionCommand, Producer};
use crate::catalog::KafkaCommand;
use crate::frame::{self, Records};
use crate::ids::Millis;

/// Sequence numbers wrap from `MODULUS - 1` to 0.
pub(super) const MODULUS: u64 = 1 << 31;
const ID_PREFIX: char = '\0';

/// The position of a batch in the records that a producer sends to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSequence {
    pub(super) producer_id: u64,
    pub(super) epoch: u16,
    /// The sequence number of the first record.
    pub(super) first: u32,
    pub(super) may_start: bool,
}

/// Returns the name under which a partition tracks a Kafka producer.
pub(super) fn name_of(producer_id: u64) -> String {
    format!("{ID_PREFIX}{producer_id:x}")
}

/// Returns `None` unless `name` is that of a Kafka producer.
pub(super) fn producer_id_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_prefix(ID_PREFIX)?, 16).ok()
}

impl RecordSequence {
    /// A partition that does not know the producer accepts the batch if `first` is 0 or `may_start`
    /// is set. Set it only if the partition may have lost the producer's state, and no earlier batch
    /// is known to be pending.
    ///
    /// The earlier sequence numbers of such a producer get
    /// [`Repeated`](super::PartitionReply::Repeated) without a result, although they may never have
    /// been stored. The caller must not report that as a success.
    #[must_use]
    pub const fn new(producer_id: u64, epoch: u16, first: u32, may_start: bool) -> Self {
        Self { producer_id, epoch, first, may_start }
    }

    /// Encodes the publish that `command` builds for this producer.
    pub fn payload(
        self,
        stamp: Millis,
        command: impl FnOnce(Producer) -> PartitionCommand,
        records: &Records,
    ) -> Bytes {
        let seq = u64::from(self.first) % MODULUS + if self.may_start { MODULUS } else { 0 };
        let producer = Producer { id: self.id(), epoch: self.epoch.into(), seq };
        frame::encode(stamp, &Sequenced(command(producer)), records)
    }

    pub(super) fn id(self) -> String {
        name_of(self.producer_id)
    }

    /// Returns `None` for a producer whose sequence numbers count requests.
    pub(super) fn of(producer: &Producer, payload: &[u8]) -> Option<Self> {
        let producer_id = producer_id_of(&producer.id)?;
        // In an entry of an earlier version, the prefix is part of an ordinary producer ID.
        let entry_version = payload[0];
        if entry_version < KafkaCommand::VERSION {
            return None;
        }
        Some(Self {
            producer_id,
            epoch: producer.epoch.try_into().ok()?,
            first: (producer.seq % MODULUS).try_into().ok()?,
            may_start: producer.seq >= MODULUS,
        })
    }
}

impl Partition {
    /// Returns an upper bound on the cluster time of the last batch of every evicted Kafka producer,
    /// or `None` if the partition has evicted none.
    #[must_use]
    pub fn producers_evicted_until(&self) -> Option<Millis> {
        self.state.producers.evicted_until()
    }

    /// Returns an upper bound on the cluster time of the last [`SkipIds`](crate::skip::SkipIds), or
    /// `None` if there was none. The producers of the history before it may be lost.
    ///
    /// Replicas can return different bounds. `to_cluster_time` converts a Unix time.
    #[must_use]
    pub fn skipped_until(&self, to_cluster_time: impl FnOnce(Millis) -> Millis) -> Option<Millis> {
        // A skip raises the offsets to at least the Unix time in microseconds.
        let by_offsets = to_cluster_time(self.next().0 / 1_000);
        self.has_skipped.then_some(by_offsets.min(self.skipped_by_ms))
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct Sequenced(PartitionCommand);

impl frame::Command for Sequenced {
    fn since(&self) -> u8 {
        KafkaCommand::VERSION
    }
}

#[cfg(test)]
mod tests {
    use consensus::Index;

    use super::super::{Fenced, MAX_PRODUCERS, PartitionReply, Published};
    use super::*;
    use crate::frame::Envelope;
    use crate::ids::Offset;
    use crate::skip::SkipIds;

    const NOW: Millis = 1_800_000_000_000;

    fn entry(sequence: RecordSequence, count: usize) -> Bytes {
        let mut records = Records::default();
        for _ in 0..count {
            records.push(&Envelope::default(), b"x");
        }
        let sizes = records.sizes.clone();
        sequence.payload(NOW, |producer| PartitionCommand::PublishAs { producer, sizes }, &records)
    }

    fn published(first: u64, count: u64) -> Published {
        Published { first: Offset(first), count }
    }

    #[test]
    fn records_are_stored_once_and_in_order_across_wrap_and_snapshots() {
        const LAST: u32 = i32::MAX.cast_unsigned();
        let stored = |first, count| PartitionReply::Published(published(first, count));
        let repeated = |result, highest| PartitionReply::Repeated { result, highest };
        let gap = |expected| PartitionReply::Fenced(Fenced::Gap { expected });
        let mut partition = Partition::new();
        for (index, (epoch, first, may_start, count, expected)) in (1..).zip([
            (0, LAST - 1, false, 3, gap(0)),
            (0, LAST - 1, true, 3, stored(0, 3)),
            (0, 2, true, 1, gap(1)),
            (0, 1, false, 2, stored(3, 2)),
            (0, LAST - 1, false, 3, repeated(Some(published(0, 3)), 2)),
            (0, 1, false, 2, repeated(Some(published(3, 2)), 2)),
            (0, 1, false, 3, gap(3)),
            (0, LAST - 9, false, 2, repeated(None, 2)),
            (1, 3, true, 1, gap(0)),
            (1, 0, false, 1, stored(5, 1)),
            (0, 3, false, 1, PartitionReply::Fenced(Fenced::Stale { known: 1 })),
        ]) {
            let entry = entry(RecordSequence::new(7, epoch, first, may_start), count);
            assert_eq!(partition.apply(Index(index), &entry), expected, "{index}");
            partition.restore(&partition.snapshot()()).unwrap();
        }
    }

    #[test]
    fn many_producers_neither_evict_nor_block_one_that_counts_requests() {
        let request = |id: &str, seq| {
            let producer = Producer { id: id.into(), epoch: 0, seq };
            let command = PartitionCommand::PublishAs { producer, sizes: vec![Default::default()] };
            frame::encode(NOW, &command, &Records::default())
        };
        let ids = 0..=MAX_PRODUCERS as u64;
        let many = ids.map(|id| entry(RecordSequence::new(id, 0, 0, false), 1));
        let entries =
            [request("a", 0)].into_iter().chain(many).chain([request("a", 1), request("b", 0)]);
        let mut partition = Partition::new();
        for (index, entry) in (1..).zip(entries) {
            assert!(matches!(partition.apply(Index(index), &entry), PartitionReply::Published(_)));
        }
    }

    #[test]
    fn eviction_bound_covers_evicted_producers_only() {
        let mut partition = Partition::new();
        for id in 0..MAX_PRODUCERS as u64 + 2 {
            let is_full = id >= MAX_PRODUCERS as u64;
            assert_eq!(partition.producers_evicted_until().is_some(), is_full);
            let batch = entry(RecordSequence::new(id, 0, 0, false), 1);
            partition.apply(Index(id + 1), &frame::restamp(batch, NOW + id));
        }
        // The producers 0 and 1 are evicted.
        partition.restore(&partition.snapshot()()).unwrap();
        assert_eq!(partition.producers_evicted_until(), Some(NOW + 2));
    }

    #[test]
    fn skip_bound_is_time_of_skip() {
        let mut partition = Partition::new();
        let bound = |partition: &Partition| partition.skipped_until(|wall_ms| wall_ms);
        assert_eq!(bound(&partition), None);
        partition.apply(Index(1), &SkipIds::payload(NOW, NOW));
        let later_batch = entry(RecordSequence::new(7, 0, 0, false), 1);
        partition.apply(Index(2), &frame::restamp(later_batch, NOW + 5));
        partition.restore(&partition.snapshot()()).unwrap();
        assert_eq!(bound(&partition), Some(NOW));
        // A second skip moves the offsets more than an hour ahead of the clock.
        partition.apply(Index(3), &SkipIds::payload(NOW + 9, NOW + 9));
        assert_eq!(bound(&partition), Some(NOW + 9));
    }

    #[test]
    fn batch_lost_in_salvage_does_not_get_result_of_its_predecessor() {
        let batch = |first| entry(RecordSequence::new(7, 0, first, false), 2);
        let mut partition = Partition::new();
        partition.apply(Index(1), &batch(0));
        partition.apply_after_loss(Index(3), &batch(4));
        let reply = partition.apply(Index(4), &batch(2));
        assert_eq!(reply, PartitionReply::Repeated { result: None, highest: 5 });
    }

    /// Existing logs contain these bytes.
    #[test]
    fn entry_version_9_is_stable() {
        let expected =
            b"\x09\x00\x50\x5c\x18\xa3\x01\x00\x00\x08\x03\x001f\x02\x83\x80\x80\x80\x08\
            \x01\x04\x01\x00\x00\x00\x00x";
        assert_eq!(entry(RecordSequence::new(31, 2, 3, true), 1), expected[..]);
    }
}
