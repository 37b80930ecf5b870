//! Model test of a partition against a plain list of the published messages.

use std::ops::RangeInclusive;

use bytes::Bytes;
use consensus::Index;
use messaging::config::{Retention, SubscriptionConfig};
use messaging::dispatch::{NotLeading, PerGroup, Release, Verdict};
use messaging::frame::{self, Decoded, Envelope, Records};
use messaging::ids::{Epoch, Offset, SubscriptionId};
use messaging::partition::{Partition, PartitionCommand, PartitionReply, Producer};
use messaging::relocation::{MessageStore, span_messages};
use messaging::subscription::{
    MAX_OUTSTANDING, Position, ScannedMessage, Settle, SettleReason, SettleReply,
};
use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;

use crate::relocation;

pub(crate) const SUBSCRIPTION: SubscriptionId = SubscriptionId(1);

/// A partition with its log and the expected message bodies.
pub(crate) struct PartitionHost {
    pub(crate) log: Vec<Bytes>,
    pub(crate) partition: Partition,
    pub(crate) published: Vec<u64>,
    pub(crate) now: u64,
}

impl PartitionHost {
    pub(crate) fn new() -> Self {
        let mut partition = Partition::new();
        partition.lead(Epoch(1));
        Self { log: Vec::new(), partition, published: Vec::new(), now: 1_000 }
    }

    pub(crate) fn propose(&mut self, command: &PartitionCommand) -> PartitionReply {
        self.append(frame::encode(self.now, command, &Records::default()))
    }

    pub(crate) fn publish(&mut self, count: usize, key: Option<&str>) -> PartitionReply {
        let mut records = Records::default();
        let first = self.published.len() as u64;
        for body in first..first + count as u64 {
            records.push(&Envelope::default(), body.to_string().as_bytes());
        }
        let sizes = records.sizes.clone();
        let idempotency_key = key.map(str::to_owned);
        let command = PartitionCommand::Publish { idempotency_key, sizes };
        self.append(frame::encode(self.now, &command, &records))
    }

    /// Publishes as an idempotent producer.
    pub(crate) fn publish_as(&mut self, producer: Producer) -> PartitionReply {
        let mut records = Records::default();
        records.push(&Envelope::default(), b"numbered");
        let sizes = records.sizes.clone();
        let command = PartitionCommand::PublishAs { producer, sizes };
        self.append(frame::encode(self.now, &command, &records))
    }

    /// Returns the message sizes of the last publish.
    fn sizes(&self) -> Vec<u64> {
        let payload = self.log.last().expect("something was published");
        let Decoded { command, .. } = frame::decode(payload).unwrap();
        let PartitionCommand::Publish { sizes, .. } = command else { panic!("{command:?}") };
        sizes.iter().map(|size| size.total()).collect()
    }

    pub(crate) fn append(&mut self, payload: Bytes) -> PartitionReply {
        self.log.push(payload.clone());
        self.partition.apply(Index(self.log.len() as u64), &payload)
    }

    /// Runs a relocation pass.
    pub(crate) fn relocate(&mut self) {
        let store = MessageStore::Partition(&self.partition);
        for payload in relocation::plan(store, &self.log, self.now) {
            self.append(payload);
        }
    }

    pub(crate) fn subscribe(&mut self, config: SubscriptionConfig, start: Position) {
        self.propose(&PartitionCommand::PutSubscription {
            id: SUBSCRIPTION,
            name: "s".parse().unwrap(),
            version: 1,
            config,
            start,
        });
    }

