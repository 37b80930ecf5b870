//! Random publishes, batches, transactions, passes, conversions, purges, retention, relocations and
//! snapshots, compared with a list of all published messages.
//! Other entries overtake those of the cleaner, and the cleaner overtakes a fetch.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use messaging::cleaner::{Pass, StepError};
use messaging::config::{Retention, SubscriptionConfig};
use messaging::dispatch::PerGroup;
use messaging::extension::ExtensionCommand;
use messaging::frame::Records;
use messaging::ids::{Epoch, Millis, SubscriptionId};
use messaging::partition::{
    BatchOrigin, Marker, Partition, PartitionCommand, PartitionReply, RecordSequence,
    TransactionId, TransactionOutcome,
};
use messaging::skip::SkipIds;
use messaging::subscription::{Position, Settle, SettleReason, SettleReply};
use sim::Rng;

use super::host::{FetchPlan, Host, Message, TestBatch};

const ID: SubscriptionId = SubscriptionId(1);
const HOUR_MS: u64 = 3_600_000;

/// A transactional producer.
#[derive(Default)]
struct Producer {
    /// The number of its open transaction, or else of its last one.
    number: u64,
    sequence: u32,
    /// The offsets of its open transaction.
    open: Option<Vec<u64>>,
}

struct World {
    rng: Rng,
    host: Host,
    /// Every message that is not aborted, with its publish time.
    published: BTreeMap<u64, (Message, Millis)>,
    /// The offsets that a reader saw at the last check, and those published since.
    visible: BTreeSet<u64>,
    acked: BTreeSet<u64>,
    producers: [Producer; 2],
    pass: Option<Pass>,
    /// The entries of the pass's last step, which are not applied yet.
    proposed: Vec<Bytes>,
    /// Relocations, and the entries of former leaders.
    delayed: Vec<Bytes>,
    fetch: Option<FetchPlan>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut host = Host::default();
        host.apply(ExtensionCommand::Upgrade.payload(0, &Records::default()));
        host.run(&PartitionCommand::PutSubscription {
            id: ID,
            name: "s".parse().unwrap(),
            version: 1,
            config: SubscriptionConfig::default(),
            start: Position::Earliest,
        });
        host.apply(Partition::log_upgrade(0, false));
        host.partition.lead(Epoch(1));
        Self {
            rng: Rng::new(seed),
            host,
            published: BTreeMap::new(),
            visible: BTreeSet::new(),
            acked: BTreeSet::new(),
            producers: Default::default(),
            pass: None,
            proposed: Vec::new(),
            delayed: Vec::new(),
            fetch: None,
        }
    }

    /// The partition stays keyed during the first steps.
    fn step(&mut self, may_convert: bool) {
        match self.rng.range(0..100) {
            0..26 => self.publish(may_convert),
            26..30 => {
                let producer = self.rng.index(self.producers.len());
                let outcome =
                    self.rng.one_of(&[TransactionOutcome::Commit, TransactionOutcome::Abort]);
                self.end_transaction(producer, outcome);
            }
            30..60 if self.host.partition.is_converted() => self.advance_pass(),
            60..70 => self.host.now += self.rng.range(0..90_000),
            70..72 => self.host.now += self.rng.range(0..20 * HOUR_MS),
            72..80 => self.consume(),
            80..85 => self.host.compact_log(),
            85..87 => {
                if let Some(before) = self
                    .visible
                    .range(..self.host.partition.stable_end().0)
                    .nth(self.rng.range(0..5) as usize)
                {
                    self.host.purge(*before);
                }
            }
            87..91 => self.delayed.extend(self.host.plan_relocation()),
            91..95 => {
                for payload in std::mem::take(&mut self.delayed) {
                    self.host.apply(payload);
                }
            }
            95 => {
                self.pass = None;
                self.delayed.append(&mut self.proposed);
            }
            96 if may_convert => self.configure(),
            97 if may_convert => self.host.convert(),
            98 => drop(self.host.apply(SkipIds::payload(self.host.now, self.host.now))),
            _ => drop(self.host.run(&PartitionCommand::Trim)),
        }
    }

    fn publish(&mut self, may_convert: bool) {
        let kind = if may_convert { self.rng.range(0..4) } else { 0 };
        let mut messages = Vec::new();
        for _ in 0..self.rng.range(1..7) {
            let has_key = kind == 0 || self.rng.range(0..20) > 0;
            let key = has_key.then(|| self.rng.range(0..25) as u32);
            let is_tombstone = self.rng.range(0..6) == 0;
            let value = format!("{}-{}", self.host.last.0, messages.len());
            messages.push(Message { key, value: if is_tombstone { String::new() } else { value } });
        }
        let reply = match kind {
            2 => self.host.produce(&messages),
            3 => self.produce_in_transaction(&messages),
            _ => self.host.publish(&messages, kind == 0),
        };
        let PartitionReply::Published(published) = reply else {
            // A skip of offsets interrupts the open transactions.
            assert!(kind == 3 || !self.host.partition.is_converted(), "{reply:?}");
            return;
        };
        for (offset, message) in (published.first.0..).zip(messages) {
            self.published.insert(offset, (message, self.host.now));
            self.visible.insert(offset);
        }
    }

    fn produce_in_transaction(&mut self, messages: &[Message]) -> PartitionReply {
        let id = self.rng.index(self.producers.len());
        let producer = &mut self.producers[id];
        if producer.open.is_none() {
            producer.number += 1;
            let transaction = TransactionId::new(id as u64, 0, producer.number);
            self.host.apply(transaction.open_payload(self.host.now));
        }
        let open = producer.open.get_or_insert_default();
        let batch =
            TestBatch { producer: Some(id as i64), ..TestBatch::new(messages, self.host.now) };
        let sequence = RecordSequence::new(id as u64, 0, producer.sequence, true);
        let reply = self.host.append(&batch, BatchOrigin::Transactional(sequence));
        if let PartitionReply::Published(published) = reply {
            open.extend(published.first.0..published.first.0 + published.count);
            producer.sequence += batch.count;
        }
        reply
    }

    fn end_transaction(&mut self, id: usize, outcome: TransactionOutcome) {
        let Some(offsets) = self.producers[id].open.take() else { return };
        let marker =
            Marker::new(TransactionId::new(id as u64, 0, self.producers[id].number), outcome);
        let producer = Some(id as i64);
        let batch = TestBatch { count: 1, producer, marker: Some(outcome), ..TestBatch::default() };
        self.host.append(&batch, BatchOrigin::Marker(marker));
        if outcome == TransactionOutcome::Abort {
            self.published.retain(|offset, _| !offsets.contains(offset));
            self.visible.retain(|offset| !offsets.contains(offset));
        }
    }

    fn configure(&mut self) {
        self.host.policy.version += 1;
        let bytes = (self.rng.range(0..2) == 0).then(|| self.rng.range(500..3_000));
        let age_ms = self.rng.chance(1, 3).then(|| self.rng.range(HOUR_MS..40 * HOUR_MS));
        let retention = Retention { bytes, age_ms };
        self.host.convert();
        self.host
            .run(&PartitionCommand::Configure { version: self.host.policy.version, retention });
    }

    fn advance_pass(&mut self) {
        let Some(pass) = &mut self.pass else {
            self.pass = Some(self.host.start_pass(self.rng.range(1..30) as usize));
            return;
        };
        if !self.proposed.is_empty() {
            let replies: Vec<_> =
                self.proposed.drain(..).map(|entry| self.host.apply(entry)).collect();
            if replies.contains(&PartitionReply::NotUnderstood) {
                pass.repeat_step();
            }
        } else if pass.remaining().is_some() {
            let allowance = (self.rng.range(0..8) == 0).then(|| self.rng.range(0..200));
            match self.host.execute(pass, allowance) {
                Ok(entries) => self.proposed.extend(entries.into_iter().map(|entry| entry.payload)),
                Err(StepError::SettingsChanged) => self.pass = None,
                Err(error) => panic!("{error}"),
            }
        } else {
            if let Some(checkpoint) = pass.checkpoint(self.host.now) {
                self.host.apply(checkpoint);
            }
            self.pass = None;
        }
    }

    /// Leases some messages, and acks a part of them.
    fn consume(&mut self) {
        let mut leader = self.host.partition.subscription_mut(ID).unwrap();
        let pulled = leader.pull(self.host.now, 4, PerGroup::One, None).unwrap();
        for leased in pulled.taken {
            assert!(self.visible.contains(&leased.id) && !self.acked.contains(&leased.id));
            if self.rng.range(0..3) > 0 {
                let items = vec![(leased.id, leased.delivery)];
                let settle = Settle { generation: 0, why: SettleReason::Acked, items };
                let reply = self.host.run(&PartitionCommand::Settle { id: ID, settle });
                assert_eq!(reply, PartitionReply::Settled(vec![SettleReply::Settled]));
                self.acked.insert(leased.id);
            }
        }
    }

    fn check(&mut self) {
        let messages = self.host.messages();
        for (offset, message) in &messages {
            assert!(self.visible.contains(offset), "offset {offset} has reappeared");
            assert_eq!(*message, self.published[offset].0, "offset {offset}");
        }
        for offset in self.visible.iter().filter(|offset| !messages.contains_key(offset)) {
            assert!(self.may_be_removed(*offset, &messages), "offset {offset} is lost");
        }
        self.visible = messages.into_keys().collect();

        let partition = &self.host.partition;
        let stable_end = partition.stable_end().0;
        let stable: Vec<u64> = self.visible.range(..stable_end).copied().collect();
        assert_eq!(partition.messages(), stable.len() as u64);
        if partition.is_converted() {
            assert_eq!(self.host.read_committed(), stable);
        }
        let lag = stable.iter().filter(|offset| !self.acked.contains(offset)).count() as u64;
        assert_eq!(partition.lag(ID), Some(lag));
        let drops = partition.subscription(ID).unwrap().drops();
        let settled = self.acked.len() as u64 + drops.compaction + drops.retention + drops.seek;
        assert_eq!(lag + settled, self.published.range(..stable_end).count() as u64);
        self.check_fetch();
    }

    /// Reads a random range as a Kafka consumer does, repeatedly for as long as its plan is current.
    fn check_fetch(&mut self) {
        let host = &self.host;
        self.fetch.take_if(|plan| !host.is_current(plan) || self.rng.chance(1, 40));
        let readable = host.partition.log_start().0..host.partition.stable_end().0;
        if self.fetch.is_none() && host.partition.is_converted() {
            let starts: Vec<u64> =
                self.visible.iter().copied().filter(|offset| readable.contains(offset)).collect();
            // The offset after a message can be that of an aborted record or of a marker.
            let from = self.rng.pick(&starts).map(|offset| offset + 1);
            self.fetch = from.map(|from| host.plan_fetch(from..readable.end));
        }
        if let Some(plan) = &self.fetch
            && self.rng.chance(1, 3)
        {
            let expected: Vec<u64> = self.visible.range(plan.offsets.clone()).copied().collect();
            assert_eq!(host.read_planned(plan), expected, "{:?}", plan.offsets);
        }
    }

    fn may_be_removed(&self, offset: u64, remaining: &BTreeMap<u64, Message>) -> bool {
        let Host { partition, now, policy, .. } = &self.host;
        let (message, published_ms) = &self.published[&offset];
        if offset < partition.log_start().0 || message.key.is_none() {
            return true;
        }
        let stable = self.published.range(offset..partition.stable_end().0);
        let mut later = stable.skip(1).map(|(_, later)| later);
        if later.any(|(later, at_ms)| later.key == message.key && at_ms + policy.delay_ms <= *now) {
            return true;
        }
        let hides_value = remaining.range(..offset).any(|(_, earlier)| earlier.key == message.key);
        message.value.is_empty()
            && published_ms + policy.delete_retention_ms <= *now
            && !hides_value
    }

    /// Cleans everything, after which only the latest value of each key remains.
    fn finish(&mut self) {
        self.end_transaction(0, TransactionOutcome::Commit);
        self.end_transaction(1, TransactionOutcome::Abort);
        self.host.convert();
        // A key map ends at each skip of offsets.
        while self.host.partition.is_dirty() {
            self.host.clean_after(HOUR_MS);
            self.check();
        }
        self.host.clean_after(25 * HOUR_MS);
        self.check();
        let mut latest = BTreeMap::new();
        for (offset, (message, _)) in self.published.range(self.host.partition.log_start().0..) {
            latest.insert(message.key, (*offset, message));
        }
        latest.retain(|key, (_, message)| key.is_some() && !message.value.is_empty());
        assert_eq!(self.visible, latest.into_values().map(|(offset, _)| offset).collect());
        self.host.compact_log();
        self.check();
        self.assert_markers_remain_with_records();
    }

    fn assert_markers_remain_with_records(&self) {
        let mut with_records = BTreeSet::new();
        for (chunk, batch) in self.host.spans().iter().flat_map(|span| self.host.chunks(span)) {
            match (batch.producer, batch.marker) {
                (Some(producer), None) => with_records.extend([producer]),
                (Some(producer), Some(_)) => assert!(with_records.remove(&producer), "{chunk:?}"),
                (None, _) => (),
            }
        }
        assert!(with_records.is_empty(), "the markers of {with_records:?} are removed");
    }
}

#[test]
fn cleaner_never_loses_or_resurrects_a_key() {
    for seed in sim::costly_seeds(15) {
        let mut world = World::new(seed);
        for step in 0..350 {
            world.step(step >= seed % 3 * 50);
            world.check();
        }
        world.finish();
    }
}
