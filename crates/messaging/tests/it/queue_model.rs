//! Model test of a queue against a list with linear search.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use messaging::config::{Backoff, Overflow, Policy, QueueConfig};
use messaging::dispatch::Release;
use messaging::ids::MessageId;
use messaging::queue::{Outgoing, QueueCommand, QueueReply, Receipt, SendRejection};
use messaging::relocation::MessageStore;
use messaging::subscription::SettleReply;
use proptest::prelude::*;

use crate::host::QueueHost;
use crate::relocation;

const CAPACITY: u64 = 12;
const TIMEOUT: u64 = 100;
const MAX_DELIVERIES: u32 = 3;
const BACKOFF: Backoff = Backoff::Doubling { initial_ms: 20, max_ms: 50 };

#[derive(Clone, Debug)]
enum Step {
    Send {
        priority: u8,
        group: Option<u64>,
        delay_ms: Option<u64>,
        ttl_ms: Option<u64>,
        count: usize,
    },
    Receive {
        max: usize,
    },
    /// Acks one of the earlier deliveries.
    Ack(prop::sample::Index),
    Nack(prop::sample::Index, Release),
    Extend(prop::sample::Index),
    Wait(u64),
    Maintain,
    Purge,
    PlanRelocations,
    /// Appends a planned relocation, which may be outdated or already applied.
    Relocate(prop::sample::Index),
}

fn step() -> impl Strategy<Value = Step> {
    let ttl = prop_oneof![3 => Just(None), 1 => (1_u64..200).prop_map(Some)];
    let delay = prop_oneof![3 => Just(None), 1 => (0_u64..100).prop_map(Some)];
    let group = prop_oneof![2 => Just(None), 2 => (1_u64..4).prop_map(Some)];
    let send = (0_u8..4, group, delay, ttl, 1_usize..4).prop_map(
        |(priority, group, delay_ms, ttl_ms, count)| Step::Send {
            priority,
            group,
            delay_ms,
            ttl_ms,
            count,
        },
    );
    let release = prop_oneof![
        Just(Release::Failed { delay_ms: None, reason: None }),
        (0_u64..80).prop_map(|delay| Release::Failed { delay_ms: Some(delay), reason: None }),
        (0_u64..80).prop_map(|delay_ms| Release::Free { delay_ms }),
    ];
    prop_oneof![
        4 => send,
        4 => (1_usize..5).prop_map(|max| Step::Receive { max }),
        3 => any::<prop::sample::Index>().prop_map(Step::Ack),
        2 => (any::<prop::sample::Index>(), release).prop_map(|(at, release)| Step::Nack(at, release)),
        1 => any::<prop::sample::Index>().prop_map(Step::Extend),
        3 => (1_u64..150).prop_map(Step::Wait),
        1 => Just(Step::Maintain),
        1 => Just(Step::Purge),
        2 => Just(Step::PlanRelocations),
        2 => any::<prop::sample::Index>().prop_map(Step::Relocate),
    ]
}

/// The queue settings that vary between cases.
#[derive(Clone, Copy, Debug)]
struct Settings {
    overflow: Overflow,
    max_in_flight: Option<u64>,
    delay_ms: u64,
}

fn settings() -> impl Strategy<Value = Settings> {
    let overflow = prop_oneof![Just(Overflow::Reject), Just(Overflow::DropOldest)];
    let limit = prop_oneof![2 => Just(None), 1 => (1_u64..6).prop_map(Some)];
    let delay = prop_oneof![2 => Just(0_u64), 1 => 1_u64..100];
    (overflow, limit, delay).prop_map(|(overflow, max_in_flight, delay_ms)| Settings {
        overflow,
        max_in_flight,
        delay_ms,
    })
}

/// A message in the model.
#[derive(Clone, Debug)]
struct ModelMessage {
    id: u64,
    priority: u8,
    group: Option<u64>,
    due: u64,
    expires: u64,
    deliveries: u32,
    failed: u32,
    in_flight_until: Option<u64>,
    doomed: bool,
}