    /// Reads a message as the broker does: finds its span, then scans the span's log entries.
    pub(crate) fn read(&self, offset: u64) -> Option<u64> {
        let span = self.partition.spans().at(Offset(offset))?;
        let is_retained = |range: &RangeInclusive<Index>| {
            range.contains(&span.first_index) && range.contains(&span.last_index)
        };
        assert!(self.partition.retained().iter().any(is_retained));
        let mut at = span.first.0;
        for index in span.first_index.0..=span.last_index.0 {
            let payload = &self.log[usize::try_from(index).unwrap() - 1];
            if let Some(messages) = span_messages(payload) {
                let message = messages[usize::try_from(offset - at).unwrap()];
                let body = frame::record(payload, message.at, message.size)?.body;
                return std::str::from_utf8(&body).ok()?.parse().ok();
            }
            let Decoded { command, records: mut position, .. } = frame::decode(payload).unwrap();
            let PartitionCommand::Publish { sizes, .. } = command else { continue };
            for size in sizes {
                if at == offset {
                    let body = frame::record(payload, position, size)?.body;
                    return std::str::from_utf8(&body).ok()?.parse().ok();
                }
                at += 1;
                position += usize::try_from(size.total()).unwrap();
            }
        }
        None
    }

    pub(crate) fn ack(&mut self, offset: u64, delivery: u32) -> SettleReply {
        let generation = self.partition.subscription(SUBSCRIPTION).unwrap().generation();
        let items = vec![(offset, delivery)];
        let settle = Settle { generation, why: SettleReason::Acked, items };
        match self.propose(&PartitionCommand::Settle { id: SUBSCRIPTION, settle }) {
            PartitionReply::Settled(replies) => replies[0],
            other => panic!("unexpected reply to a settle: {other:?}"),
        }
    }

