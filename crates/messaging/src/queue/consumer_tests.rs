//! Tests of registered consumers, through the operations of a queue's leader.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use consensus::Index;
use proptest::prelude::*;

use super::{Outgoing, Queue, QueueCommand, QueueControl, QueueOptions, SettleReason};
use crate::ack::AckId;
use crate::config::QueueConfig;
use crate::consumers::{
    ConsumerRejection, ConsumerSpec, Credit, LinkError, LinkId, LinkUpdate, LinkUpdated,
    Settlement, TAKEOVER_MS,
};
use crate::dispatch::{RECLAIM_MS, pipelined_group};
use crate::frame::{self, Envelope, Records};
use crate::ids::{Epoch, Millis};

const A: LinkId = LinkId::new(1, 1, 1);
const B: LinkId = LinkId::new(2, 1, 1);

/// The leader of a queue, and the log from which a successor can be built.
struct Leader {
    queue: Queue,
    log: Vec<Bytes>,
    epoch: Epoch,
    now: Millis,
}

/// A message that a link has received.
#[derive(Clone, Copy, Debug)]
struct Received {
    consumer: u64,
    lease: AckId,
    is_redelivered: bool,
}

fn spec(id: u64, limit: u32) -> ConsumerSpec {
    ConsumerSpec {
        id,
        created_ms: id,
        credit: Credit::new(Some(limit), limit),
        ..Default::default()
    }
}

/// Returns the consumer and the message ID of each delivery.
fn pairs(received: &[Received]) -> Vec<(u64, u64)> {
    received.iter().map(|received| (received.consumer, received.lease.message)).collect()
}

impl Leader {
    fn new() -> Self {
        Self::with(QueueConfig::default())
    }

    fn with(config: QueueConfig) -> Self {
        let mut leader = Self { queue: Queue::new(), log: Vec::new(), epoch: Epoch(1), now: 1_000 };
        leader.queue.lead(leader.epoch);
        leader.apply(&QueueCommand::Configure { version: 1, config }, &Records::default());
        leader
    }

    fn with_single_active_consumer() -> Self {
        let mut leader = Self::new();
        let options = QueueOptions { single_active_consumer: true, ..QueueOptions::default() };
        let configure = QueueControl::Configure {
            version: 2,
            config: QueueConfig::default(),
            options: options.into(),
        };
        leader.append(configure.payload(leader.now));
        leader
    }

    fn append(&mut self, entry: Bytes) {
        self.queue.apply(Index(self.log.len() as u64 + 1), &entry);
        self.log.push(entry);
    }

    fn apply(&mut self, command: &QueueCommand, records: &Records) {
        self.append(frame::encode(self.now, command, records));
    }

    fn send(&mut self, count: usize) {
        self.send_with_ttl(count, None);
    }

    fn send_with_ttl(&mut self, count: usize, ttl_ms: Option<u64>) {
        let mut records = Records::default();
        for _ in 0..count {
            records.push(&Envelope::default(), b"x");
        }
        let message = |size: &_| Outgoing { size: *size, ttl_ms, ..Outgoing::default() };
        let messages = records.sizes.iter().map(message).collect();
        self.apply(&QueueCommand::Send { idempotency_key: None, messages }, &records);
    }

    fn send_in_groups(&mut self, groups: &[u64]) {
        for group in groups {
            let mut records = Records::default();
            records.push(&Envelope::default(), b"x");
            let message =
                Outgoing { size: records.sizes[0], group: Some(*group), ..Outgoing::default() };
            let send = QueueCommand::Send { idempotency_key: None, messages: vec![message] };
            self.apply(&send, &records);
        }
    }

    /// Returns the ID of the message that a single get leases.
    fn get_as(&mut self, getter: u64) -> Option<u64> {
        let poll = self.queue.get_for_client(self.now, A, Some(getter)).unwrap();
        poll.assignments.first().map(|assignment| assignment.receipt.taken.id)
    }

    fn report(&mut self) {
        let progress = self.queue.take_progress(usize::MAX);
        self.apply(&QueueCommand::Delivered { progress }, &Records::default());
    }

    fn log_handover(&mut self) {
        self.report();
        self.append(self.queue.handover_entry(self.now).unwrap());
    }

