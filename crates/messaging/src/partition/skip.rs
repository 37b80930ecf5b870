//! The gap that a restore or forced recovery leaves in the offsets of a partition.

use super::{Offsets, Partition, PartitionReply, State};
use crate::ids::Offset;
use crate::skip::Skip;

impl Partition {
    /// Applies a [`SkipIds`](crate::skip::SkipIds) entry, and ignores any other.
    pub(super) fn skip_ids(&mut self, payload: &[u8]) -> PartitionReply {
        let Some(skip) = Skip::decode(payload, &mut self.state.now) else {
            return PartitionReply::NotUnderstood;
        };
        self.skipped_by_ms = self.state.now;
        let next = Offset(skip.advance(self.next().0));
        let State { spans, subscriptions, .. } = &mut self.state;
        match &mut self.keyed {
            Some(keyed) => keyed.skip_to(next),
            None => spans.skip_to(next),
        }
        self.has_skipped = true;
        if let Some(log) = &mut self.log {
            log.transactions.interrupt();
        }
        let is_empty = spans.is_empty() && self.keyed.as_ref().is_none_or(|keyed| keyed.is_empty());
        if is_empty && let Some(log) = &mut self.log {
            log.raise_start(next.0);
        }
        let offsets = Offsets::new(spans, self.keyed.as_deref());
        for subscription in subscriptions.values_mut() {
            subscription.drop_missing(offsets);
        }
        PartitionReply::Done
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use consensus::Index;

    use super::*;
    use crate::config::{Retention, SubscriptionConfig};
    use crate::dispatch::PerGroup;
    use crate::frame::{self, Envelope, Records};
    use crate::ids::{Epoch, SubscriptionId};
    use crate::partition::{Key, KeyedRecord, PartitionCommand};
    use crate::skip::SkipIds;
    use crate::subscription::{Position, ScannedMessage, Settle, SettleReason, SettleReply};

    const ID: SubscriptionId = SubscriptionId(1);
    /// The first offsets after the first and the second skip.
    const FIRST: u64 = 1_800_000_000_000_000;
    const SECOND: u64 = 1_900_000_000_000_000;

    #[derive(Default)]
    struct Group {
        partition: Partition,
        index: u64,
        is_compacted: bool,
    }

    impl Group {
        fn subscribed(config: SubscriptionConfig) -> Self {
            let name = "s".parse().unwrap();
            let start = Position::Earliest;
            let mut group = Self::default();
            group.run(&PartitionCommand::PutSubscription {
                id: ID,
                name,
                version: 1,
                config,
                start,
            });
            group.partition.lead(Epoch(1));
            group
        }

        /// Has the messages 0, 1, `FIRST` and `FIRST + 1`, and continues at `SECOND`.
        fn with_two_gaps(mut self) -> Self {
            for next in [FIRST, SECOND] {
                self.publish();
                self.publish();
                self.skip_to(next);
            }
            self
        }

        fn apply(&mut self, payload: &Bytes) -> PartitionReply {
            self.index += 1;
            self.partition.apply(Index(self.index), payload)
        }

        fn run(&mut self, command: &PartitionCommand) -> PartitionReply {
            self.apply(&frame::encode(1, command, &Records::default()))
        }

        fn skip_to(&mut self, next: u64) {
            assert_eq!(self.apply(&SkipIds::payload(1, next / 1_000)), PartitionReply::Done);
        }

        fn publish(&mut self) -> u64 {
            let mut records = Records::default();
            records.push(&Envelope::default(), b"body");
            let size = records.sizes[0];
            let key = Key(u128::from(self.index).to_be_bytes());
            let command = if self.is_compacted {
                PartitionCommand::PublishKeyed {
                    idempotency_key: None,
                    producer: None,
                    records: vec![KeyedRecord { key, size }],
                }
            } else {
                PartitionCommand::Publish { idempotency_key: None, sizes: vec![size] }
            };
            match self.apply(&frame::encode(1, &command, &records)) {
                PartitionReply::Published(published) => published.first.0,
                other => panic!("{other:?}"),
            }
        }

        fn pull(&mut self) -> Vec<u64> {
            let mut leading = self.partition.subscription_mut(ID).unwrap();
            let pulled = leading.pull(1, 9, PerGroup::One, None).unwrap();
            pulled.taken.iter().map(|taken| taken.id).collect()
        }

        fn ack(&mut self, offset: u64) -> PartitionReply {
            let settle =
                Settle { generation: 0, why: SettleReason::Acked, items: vec![(offset, 1)] };
            self.run(&PartitionCommand::Settle { id: ID, settle })
        }

        fn floor_and_lag(&self) -> (u64, u64) {
            (self.partition.subscription(ID).unwrap().floor(), self.partition.lag(ID).unwrap())
        }
    }

    #[test]
    fn subscription_delivers_counts_and_settles_across_gaps() {
        for is_compacted in [false, true] {
            let group = Group { is_compacted, ..Group::subscribed(SubscriptionConfig::default()) };
            let mut group = group.with_two_gaps();
            assert_eq!((group.partition.messages(), group.floor_and_lag()), (4, (0, 4)));
            assert_eq!(group.pull(), [0, 1, FIRST, FIRST + 1]);
            assert_eq!(group.partition.subscription_mut(ID).unwrap().next_turn(), None);
            assert_eq!(group.ack(2), PartitionReply::Settled(vec![SettleReply::Unknown]));
            let steps =
                [(FIRST, (0, 3)), (0, (1, 2)), (1, (FIRST + 1, 1)), (FIRST + 1, (SECOND, 0))];
            for (offset, expected) in steps {
                group.ack(offset);
                assert_eq!(group.floor_and_lag(), expected);
            }
            assert_eq!((group.publish(), group.pull()), (SECOND, vec![SECOND]));
            let seek = PartitionCommand::Seek { id: ID, to: Position::Offset(7) };
            assert_eq!(group.run(&seek), PartitionReply::Sought(Offset(FIRST)));
            assert_eq!(group.floor_and_lag(), (FIRST, 3));
        }
    }

    #[test]
    fn ordered_subscription_scans_across_gaps_in_one_feed() {
        let config = SubscriptionConfig { ordered_by_key: true, ..SubscriptionConfig::default() };
        let mut group = Group::subscribed(config).with_two_gaps();
        let mut leading = group.partition.subscription_mut(ID).unwrap();
        assert_eq!(leading.pull(1, 9, PerGroup::One, None).unwrap().feed, Some(0..SECOND));
        let offsets = [0, 1, FIRST, FIRST + 1];
        leading.feed(
            0..SECOND,
            &offsets.map(|offset| ScannedMessage { offset, wanted: true, group: None }),
        );
        assert_eq!(group.pull(), offsets);
        assert_eq!(group.partition.subscription_mut(ID).unwrap().next_turn(), None);
    }

    #[test]
    fn retention_removes_gap_with_preceding_messages() {
        let mut group = Group::subscribed(SubscriptionConfig::default()).with_two_gaps();
        let half = group.partition.bytes() / 2;
        for (bytes, earliest, messages) in [(half, FIRST, 2), (1, SECOND, 0)] {
            let retention = Retention { bytes: Some(bytes), age_ms: None };
            group.run(&PartitionCommand::Configure { version: 1, retention });
            assert_eq!(group.partition.earliest(), Offset(earliest));
            assert_eq!(group.partition.messages(), messages);
            assert_eq!(group.floor_and_lag(), (earliest, messages));
        }
    }

    #[test]
    fn snapshot_and_export_keep_gaps_in_version_6() {
        let mut group = Group::subscribed(SubscriptionConfig::default());
        assert_eq!(group.partition.snapshot()()[0], 4);
        group = group.with_two_gaps();
        let snapshot = group.partition.snapshot()();
        let export = group.partition.export(group.partition.draft());
        assert_eq!(export.entries(), [Index(2)..=Index(6)]);
        assert_eq!((snapshot[0], &export.restored()), (6, &snapshot));
        group.partition = Partition::new();
        group.partition.restore(&snapshot).unwrap();
        assert_eq!((group.partition.messages(), group.floor_and_lag()), (4, (0, 4)));
        assert_eq!(group.publish(), SECOND);
    }

    #[test]
    fn empty_partition_becomes_compacted_after_skip_and_snapshot() {
        let mut group =
            Group { is_compacted: true, ..Group::subscribed(SubscriptionConfig::default()) };
        group.skip_to(FIRST);
        assert_eq!(group.floor_and_lag(), (FIRST, 0));
        for offset in [FIRST, FIRST + 1] {
            let snapshot = group.partition.snapshot()();
            group.partition = Partition::new();
            group.partition.restore(&snapshot).unwrap();
            assert_eq!(group.publish(), offset);
        }
    }
}