struct Model {
    settings: Settings,
    messages: Vec<ModelMessage>,
    next: u64,
    now: u64,
}

impl Model {
    /// Applies the ack timeouts and expiries up to `now`.
    fn advance(&mut self, now: u64) {
        self.now = now;
        for message in &mut self.messages {
            if message.in_flight_until.is_some_and(|until| until <= now) {
                release_message(message, now, &Release::Failed { delay_ms: None, reason: None });
            }
            if message.in_flight_until.is_none() && message.expires != 0 && message.expires <= now {
                message.doomed = true;
            }
        }
    }

    fn receive(&mut self, max: usize) -> Vec<(u64, u32)> {
        let mut taken = Vec::new();
        let in_flight =
            self.messages.iter().filter(|message| message.in_flight_until.is_some()).count();
        let limit = self.settings.max_in_flight.map_or(max, |limit| {
            usize::try_from(limit).unwrap().saturating_sub(in_flight).min(max)
        });
        let mut group = None;
        while taken.len() < limit {
            // A message is eligible only if all earlier ones of its group are in the same batch.
            let is_eligible = |message: &ModelMessage| {
                message.group.is_none()
                    || !self.messages.iter().any(|other| {
                        let in_batch = taken.iter().any(|(id, _)| *id == other.id);
                        other.group == message.group && other.id < message.id && !in_batch
                    })
            };
            let best = self
                .messages
                .iter()
                .filter(|message| !message.doomed && message.in_flight_until.is_none())
                .filter(|message| message.due <= self.now && is_eligible(message))
                .max_by_key(|message| {
                    let continues_group = group.is_some() && message.group == group;
                    (message.priority, continues_group, Reverse(message.id))
                })
                .map(|message| message.id);
            let Some(id) = best else { break };
            let now = self.now;
            let message = self.get(id).unwrap();
            group = message.group;
            message.in_flight_until = Some(now + TIMEOUT);
            message.deliveries += 1;
            taken.push((id, message.deliveries));
        }
        taken
    }

    fn get(&mut self, id: u64) -> Option<&mut ModelMessage> {
        self.messages.iter_mut().find(|message| message.id == id)
    }

    /// Returns true if `count` messages fit, after dropping old ones if the policy allows.
    fn admit(&mut self, count: usize, priority: u8) -> bool {
        let fits = |len: usize| len + count <= usize::try_from(CAPACITY).unwrap();
        let drops = self.settings.overflow == Overflow::DropOldest;
        let is_droppable = |message: &ModelMessage| drops && message.priority <= priority;
        let stays = self.messages.iter().filter(|message| !is_droppable(message)).count();
        if !fits(self.messages.len()) && !fits(stays) {
            return false;
        }
        while !fits(self.messages.len()) {
            let oldest = self.messages.iter().filter(|message| is_droppable(message));
            let oldest = oldest.min_by_key(|message| (message.priority, message.id)).unwrap().id;
            self.messages.retain(|message| message.id != oldest);
        }
        true
    }

    /// Returns the expected reply to an ack of this delivery.
    fn expected_ack(&mut self, id: u64, delivery: u32) -> SettleReply {
        match self.get(id) {
            None => SettleReply::Unknown,
            Some(message)
                if message.in_flight_until.is_some() && message.deliveries == delivery =>
            {
                SettleReply::Settled
            }
            Some(_) => SettleReply::Late,
        }
    }
}

fn release_message(message: &mut ModelMessage, now: u64, release: &Release) {
    message.in_flight_until = None;
    let wait = match release {
        Release::Free { delay_ms } => *delay_ms,
        Release::Failed { delay_ms, .. } => {
            message.failed += 1;
            delay_ms.unwrap_or_else(|| BACKOFF.after(message.id, message.failed))
        }
    };
    let expired = message.expires != 0 && message.expires <= now;
    message.doomed = message.failed >= MAX_DELIVERIES || expired;
    message.due = now + wait;
}