    /// Returns the `redelivered` flags that a new consumer gets.
    fn flags(&mut self) -> Vec<bool> {
        self.attach(B, vec![spec(9, 100)]);
        self.poll(B).iter().map(|received| received.is_redelivered).collect()
    }

    /// Replaces the leader with one that has only the log.
    fn fail_over(&mut self) {
        self.queue = Queue::new();
        for (index, entry) in (1..).zip(&self.log) {
            self.queue.apply(Index(index), entry);
        }
        self.epoch.0 += 1;
        self.queue.lead(self.epoch);
        self.queue.expire_links(self.now);
    }

    fn update(&mut self, link: LinkId, update: &LinkUpdate) -> LinkUpdated {
        self.queue.update_link(self.now, link, update).unwrap()
    }

    fn attach(&mut self, link: LinkId, subscriptions: Vec<ConsumerSpec>) -> LinkUpdated {
        self.update(link, &LinkUpdate { attaches: true, subscriptions, ..LinkUpdate::default() })
    }

    fn reattach(&mut self, link: LinkId, returning: Vec<ConsumerSpec>, held: &[Received]) {
        let claims = held.iter().map(|held| (held.lease, Some(held.consumer))).collect();
        self.update(link, &LinkUpdate { attaches: true, returning, claims, ..Default::default() });
    }

    fn cancel(&mut self, link: LinkId, consumer: u64) {
        self.update(link, &LinkUpdate { cancellations: vec![consumer], ..LinkUpdate::default() });
    }

    fn set_limit(&mut self, link: LinkId, consumer: u64, limit: u32) {
        let credits = vec![(consumer, Credit::new(None, limit))];
        self.update(link, &LinkUpdate { credits, ..LinkUpdate::default() });
    }

    fn settle(&mut self, link: LinkId, received: Received, settlement: Settlement) {
        let settlements = vec![(received.lease, settlement)];
        self.update(link, &LinkUpdate { settlements, ..LinkUpdate::default() });
    }

    fn ack(&mut self, link: LinkId, received: Received) {
        let items = self.queue.accept_acks(self.now, link, &[received.lease]).unwrap();
        self.apply(&QueueCommand::Settle { why: SettleReason::Acked, items }, &Records::default());
    }

    fn poll(&mut self, link: LinkId) -> Vec<Received> {
        self.queue.renew_link(self.now, link).unwrap();
        let poll = self.queue.poll_link(self.now, link, u64::MAX).unwrap();
        let received = poll.assignments.iter().map(|assignment| {
            let taken = assignment.receipt.taken;
            let lease = AckId {
                group: 1,
                subscription: 0,
                generation: 0,
                message: taken.id,
                delivery: taken.delivery,
                epoch: poll.epoch,
            };
            let consumer = assignment.consumer.unwrap();
            Received { consumer, lease, is_redelivered: assignment.is_redelivered }
        });
        received.collect()
    }

    /// Advances the clock in steps, during which only the links in `alive` send requests.
    fn wait(&mut self, duration_ms: Millis, alive: &[LinkId]) {
        for _ in 0..duration_ms / 100 {
            self.now += 100;
            for link in alive {
                self.queue.renew_link(self.now, *link).unwrap();
            }
            self.queue.expire_links(self.now);
        }
    }
}

#[test]
fn consumers_take_turns_across_links_within_their_credit() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 10), spec(2, 1)]);
    leader.attach(B, vec![spec(3, 2)]);
    leader.send(8);
    assert_eq!(pairs(&leader.poll(A)), [(1, 1), (2, 2), (1, 4), (1, 6), (1, 7), (1, 8)]);
    assert_eq!(pairs(&leader.poll(B)), [(3, 3), (3, 5)]);
}

const RED: u64 = pipelined_group(0);
const BLUE: u64 = pipelined_group(u64::MAX);

#[test]
fn consumer_gets_one_message_of_ordinary_group_and_all_of_pipelined_group() {
    let mut leader = Leader::new();
    leader.send_in_groups(&[7, RED, 7, BLUE, RED, RED, BLUE]);
    leader.attach(A, vec![spec(1, 10)]);
    assert_eq!(pairs(&leader.poll(A)), [(1, 1), (1, 2), (1, 4), (1, 5), (1, 6), (1, 7)]);
}

