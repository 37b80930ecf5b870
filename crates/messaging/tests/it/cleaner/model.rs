//! Random publishes, batches, passes, conversions, purges, relocations and snapshots, compared with a
//! list of all published messages. Other entries overtake those of the cleaner.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use messaging::cleaner::{Pass, StepError};
use messaging::config::{Retention, SubscriptionConfig};
use messaging::dispatch::PerGroup;
use messaging::extension::ExtensionCommand;
use messaging::frame::Records;
use messaging::ids::{Epoch, Millis, SubscriptionId};
use messaging::partition::{Partition, PartitionCommand, PartitionReply};
use messaging::skip::SkipIds;
use messaging::subscription::{Position, Settle, SettleReason, SettleReply};
use sim::Rng;

use super::host::{Host, Message};

const ID: SubscriptionId = SubscriptionId(1);
const HOUR_MS: u64 = 3_600_000;

struct World {
    rng: Rng,
    host: Host,
    /// Every message, with its publish time.
    published: BTreeMap<u64, (Message, Millis)>,
    /// The offsets that a reader saw at the last check, and those published since.
    visible: BTreeSet<u64>,
    acked: BTreeSet<u64>,
    pass: Option<Pass>,
    /// The entries of the pass's last step, which are not applied yet.
    proposed: Vec<Bytes>,
    /// Relocations, and the entries of former leaders.
    delayed: Vec<Bytes>,
    outdated_rewrites: usize,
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
            pass: None,
            proposed: Vec::new(),
            delayed: Vec::new(),
            outdated_rewrites: 0,
        }
    }

    /// The partition stays keyed during the first steps.
    fn step(&mut self, may_convert: bool) {
        match self.rng.range(0..100) {
            0..30 => self.publish(may_convert),
            30..60 if self.host.partition.is_converted() => self.advance_pass(),
            60..70 => self.host.now += self.rng.range(0..90_000),
            70..72 => self.host.now += self.rng.range(0..20 * HOUR_MS),
            72..80 => self.consume(),
            80..85 => self.host.compact_log(),
            85..87 => {
                if let Some(before) = self.visible.iter().nth(self.rng.range(0..5) as usize) {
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
        let kind = if may_convert { self.rng.range(0..3) } else { 0 };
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
            _ => self.host.publish(&messages, kind == 0),
        };
        let PartitionReply::Published(published) = reply else {
            assert!(kind < 2 && !self.host.partition.is_converted(), "{reply:?}");
            return;
        };
        for (offset, message) in (published.first.0..).zip(messages) {
            self.published.insert(offset, (message, self.host.now));
            self.visible.insert(offset);
        }
    }

    fn configure(&mut self) {
        self.host.policy.version += 1;
        let bytes = (self.rng.range(0..2) == 0).then(|| self.rng.range(500..3_000));
        let retention = Retention { bytes, age_ms: None };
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
                self.outdated_rewrites += 1;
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
        assert_eq!(partition.messages(), self.visible.len() as u64);
        let lag = self.visible.difference(&self.acked).count() as u64;
        assert_eq!(partition.lag(ID), Some(lag));
        let drops = partition.subscription(ID).unwrap().drops();
        let settled = self.acked.len() as u64 + drops.compaction + drops.retention + drops.seek;
        assert_eq!(lag + settled, self.published.len() as u64);
    }

    fn may_be_removed(&self, offset: u64, remaining: &BTreeMap<u64, Message>) -> bool {
        let Host { partition, now, policy, .. } = &self.host;
        let (message, published_ms) = &self.published[&offset];
        if offset < partition.log_start().0 || message.key.is_none() {
            return true;
        }
        let mut later = self.published.range(offset + 1..).map(|(_, later)| later);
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
        self.host.convert();
        for _ in 0..8 {
            self.host.clean_after(25 * HOUR_MS);
            self.check();
        }
        let mut latest = BTreeMap::new();
        for (offset, (message, _)) in self.published.range(self.host.partition.log_start().0..) {
            latest.insert(message.key, (*offset, message));
        }
        latest.retain(|key, (_, message)| key.is_some() && !message.value.is_empty());
        assert_eq!(self.visible, latest.into_values().map(|(offset, _)| offset).collect());
        self.host.compact_log();
        self.check();
    }
}

#[test]
fn cleaner_never_loses_or_resurrects_a_key() {
    let mut outdated_rewrites = 0;
    for seed in 0..12 {
        let mut world = World::new(seed);
        for step in 0..350 {
            world.step(step >= seed % 3 * 50);
            world.check();
        }
        world.finish();
        outdated_rewrites += world.outdated_rewrites;
    }
    assert!(outdated_rewrites > 0, "no entry has overtaken a rewrite");
}