struct Harness {
    host: QueueHost,
    model: Model,
    deliveries: Vec<Receipt>,
    relocations: Vec<Bytes>,
}

impl Harness {
    fn new(settings: Settings) -> Self {
        let mut host = QueueHost::new();
        let max_deliveries = Some(MAX_DELIVERIES);
        let policy = Policy { ack_timeout_ms: TIMEOUT, max_deliveries, backoff: BACKOFF };
        let Settings { overflow, max_in_flight, delay_ms } = settings;
        let config = QueueConfig {
            max_messages: CAPACITY,
            policy,
            overflow,
            max_in_flight,
            delay_ms,
            ..QueueConfig::default()
        };
        host.propose(&QueueCommand::Configure { version: 1, config });
        let model = Model { settings, messages: Vec::new(), next: 1, now: 0 };
        Self { host, model, deliveries: Vec::new(), relocations: Vec::new() }
    }

    fn run(&mut self, step: &Step) {
        let now = self.host.now;
        self.model.advance(now);
        self.host.queue.advance(now);
        match step {
            Step::Send { priority, group, delay_ms, ttl_ms, count } => {
                let priority = *priority;
                let group = *group;
                let delay_ms = *delay_ms;
                let ttl_ms = *ttl_ms;
                let outgoing =
                    Outgoing { priority, group, delay_ms, ttl_ms, ..Outgoing::default() };
                self.send(&outgoing, *count);
            }
            Step::Receive { max } => {
                let receipts = self.host.receive(*max);
                let taken: Vec<_> = receipts
                    .iter()
                    .map(|receipt| (receipt.taken.id, receipt.taken.delivery))
                    .collect();
                assert_eq!(taken, self.model.receive(*max));
                for receipt in &receipts {
                    assert_eq!(self.host.body(receipt), receipt.taken.id);
                }
                self.deliveries.extend(receipts);
            }
            Step::PlanRelocations => self.relocations.extend(self.host.plan_relocations()),
            Step::Relocate(at) => self.relocate(at),
            Step::Ack(at) if !self.deliveries.is_empty() => {
                let id = self.host.ack_id(at.get(&self.deliveries));
                let expected = self.model.expected_ack(id.message, id.delivery);
                assert_eq!(self.host.ack(&id), expected);
                if expected == SettleReply::Settled {
                    self.model.messages.retain(|message| message.id != id.message);
                }
            }
            Step::Nack(at, release) if !self.deliveries.is_empty() => {
                let id = self.host.ack_id(at.get(&self.deliveries));
                if self.model.expected_ack(id.message, id.delivery) == SettleReply::Settled {
                    self.host.queue.release(MessageId(id.message), release.clone());
                    release_message(self.model.get(id.message).unwrap(), now, release);
                }
            }
            Step::Extend(at) if !self.deliveries.is_empty() => {
                let id = self.host.ack_id(at.get(&self.deliveries));
                if self.model.expected_ack(id.message, id.delivery) == SettleReply::Settled {
                    self.host.queue.extend(MessageId(id.message), now + 300);
                    self.model.get(id.message).unwrap().in_flight_until = Some(now + 300);
                }
            }
            Step::Ack(_) | Step::Nack(..) | Step::Extend(_) => (),
            // Advance 1 ms at a time, because the model does not order deadlines that pass in one
            // step.
            Step::Wait(ms) => {
                for _ in 0..*ms {
                    self.host.now += 1;
                    self.model.advance(self.host.now);
                    self.host.queue.advance(self.host.now);
                }
            }
            Step::Maintain => {
                self.host.maintain();
                self.model.messages.retain(|message| !message.doomed);
            }
            Step::Purge => {
                let removed = self.model.messages.drain(..).count() as u64;
                let reply = self.host.propose(&QueueCommand::Purge);
                assert_eq!(reply, QueueReply::Purged(removed));
            }
        }
        self.compare();
    }