#[test]
fn pipelined_group_waits_for_credit_of_its_holder() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 2)]);
    leader.attach(B, vec![spec(2, 10)]);
    leader.send_in_groups(&[RED, RED, RED, BLUE, BLUE]);
    let held = leader.poll(A);
    assert_eq!(pairs(&held), [(1, 1), (1, 2)]);
    assert_eq!(pairs(&leader.poll(B)), [(2, 4), (2, 5)]);
    leader.settle(A, held[0], Settlement::Ack);
    assert_eq!(pairs(&leader.poll(A)), [(1, 3)]);
}

#[test]
fn pipelined_group_keeps_its_order_while_messages_return_one_by_one() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 3)]);
    leader.attach(B, vec![spec(2, 3)]);
    leader.send_in_groups(&[RED; 4]);
    let held = leader.poll(A);
    leader.settle(A, held[0], Settlement::Abandon);
    leader.set_limit(A, 1, 10);
    leader.settle(A, held[1], Settlement::Abandon);
    leader.settle(A, held[2], Settlement::Abandon);
    assert_eq!(pairs(&leader.poll(A)), [(1, 1), (1, 2), (1, 3), (1, 4)]);
    assert!(leader.poll(B).is_empty());
}

proptest! {
    /// Each step sends a message, or makes a consumer commit its first message or roll back all.
    #[test]
    fn pipelined_group_has_one_holder_that_never_waits_with_credit(
        steps in proptest::collection::vec((0..4_u8, 0..2_usize), 0..60),
    ) {
        const LIMIT: u32 = 3;
        let links = [A, B];
        let mut leader = Leader::new();
        leader.attach(A, vec![spec(1, LIMIT)]);
        leader.attach(B, vec![spec(2, LIMIT)]);
        let mut unacked = [Vec::new(), Vec::new()];
        let mut held: [Vec<Received>; 2] = Default::default();
        for (number, (action, index)) in steps.into_iter().enumerate() {
            match action {
                0 if !held[index].is_empty() => {
                    let first = held[index].remove(0);
                    leader.ack(links[index], first);
                    for ids in &mut unacked {
                        ids.retain(|id| *id != first.lease.message);
                    }
                }
                1 => {
                    let returned = held[index].drain(..);
                    let settlements = returned.map(|held| (held.lease, Settlement::Release)).collect();
                    leader.update(links[index], &LinkUpdate { settlements, ..Default::default() });
                }
                _ => {
                    unacked[index].push(leader.queue.next_id().0);
                    leader.send_in_groups(&[[RED, BLUE][index]]);
                }
            }
            for (link, held) in links.into_iter().zip(&mut held) {
                held.extend(leader.poll(link));
            }
            for group in &unacked {
                for held in &held {
                    let ids = held.iter().map(|held| held.lease.message);
                    let own: Vec<u64> = ids.filter(|id| group.contains(id)).collect();
                    prop_assert!(group.starts_with(&own), "step {}: {:?} of {:?}", number, own, group);
                    let is_waiting = !own.is_empty() && own.len() < group.len();
                    prop_assert!(!is_waiting || held.len() == LIMIT as usize, "step {}", number);
                }
            }
        }
    }
}

#[test]
fn single_gets_continue_only_their_own_pipelined_groups() {
    let mut leader = Leader::new();
    leader.attach(A, Vec::new());
    leader.send_in_groups(&[RED, RED, BLUE, BLUE, RED]);
    let leased = [1, 2, 2, 2, 1, 1, 1].map(|getter| leader.get_as(getter));
    assert_eq!(leased, [Some(1), Some(3), Some(4), None, Some(2), Some(5), None]);
}

#[test]
fn holder_reclaims_and_continues_pipelined_group_after_failover() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 2)]);
    leader.send_in_groups(&[RED; 3]);
    let mut held = leader.poll(A);
    held.reverse();
    leader.fail_over();
    leader.reattach(A, vec![spec(1, 3)], &held);
    assert_eq!(pairs(&leader.poll(A)), [(1, 3)]);
    assert_eq!(leader.queue.take_lost_leases(A), Ok(Vec::new()));
}