    /// Pulls messages. `classify` supplies filter results and keys when the subscription requests
    /// them.
    pub(crate) fn pull(
        &mut self,
        max: usize,
        classify: impl Fn(u64) -> ScannedMessage,
    ) -> Vec<(u64, u32)> {
        let now = self.now;
        loop {
            let mut leading = self.partition.subscription_mut(SUBSCRIPTION).unwrap();
            let pulled = leading.pull(now, max, PerGroup::Many, None).unwrap();
            match pulled.feed {
                Some(range) if pulled.taken.is_empty() => {
                    let keyed = self.partition.keyed();
                    let is_live = |offset: &u64| {
                        keyed.is_none_or(|keyed| keyed.get(Offset(*offset)).is_some())
                    };
                    let found: Vec<_> = range.clone().filter(is_live).map(&classify).collect();
                    let mut leading = self.partition.subscription_mut(SUBSCRIPTION).unwrap();
                    leading.feed(range, &found);
                }
                _ => return pulled.taken.iter().map(|taken| (taken.id, taken.delivery)).collect(),
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Publish { count: usize, key: Option<u8> },
    Wait(u64),
    Trim,
    Other,
    Relocate,
}

fn step() -> impl Strategy<Value = Step> {
    let key = prop_oneof![3 => Just(None), 1 => (0_u8..3).prop_map(Some)];
    prop_oneof![
        6 => (1_usize..4, key).prop_map(|(count, key)| Step::Publish { count, key }),
        1 => (1_u64..2_000).prop_map(Step::Wait),
        1 => Just(Step::Trim),
        2 => Just(Step::Other),
        1 => Just(Step::Relocate),
    ]
}

fn cases() -> impl Strategy<Value = (Vec<Step>, Retention)> {
    let bytes = prop_oneof![Just(None), (50_u64..2_000).prop_map(Some)];
    let age_ms = prop_oneof![Just(None), (500_u64..5_000).prop_map(Some)];
    let retention = (bytes, age_ms).prop_map(|(bytes, age_ms)| Retention { bytes, age_ms });
    (proptest::collection::vec(step(), 1..120), retention)
}

/// Runs the model on fixed cases, for the mutation tests.
#[cfg(feature = "mutants")]
pub(crate) fn check() {
    crate::mutants::model(&cases(), |(steps, retention)| check_offsets(steps, retention));
}

/// Checks that every offset resolves to its message, despite idempotent retries and interleaved
/// commands, and that retention removes exactly what it must.
fn check_offsets(steps: Vec<Step>, retention: Retention) -> TestCaseResult {
    let mut host = PartitionHost::new();
    host.propose(&PartitionCommand::Configure { version: 1, retention });
    let mut results = std::collections::BTreeMap::new();
    // The first offsets of all spans. Retention removes whole spans.
    let mut span_starts = std::collections::BTreeSet::new();
    let mut appended: Vec<(u64, u64)> = Vec::new();
    for step in steps {
        match step {
            Step::Publish { count, key } => {
                let key = key.map(|key| key.to_string());
                let reply = host.publish(count, key.as_deref());
                if let Some((first, payload)) = key.as_ref().and_then(|key| results.get(key)) {
                    prop_assert_eq!(reply, PartitionReply::OtherMessages);
                    let repeated = host.append(Bytes::clone(payload));
                    prop_assert_eq!(repeated, PartitionReply::Published(*first));
                    continue;
                }
                let PartitionReply::Published(published) = reply else { panic!("{reply:?}") };
                prop_assert_eq!(published.first.0, host.published.len() as u64);
                let first = published.first.0;
                host.published.extend(first..first + count as u64);
                appended.extend(host.sizes().into_iter().map(|bytes| (bytes, host.now)));
                let payload = host.log.last().expect("it was published").clone();
                if let Some(key) = key {
                    results.insert(key, (published, payload));
                }
            }
            Step::Wait(ms) => host.now += ms,
            Step::Trim => {
                host.propose(&PartitionCommand::Trim);
            }
            Step::Relocate => host.relocate(),
            Step::Other => {
                host.propose(&PartitionCommand::DeleteSubscription { id: SUBSCRIPTION });
            }
        }
        let earliest = host.partition.earliest().0;
        let next = host.partition.next().0;
        prop_assert_eq!(next, host.published.len() as u64);
        for offset in earliest..next {
            prop_assert_eq!(host.read(offset), Some(offset));
        }
        if let Some(bytes) = retention.bytes {
            prop_assert!(host.partition.spans().bytes() <= bytes);
        }
        span_starts
            .extend(host.partition.spans().from(Offset(0), usize::MAX).iter().map(|s| s.first.0));
        // The last removed span must have exceeded the size or age limit.
        if let Some(last) = span_starts.range(..earliest).next_back().copied() {
            let rest = &appended[usize::try_from(last).unwrap()..];
            let in_flight: u64 = rest.iter().map(|(bytes, _)| bytes).sum();
            let (_, newest) = appended[usize::try_from(earliest).unwrap() - 1];
            let is_old = retention.age_ms.is_some_and(|age| newest + age < host.now);
            let is_too_large = retention.bytes.is_some_and(|max| in_flight > max);
            prop_assert!(is_old || is_too_large, "{last}..{earliest} was removed without cause");
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn every_offset_resolves_to_its_message((steps, retention) in cases()) {
        check_offsets(steps, retention)?;
    }

    /// Messages are delivered in order, and the floor follows the acks in any order.
    #[test]
    fn subscription_delivers_every_message_until_settled(
        count in 1_usize..80,
        picks in proptest::collection::vec((any::<prop::sample::Index>(), any::<bool>()), 0..120),
    ) {
        let mut host = PartitionHost::new();
        host.subscribe(SubscriptionConfig::default(), Position::Earliest);
        host.publish(count, None);
        let mut unsettled: Vec<u64> = (0..count as u64).collect();
        let mut in_flight = host.pull(count, |_| unreachable!("nothing is filtered"));
        prop_assert_eq!(in_flight.iter().map(|(at, _)| *at).collect::<Vec<_>>(), unsettled.clone());
        for (pick, ack) in picks {
            if in_flight.is_empty() {
                break;
            }
            let at = pick.index(in_flight.len());
            let (offset, delivery) = in_flight[at];
            if ack {
                in_flight.remove(at);
                prop_assert_eq!(host.ack(offset, delivery), SettleReply::Settled);
                prop_assert_eq!(host.ack(offset, delivery), SettleReply::Unknown);
                unsettled.retain(|other| *other != offset);
            } else {
                let mut leading = host.partition.subscription_mut(SUBSCRIPTION).unwrap();
                leading.release(offset, Release::Failed { delay_ms: None, reason: None });
                in_flight[at] = host.pull(1, |_| unreachable!("nothing is filtered"))[0];
                prop_assert_eq!(in_flight[at], (offset, delivery + 1));
                prop_assert_eq!(host.ack(offset, delivery), SettleReply::Settled);
                in_flight.remove(at);
                unsettled.retain(|other| *other != offset);
            }
            let subscription = host.partition.subscription(SUBSCRIPTION).unwrap();
            let floor = unsettled.first().copied().unwrap_or(count as u64);
            prop_assert_eq!(subscription.floor(), floor);
            prop_assert_eq!(host.partition.lag(SUBSCRIPTION), Some(unsettled.len() as u64));
        }
    }
}

#[test]
fn filter_skips_messages_and_keys_stay_ordered() {
    let mut host = PartitionHost::new();
    let config = SubscriptionConfig { ordered_by_key: true, ..SubscriptionConfig::default() };
    host.subscribe(config, Position::Earliest);
    host.publish(9, None);
    // Offsets 0 to 2 share a key, 3 to 5 share another, and the filter rejects 6 to 8.
    let classify = |offset| ScannedMessage { offset, wanted: offset < 6, group: Some(offset / 3) };
    let keys = |taken: Vec<(u64, u32)>| taken.into_iter().map(|(at, _)| at).collect::<Vec<_>>();
    assert_eq!(keys(host.pull(2, classify)), [0, 1]);
    assert_eq!(keys(host.pull(9, classify)), [3, 4, 5], "the other key");
    assert_eq!(host.ack(1, 1), SettleReply::Settled);
    assert_eq!(keys(host.pull(9, classify)), [0_u64; 0]);
    assert_eq!(host.ack(0, 1), SettleReply::Settled);
    assert_eq!(keys(host.pull(9, classify)), [2]);
    for offset in [4, 3, 2, 5] {
        assert_eq!(host.ack(offset, 1), SettleReply::Settled);
    }
    let delivered =
        host.partition.subscription_mut(SUBSCRIPTION).unwrap().take_progress(99).unwrap();
    assert_eq!(delivered.passed, [(6, 8)]);
    host.propose(&PartitionCommand::Delivered { id: SUBSCRIPTION, delivered });
    assert_eq!(host.partition.subscription(SUBSCRIPTION).unwrap().floor(), 9);
}

/// Most messages have one of a few keys, some of which stay in flight for long. The other keys must
/// progress, and every key must get all its messages in order.
#[test]
fn blocked_keys_do_not_starve_others_or_lose_messages() {
    const MESSAGES: u64 = 40_000;
    let mut host = PartitionHost::new();
    let config = SubscriptionConfig { ordered_by_key: true, ..SubscriptionConfig::default() };
    host.subscribe(config, Position::Earliest);
    for _ in 0..MESSAGES / 1_000 {
        host.publish(1_000, None);
    }
    let key = |offset: u64| if offset.is_multiple_of(4) { 100 + offset % 50 } else { offset % 7 };
    let classify = |offset| ScannedMessage { offset, wanted: true, group: Some(key(offset)) };
    let mut newest = std::collections::BTreeMap::new();
    let mut in_flight: Vec<(u64, u32)> = Vec::new();
    // The keys below `stuck` stay in flight until all other messages are delivered.
    for stuck in [5, 3, 1, 0] {
        loop {
            let taken = host.pull(300, classify);
            for (offset, _) in &taken {
                let before = newest.insert(key(*offset), *offset);
                assert!(before < Some(*offset), "{offset} comes after {before:?}");
            }
            in_flight.extend(taken);
            let (stay, items) = in_flight.into_iter().partition(|(offset, _)| key(*offset) < stuck);
            in_flight = stay;
            if Vec::is_empty(&items) {
                break;
            }
            let settle = Settle { generation: 0, why: SettleReason::Acked, items };
            host.propose(&PartitionCommand::Settle { id: SUBSCRIPTION, settle });
        }
        let subscription = host.partition.subscription(SUBSCRIPTION).unwrap();
        let missing = (0..MESSAGES).filter(|offset| !subscription.is_settled(*offset));
        assert!(missing.into_iter().all(|offset| key(offset) < stuck), "{stuck}");
        assert!(subscription.dispatcher().len() < MAX_OUTSTANDING);
    }
    assert_eq!(host.partition.lag(SUBSCRIPTION), Some(0));
}

#[test]
pub(crate) fn seek_makes_earlier_deliveries_late() {
    let mut host = PartitionHost::new();
    host.subscribe(SubscriptionConfig::default(), Position::Earliest);
    host.publish(3, None);
    host.pull(3, |_| unreachable!("nothing is filtered"));
    let before = host.partition.subscription(SUBSCRIPTION).unwrap().generation();
    host.propose(&PartitionCommand::Seek { id: SUBSCRIPTION, to: Position::Offset(1) });
    let settle = Settle { generation: before, why: SettleReason::Acked, items: vec![(1, 1)] };
    let reply = host.propose(&PartitionCommand::Settle { id: SUBSCRIPTION, settle });
    assert_eq!(reply, PartitionReply::Settled(vec![SettleReply::Late]));
    let again = host.pull(9, |_| unreachable!("nothing is filtered"));
    assert_eq!(again, [(1, 1), (2, 1)]);
}

#[test]
fn unsettled_backlog_stays_bounded() {
    let mut host = PartitionHost::new();
    host.subscribe(SubscriptionConfig::default(), Position::Earliest);
    for _ in 0..12 {
        host.publish(1_000, None);
    }
    let taken = host.pull(12_000, |_| unreachable!("nothing is filtered"));
    assert_eq!(taken.len(), MAX_OUTSTANDING);
    assert_eq!(host.ack(5, 1), SettleReply::Settled);
    assert_eq!(host.pull(9, |_| unreachable!("nothing is filtered")).len(), 1);
}

#[test]
pub(crate) fn deposed_leader_drops_unreported_state_and_delivers_nothing() {
    let mut host = PartitionHost::new();
    host.subscribe(SubscriptionConfig::default(), Position::Earliest);
    host.publish(4, None);
    host.pull(2, |_| unreachable!("nothing is filtered"));
    let mut leading = host.partition.subscription_mut(SUBSCRIPTION).unwrap();
    let delivered = leading.take_progress(9).unwrap();
    host.propose(&PartitionCommand::Delivered { id: SUBSCRIPTION, delivered });
    host.pull(1, |_| unreachable!("nothing is filtered"));
    host.partition.follow();
    let mut leading = host.partition.subscription_mut(SUBSCRIPTION).unwrap();
    assert_eq!(leading.pull(host.now, 9, PerGroup::Many, None), Err(NotLeading));
    assert_eq!(leading.take_progress(9), None);
    assert_eq!(leading.verdict(0, 0, 1, Epoch(1)), Err(NotLeading));
    host.partition.lead(Epoch(2));
    let again = host.pull(9, |_| unreachable!("nothing is filtered"));
    assert_eq!(again, [(2, 1), (3, 1)], "reported deliveries stay in flight");
    let leading = host.partition.subscription_mut(SUBSCRIPTION).unwrap();
    assert_eq!(leading.verdict(0, 0, 1, Epoch(1)), Ok(Verdict::Held));
}