    fn send(&mut self, outgoing: &Outgoing, count: usize) {
        let ids: Vec<u64> = (0..count as u64).map(|at| self.model.next + at).collect();
        let fits = self.model.admit(count, outgoing.priority);
        match self.host.send(&ids, outgoing) {
            QueueReply::Sent(replies) => {
                assert!(fits, "the send exceeds the capacity");
                let stored: Vec<u64> = replies.iter().map(|reply| reply.id.0).collect();
                assert_eq!(stored, ids);
            }
            QueueReply::Refused(_) => {
                assert!(!fits, "the send was rejected despite free capacity");
                return;
            }
            other => panic!("unexpected reply to a send: {other:?}"),
        }
        let now = self.host.now;
        self.model.next += count as u64;
        self.model.messages.extend(ids.into_iter().map(|id| ModelMessage {
            id,
            priority: outgoing.priority,
            group: outgoing.group,
            due: now + outgoing.delay_ms.unwrap_or(self.model.settings.delay_ms),
            expires: outgoing.ttl_ms.map_or(0, |ttl| now + ttl),
            deliveries: 0,
            failed: 0,
            in_flight_until: None,
            doomed: false,
        }));
    }

    fn relocate(&mut self, at: &prop::sample::Index) {
        if !self.relocations.is_empty() {
            self.host.append(at.get(&self.relocations).clone());
        }
    }

    fn compare(&self) {
        let depth = self.host.queue.dispatcher().depth();
        let count = |predicate: fn(&ModelMessage) -> bool| {
            self.model.messages.iter().filter(|message| predicate(message)).count() as u64
        };
        assert_eq!(self.host.queue.len(), self.model.messages.len() as u64);
        assert_eq!(depth.in_flight, count(|message| message.in_flight_until.is_some()));
        assert_eq!(depth.doomed, count(|message| message.doomed));
        let waiting = count(|message| message.in_flight_until.is_none() && !message.doomed);
        assert_eq!(depth.ready + depth.delayed, waiting);
        assert_eq!(self.host.queue.dispatcher().len(), self.model.messages.len());
        let index =
            |message: &ModelMessage| self.host.queue.get(MessageId(message.id)).unwrap().index.0;
        let live: BTreeSet<u64> = self.model.messages.iter().map(index).collect();
        let retained = self.host.queue.retained().into_iter();
        let retained: Vec<u64> =
            retained.flat_map(|range| range.start().0..=range.end().0).collect();
        assert_eq!(retained, Vec::from_iter(live));
        for message in &self.model.messages {
            let stored = self.host.queue.get(MessageId(message.id)).unwrap();
            assert_eq!(self.host.body_of(&stored), message.id);
        }
        let pinned = relocation::record_bytes(&self.host.log, &retained);
        assert_eq!(MessageStore::Queue(&self.host.queue).pinned_bytes(), pinned);
    }
}

#[test]
pub(crate) fn unconfigured_queue_rejects_sends() {
    let mut host = QueueHost::unconfigured();
    let reply = host.send(&[1], &Outgoing::default());
    assert_eq!(reply, QueueReply::Refused(SendRejection::Unconfigured));
    let config = QueueConfig { max_messages: 1, ..QueueConfig::default() };
    host.propose(&QueueCommand::Configure { version: 1, config });
    assert!(matches!(host.send(&[1], &Outgoing::default()), QueueReply::Sent(_)));
    let reply = host.send(&[2], &Outgoing::default());
    assert_eq!(reply, QueueReply::Refused(SendRejection::TooMany { len: 1, max: 1 }));
}

/// Runs the model on fixed cases, for the mutation tests.
#[cfg(feature = "mutants")]
pub(crate) fn check() {
    let cases = (settings(), proptest::collection::vec(step(), 1..60));
    crate::mutants::model(&cases, |(settings, steps)| {
        let mut harness = Harness::new(settings);
        for step in steps.iter() {
            harness.run(step);
        }
        Ok(())
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn queue_matches_naive_model(
        settings in settings(),
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        let mut harness = Harness::new(settings);
        for step in &steps {
            harness.run(step);
        }
    }
}