#[test]
fn lower_priority_receives_only_while_higher_has_no_credit() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 10), ConsumerSpec { priority: 5, ..spec(2, 2) }]);
    leader.send(3);
    assert_eq!(pairs(&leader.poll(A)), [(2, 1), (2, 2), (1, 3)]);
}

#[test]
fn exclusive_consumer_excludes_others_in_both_orders() {
    let exclusive = |id| ConsumerSpec { is_exclusive: true, ..spec(id, 1) };
    let mut leader = Leader::new();
    assert_eq!(leader.attach(A, vec![exclusive(1)]).rejected, []);
    assert_eq!(leader.attach(B, vec![spec(2, 1)]).rejected, [(2, ConsumerRejection::Exclusive)]);
    leader.cancel(A, 1);
    let update = LinkUpdate { subscriptions: vec![spec(3, 1), exclusive(4)], ..Default::default() };
    assert_eq!(leader.update(B, &update).rejected, [(4, ConsumerRejection::Exclusive)]);
    assert_eq!(leader.queue.consumer_usage().count, 1);
}

#[test]
fn single_active_consumer_survives_leader_change_and_is_succeeded_by_oldest() {
    let mut leader = Leader::with_single_active_consumer();
    leader.attach(A, vec![spec(1, 10)]);
    leader.attach(B, vec![spec(2, 10), spec(3, 10)]);
    leader.fail_over();
    leader.reattach(B, vec![spec(2, 10), spec(3, 10)], &[]);
    leader.send(2);
    assert!(leader.poll(B).is_empty());
    leader.reattach(A, vec![spec(1, 10)], &[]);
    leader.wait(TAKEOVER_MS, &[A, B]);
    assert_eq!(pairs(&leader.poll(A)), [(1, 1), (1, 2)]);
    leader.cancel(A, 1);
    leader.send(2);
    assert_eq!(pairs(&leader.poll(B)), [(2, 3), (2, 4)]);
}

#[test]
fn single_active_consumer_yields_to_higher_priority_after_its_last_ack() {
    let mut leader = Leader::with_single_active_consumer();
    leader.attach(A, vec![spec(1, 10)]);
    leader.send(1);
    let held = leader.poll(A)[0];
    leader.attach(B, vec![ConsumerSpec { priority: 1, ..spec(2, 10) }]);
    leader.send(1);
    assert!(leader.poll(A).is_empty() && leader.poll(B).is_empty());
    leader.ack(A, held);
    assert_eq!(pairs(&leader.poll(B)), [(2, 2)]);
}

#[test]
fn assigned_message_returns_without_counting_as_delivered() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 10)]);
    leader.send(2);
    leader.report();
    leader.set_limit(A, 1, 0);
    leader.attach(B, vec![spec(2, 10)]);
    let received = leader.poll(B);
    assert_eq!(pairs(&received), [(2, 1), (2, 2)]);
    assert!(received.iter().all(|received| !received.is_redelivered));
}

#[test]
fn requeue_keeps_position_and_counts_toward_delivery_limit() {
    let mut config = QueueConfig::default();
    config.policy.max_deliveries = Some(2);
    let mut leader = Leader::with(config);
    leader.attach(A, vec![spec(1, 1)]);
    leader.send(2);
    for (settlement, is_redelivered) in [(Settlement::Requeue, false), (Settlement::Abandon, true)]
    {
        let received = leader.poll(A)[0];
        assert_eq!((received.lease.message, received.is_redelivered), (1, is_redelivered));
        leader.settle(A, received, settlement);
    }
    assert_eq!(pairs(&leader.poll(A)), [(1, 2)]);
    assert_eq!(leader.queue.doomed(10).len(), 1);
}

#[test]
fn held_messages_need_one_report_however_long_they_are_held() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 10)]);
    leader.send(3);
    assert_eq!(leader.poll(A).len(), 3);
    leader.report();
    leader.wait(3_600_000, &[A]);
    assert!(!leader.queue.dispatcher().has_progress());
    assert_eq!(leader.queue.dispatcher().depth().in_flight, 3);
}

#[test]
fn unresponsive_link_loses_consumers_and_messages() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 10)]);
    leader.send(1);
    let stale = leader.poll(A)[0];
    leader.attach(B, vec![spec(2, 10)]);
    leader.wait(5_000, &[B]);
    assert_eq!(leader.queue.consumer_usage().count, 1);
    assert_eq!(leader.queue.renew_link(leader.now, A), Err(LinkError::Detached));
    assert!(leader.poll(B)[0].is_redelivered);
    leader.report();
    leader.ack(A, stale);
    assert!(leader.queue.is_empty(), "a stale ack still removes the message");
}

#[test]
fn stall_of_leader_expires_no_link() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 10)]);
    leader.now += 60_000;
    leader.queue.expire_links(leader.now);
    leader.wait(2_000, &[A]);
    assert_eq!(leader.queue.consumer_usage().count, 1);
}

#[test]
fn new_leader_lets_consumers_reclaim_reported_and_unreported_leases() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 2)]);
    leader.send(1);
    let mut held = leader.poll(A);
    leader.report();
    leader.send(2);
    held.extend(leader.poll(A));
    leader.fail_over();
    leader.reattach(A, vec![spec(1, 2)], &held);
    leader.report();
    leader.wait(2 * RECLAIM_MS, &[A]);
    assert!(leader.poll(A).is_empty());
    assert_eq!(leader.queue.take_lost_leases(A), Ok(Vec::new()));
    leader.ack(A, held[1]);
    assert_eq!(pairs(&leader.poll(A)), [(1, 3)]);
}

#[test]
fn unclaimed_lease_returns_after_grace_period() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 1)]);
    leader.send(1);
    leader.poll(A);
    leader.report();
    leader.fail_over();
    leader.attach(B, vec![spec(2, 1)]);
    assert!(leader.poll(B).is_empty());
    leader.wait(RECLAIM_MS, &[B]);
    assert!(leader.poll(B)[0].is_redelivered);
}

#[test]
fn only_messages_that_former_leader_can_have_delivered_are_in_doubt() {
    const MESSAGES: usize = 30_000;
    let drain = |leader: &mut Leader, reports: bool| {
        let mut received = Vec::new();
        while let batch @ [_, ..] = leader.poll(A).as_slice() {
            received.extend_from_slice(batch);
            if reports {
                leader.report();
            }
        }
        received
    };
    let mut leader = Leader::new();
    leader.send(MESSAGES);
    leader.attach(A, vec![spec(1, u32::MAX)]);
    let unreported = drain(&mut leader, false).len();
    leader.fail_over();
    leader.attach(A, vec![spec(1, u32::MAX)]);
    let received = drain(&mut leader, true);
    assert_eq!(received.len(), MESSAGES);
    assert!(unreported > 0 && received[..unreported].iter().all(|message| message.is_redelivered));
    assert!(received[MESSAGES / 2..].iter().all(|message| !message.is_redelivered));
}

#[test]
fn handover_flags_only_sent_messages() {
    let mut leader = Leader::new();
    leader.send(3);
    leader.attach(A, vec![spec(1, 2)]);
    let received = leader.poll(A);
    leader.report();
    leader.cancel(A, 1);
    leader.settle(A, received[0], Settlement::Release);
    leader.settle(A, received[1], Settlement::Undelivered);
    leader.log_handover();
    leader.send(1);
    leader.fail_over();
    let snapshot = leader.queue.snapshot()();
    assert_eq!(leader.flags(), [true, false, false, false]);

    leader.queue = Queue::new();
    leader.queue.restore(&snapshot).unwrap();
    leader.queue.lead(leader.epoch);
    assert_eq!(leader.flags(), [true, false, false, false]);
}

#[test]
fn handover_is_void_after_resumption_or_another_term() {
    let resume = |leader: &mut Leader| leader.append(Queue::resumption_entry(leader.now));
    for interrupt in [resume, Leader::fail_over] {
        let mut leader = Leader::new();
        leader.send(1);
        leader.log_handover();
        interrupt(&mut leader);
        assert_eq!(leader.flags(), [false]);
        leader.fail_over();
        assert_eq!(leader.flags(), [true]);
    }
}

#[test]
fn handover_keeps_doubt_of_earlier_failover() {
    let mut leader = Leader::new();
    leader.send(1);
    leader.fail_over();
    leader.send(1);
    leader.log_handover();
    leader.fail_over();
    assert_eq!(leader.flags(), [true, false]);
}

/// Existing logs contain this layout, and 0.3.0 reads it as an empty report.
#[test]
fn handover_entry_is_empty_report_with_record() {
    let entry = Leader::new().queue.handover_entry(7).unwrap();
    assert_eq!(entry[..], [3, 7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1, 1, 0, 0]);
}

#[test]
fn message_with_zero_ttl_goes_only_to_consumer_with_credit() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 1)]);
    leader.queue.receive(leader.now, 1, None).unwrap();
    leader.send_with_ttl(2, Some(0));
    leader.now += 1;
    let received = leader.poll(A);
    assert_eq!(pairs(&received), [(1, 1)]);
    leader.ack(A, received[0]);
    assert!(leader.poll(A).is_empty());
    assert_eq!(leader.queue.doomed(10).len(), 1);
}

#[test]
fn waiting_receiver_has_one_turn_and_delays_no_message_for_long() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, u32::MAX)]);
    let mut received = 0;
    for _ in 0..10 {
        assert!(leader.queue.receive(leader.now, 1, None).unwrap().receipts.is_empty());
        leader.send(1);
        received += leader.queue.receive(leader.now, 1, None).unwrap().receipts.len();
    }
    assert_eq!((received, leader.poll(A).len()), (5, 5));
    leader.queue.receive(leader.now, 1, None).unwrap();
    leader.send(3);
    assert_eq!(leader.poll(A).len(), 2);
    leader.wait(300, &[A]);
    assert_eq!(leader.poll(A).len(), 1);
}

#[test]
fn purge_frees_credit_and_is_reported_to_link() {
    let mut leader = Leader::new();
    leader.attach(A, vec![spec(1, 2)]);
    leader.send(1);
    leader.poll(A);
    leader.send(1);
    leader.apply(&QueueCommand::Purge, &Records::default());
    leader.send(2);
    assert_eq!(pairs(&leader.poll(A)), [(1, 3), (1, 4)]);
    assert_eq!(leader.queue.take_lost_leases(A), Ok(vec![(1, 1)]));
}

#[derive(Clone, Debug)]
enum Step {
    Send(usize),
    Subscribe {
        link: usize,
        limit: u32,
        priority: i32,
    },
    Cancel(usize),
    SetLimit(usize, u32),
    Ack(usize),
    Requeue(usize),
    Report,
    /// The link attaches again to the same leader.
    Reattach(usize),
    FailOver,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..5_usize).prop_map(Step::Send),
        2 => (0..2_usize, 0..4_u32, 0..2_i32)
            .prop_map(|(link, limit, priority)| Step::Subscribe { link, limit, priority }),
        1 => any::<usize>().prop_map(Step::Cancel),
        1 => (any::<usize>(), 0..4_u32).prop_map(|(at, limit)| Step::SetLimit(at, limit)),
        4 => any::<usize>().prop_map(Step::Ack),
        2 => any::<usize>().prop_map(Step::Requeue),
        2 => Just(Step::Report),
        1 => (0..2_usize).prop_map(Step::Reattach),
        1 => Just(Step::FailOver),
    ]
}

/// A naive model: a set of ready messages, and a list of consumers in the order of their turns.
#[derive(Default)]
struct Model {
    sent: u64,
    ready: BTreeSet<u64>,
    /// Each consumer with the index of its link.
    rotation: Vec<(usize, ConsumerSpec)>,
    /// The unsettled deliveries with the index of their link, by message ID.
    held: BTreeMap<u64, (usize, Received)>,
    delivered: BTreeSet<u64>,
    last_consumer: u64,
    generations: [u64; 2],
}

impl Model {
    fn link(&self, link: usize) -> LinkId {
        LinkId::new(link as u64, 1, self.generations[link])
    }

    /// Returns the link, the consumer and the message of each delivery that is now possible.
    fn assign(&mut self) -> BTreeSet<(usize, u64, u64)> {
        let mut owners: Vec<_> = self.held.values().map(|(_, held)| held.consumer).collect();
        let mut assigned = BTreeSet::new();
        while let Some(&message) = self.ready.first() {
            let has_credit = |spec: &ConsumerSpec| {
                owners.iter().filter(|id| **id == spec.id).count() < spec.credit.limit as usize
            };
            let candidates = self.rotation.iter().enumerate().filter(|(_, (_, c))| has_credit(c));
            let next = candidates.min_by_key(|(at, (_, spec))| (-spec.priority, *at));
            let Some((at, _)) = next else { break };
            let (link, spec) = self.rotation.remove(at);
            self.ready.remove(&message);
            owners.push(spec.id);
            assigned.insert((link, spec.id, message));
            self.rotation.push((link, spec));
        }
        assigned
    }

    /// Attaches a link again, which moves its consumers to the end of the rotation.
    fn reattach(&mut self, leader: &mut Leader, link: usize) {
        self.generations[link] += 1;
        self.rotation.sort_by_key(|(own, _)| *own == link);
        let consumers = self.rotation.iter().filter(|(own, _)| *own == link);
        let held = self.held.values().filter(|(own, _)| *own == link);
        let held: Vec<_> = held.map(|(_, held)| *held).collect();
        leader.reattach(self.link(link), consumers.map(|(_, spec)| spec.clone()).collect(), &held);
    }

    fn take_held(&mut self, at: usize) -> Option<(usize, Received)> {
        let message = *self.held.keys().nth(at.checked_rem(self.held.len())?)?;
        self.held.remove(&message)
    }

    fn execute(&mut self, leader: &mut Leader, step: &Step) -> Option<()> {
        match *step {
            Step::Send(count) => {
                leader.send(count);
                self.ready.extend(self.sent + 1..=self.sent + count as u64);
                self.sent += count as u64;
            }
            Step::Subscribe { link, limit, priority } => {
                self.last_consumer += 1;
                let spec = ConsumerSpec { priority, ..spec(self.last_consumer, limit) };
                let update = LinkUpdate { subscriptions: vec![spec.clone()], ..Default::default() };
                leader.update(self.link(link), &update);
                self.rotation.push((link, spec));
            }
            Step::Cancel(at) => {
                let (link, spec) = self.rotation.remove(at.checked_rem(self.rotation.len())?);
                leader.cancel(self.link(link), spec.id);
            }
            Step::SetLimit(at, limit) => {
                let at = at.checked_rem(self.rotation.len())?;
                self.rotation[at].1.credit.limit = limit;
                let (link, spec) = &self.rotation[at];
                leader.set_limit(self.link(*link), spec.id, limit);
            }
            Step::Ack(at) => {
                let (link, held) = self.take_held(at)?;
                leader.ack(self.link(link), held);
            }
            Step::Requeue(at) => {
                let (link, held) = self.take_held(at)?;
                leader.settle(self.link(link), held, Settlement::Requeue);
                self.ready.insert(held.lease.message);
            }
            Step::Report => leader.report(),
            Step::Reattach(link) => self.reattach(leader, link),
            Step::FailOver => {
                // Without the report, the first link could receive messages of the second.
                leader.report();
                leader.fail_over();
                self.reattach(leader, 0);
                self.reattach(leader, 1);
            }
        }
        Some(())
    }
}

proptest! {
    #[test]
    fn deliveries_match_naive_model(steps in prop::collection::vec(step(), 1..80)) {
        let mut leader = Leader::new();
        let mut model = Model::default();
        model.reattach(&mut leader, 0);
        model.reattach(&mut leader, 1);
        for step in &steps {
            model.execute(&mut leader, step);
            let expected = model.assign();
            let mut actual = BTreeSet::new();
            for link in 0..2 {
                for received in leader.poll(model.link(link)) {
                    let message = received.lease.message;
                    let is_repeated = !model.delivered.insert(message);
                    prop_assert!(received.is_redelivered || !is_repeated);
                    prop_assert!(received.is_redelivered == is_repeated || leader.epoch.0 > 1);
                    actual.insert((link, received.consumer, message));
                    model.held.insert(message, (link, received));
                }
                prop_assert_eq!(leader.queue.take_lost_leases(model.link(link)), Ok(Vec::new()));
            }
            prop_assert_eq!(actual, expected, "after {:?}", step);
            prop_assert_eq!(leader.queue.consumer_usage().count, model.rotation.len() as u64);
            prop_assert_eq!(leader.queue.len(), (model.ready.len() + model.held.len()) as u64);
        }
    }
}
