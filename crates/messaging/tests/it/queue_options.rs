//! Tests of length limits, rejections and lifetimes, on a leader and a follower with the same log.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use consensus::{GroupId, Index, NodeId};
use messaging::catalog::{Catalog, QueueChange, ReplicationFactor};
use messaging::config::QueueConfig;
use messaging::consumers::{ConsumerSpec, Credit, LinkId, LinkUpdate};
use messaging::dispatch::{Release, pipelined_group};
use messaging::frame::{self, Envelope, Records};
use messaging::ids::{Epoch, MessageId, Millis, Name, SessionId};
use messaging::queue::{
    CyclicSend, DeadLetterCause, Declaration, LengthLimit, LengthOverflow, LifetimeStep,
    OutboxCommand, Outgoing, Queue, QueueCommand, QueueControl, QueueOptions, QueueReply,
    SendRejection, SettleReason, TAKEOVER_GRACE_MS,
};
use messaging::routing::Value;
use proptest::prelude::*;

const LINK: LinkId = LinkId::new(1, 1, 1);

struct Replicas {
    leader: Queue,
    follower: Queue,
    last_index: u64,
    epoch: u64,
    now: Millis,
}

impl Replicas {
    fn new(configure: impl FnOnce(&mut QueueOptions)) -> Self {
        let mut options = QueueOptions::default();
        configure(&mut options);
        let mut replicas = Self {
            leader: Queue::new(),
            follower: Queue::new(),
            last_index: 0,
            epoch: 1,
            now: 1_000,
        };
        replicas.leader.lead(Epoch(1));
        let config = QueueConfig::default();
        replicas.control(&QueueControl::Configure {
            version: 1,
            config,
            options: Arc::new(options),
        });
        replicas
    }

    fn limited(messages: Option<u64>, bytes: Option<u64>, overflow: LengthOverflow) -> Self {
        let mut limit = LengthLimit::default();
        limit.messages = messages;
        limit.bytes = bytes;
        limit.overflow = overflow;
        Self::new(|options| options.length_limit = Some(limit))
    }

    /// Applies an entry on both replicas, which must agree.
    fn apply(&mut self, payload: &Bytes) -> QueueReply {
        self.last_index += 1;
        let index = Index(self.last_index);
        let reply = self.leader.apply(index, payload);
        assert_eq!(self.follower.apply(index, payload), reply);
        reply
    }

    fn command(&mut self, command: &QueueCommand) -> QueueReply {
        self.apply(&frame::encode(self.now, command, &Records::default()))
    }

    fn control(&mut self, command: &QueueControl) -> QueueReply {
        self.apply(&command.payload(self.now))
    }

    fn send_with(&mut self, body_bytes: usize, outgoing: Outgoing) -> Result<u64, SendRejection> {
        let mut records = Records::default();
        records.push(&Envelope::default(), &vec![0; body_bytes]);
        let messages = vec![Outgoing { size: records.sizes[0], ..outgoing }];
        let send = QueueCommand::Send { idempotency_key: None, messages };
        match self.apply(&frame::encode(self.now, &send, &records)) {
            QueueReply::Sent(replies) => Ok(replies[0].id.0),
            QueueReply::Refused(rejection) => Err(rejection),
            other => panic!("unexpected reply to a send: {other:?}"),
        }
    }

    fn send(&mut self, body_bytes: usize) -> Result<u64, SendRejection> {
        self.send_with(body_bytes, Outgoing::default())
    }

    fn receive(&mut self, max: usize) -> Vec<u64> {
        let received = self.leader.receive(self.now, max, None).unwrap();
        received.receipts.iter().map(|receipt| receipt.taken.id).collect()
    }

    fn report_progress(&mut self) {
        let progress = self.leader.take_progress(usize::MAX);
        self.command(&QueueCommand::Delivered { progress });
    }

    fn doomed(&mut self) -> Vec<(u64, DeadLetterCause)> {
        self.leader.advance(self.now);
        let doomed = self.leader.doomed(usize::MAX);
        doomed.iter().map(|(pending, _)| (pending.id, self.leader.cause_of(pending))).collect()
    }

    fn drop_doomed(&mut self) {
        let doomed = self.leader.doomed(usize::MAX);
        let items = doomed.iter().map(|(pending, _)| (pending.id, pending.attempts)).collect();
        self.control(&QueueControl::Drop { items });
    }

    /// Makes the follower the leader, after a restart from its snapshot.
    fn fail_over(&mut self) {
        self.leader.follow();
        let mut restarted = Queue::new();
        restarted.restore(&self.follower.snapshot()()).unwrap();
        self.epoch += 1;
        restarted.lead(Epoch(self.epoch));
        self.follower = std::mem::replace(&mut self.leader, restarted);
    }

    fn subscribe(&mut self, credit: u32) {
        let mut spec = ConsumerSpec::default();
        spec.credit = Credit::new(Some(credit), credit);
        let mut update = LinkUpdate::default();
        update.attaches = true;
        update.subscriptions.push(spec);
        assert!(self.leader.update_link(self.now, LINK, &update).unwrap().rejected.is_empty());
    }

    fn cancel(&mut self) {
        let mut update = LinkUpdate::default();
        update.cancellations.push(0);
        self.leader.update_link(self.now, LINK, &update).unwrap();
    }

    fn poll(&mut self) -> Vec<u64> {
        let poll = self.leader.poll_link(self.now, LINK, u64::MAX).unwrap();
        poll.assignments.iter().map(|assignment| assignment.receipt.taken.id).collect()
    }

    fn step(&mut self) -> LifetimeStep {
        self.leader.advance(self.now);
        self.leader.lifetime_step(self.now)
    }
}

#[test]
fn drop_head_does_not_count_messages_in_flight() {
    let mut queue = Replicas::limited(Some(2), None, LengthOverflow::DropHead);
    queue.send(1).unwrap();
    assert_eq!(queue.receive(1), [1]);
    for _ in 2..=4 {
        queue.send(1).unwrap();
    }
    assert_eq!(queue.doomed(), [(2, DeadLetterCause::MaxLength)]);
    queue.drop_doomed();
    assert_eq!(queue.receive(9), [3, 4]);
    let counters = queue.follower.counters();
    assert_eq!((counters.dropped, counters.discarded), (1, 0));
}

#[test]
fn consumer_with_credit_is_served_before_head_is_dropped_or_zero_ttl_ends() {
    let mut queue = Replicas::limited(Some(0), None, LengthOverflow::DropHead);
    queue.subscribe(2);
    queue.send(1).unwrap();
    queue.send_with(0, Outgoing { ttl_ms: Some(0), ..Outgoing::default() }).unwrap();
    queue.send(1).unwrap();
    queue.now += 5;
    assert_eq!(queue.poll(), [1, 2]);
    assert_eq!(queue.doomed(), [(3, DeadLetterCause::MaxLength)]);
}

#[test]
fn consumer_with_credit_gets_messages_that_become_due_before_head_is_dropped() {
    let mut queue = Replicas::limited(Some(1), None, LengthOverflow::DropHead);
    queue.subscribe(3);
    for _ in 1..=5 {
        queue.send_with(1, Outgoing { delay_ms: Some(100), ..Outgoing::default() }).unwrap();
    }
    queue.now += 100;
    assert_eq!(queue.poll(), [1, 2, 3]);
    assert_eq!(queue.doomed(), [(4, DeadLetterCause::MaxLength)]);
}

fn in_group(delay_ms: Option<u64>) -> Outgoing {
    Outgoing { group: Some(pipelined_group(7)), delay_ms, ..Outgoing::default() }
}

#[test]
fn drop_head_drops_oldest_messages_although_their_group_is_blocked() {
    let mut queue = Replicas::limited(Some(2), None, LengthOverflow::DropHead);
    queue.send_with(1, in_group(None)).unwrap();
    assert_eq!(queue.receive(1), [1]);
    for _ in 2..=4 {
        queue.send_with(1, in_group(None)).unwrap();
    }
    assert_eq!(queue.doomed(), [(2, DeadLetterCause::MaxLength)]);
    queue.send(1).unwrap();
    assert_eq!(queue.doomed(), [2, 3].map(|id| (id, DeadLetterCause::MaxLength)));
    queue.drop_doomed();
    assert_eq!(queue.receive(9), [5]);
}

#[test]
fn drop_head_counts_delayed_messages_of_group_only_once_they_are_due() {
    for (messages, bytes) in [(Some(2), None), (None, Some(2))] {
        let mut queue = Replicas::limited(messages, bytes, LengthOverflow::DropHead);
        for _ in 1..=4 {
            queue.send_with(1, in_group(Some(100))).unwrap();
        }
        queue.send(1).unwrap();
        assert!(queue.doomed().is_empty());
        queue.fail_over();
        assert!(queue.doomed().is_empty());
        queue.now += 100;
        assert_eq!(queue.doomed(), [1, 2, 3].map(|id| (id, DeadLetterCause::MaxLength)));
    }
}

#[test]
fn holder_of_pipelined_group_is_woken_when_next_message_is_due() {
    let mut queue = Replicas::new(|_| ());
    queue.subscribe(2);
    queue.send_with(1, in_group(None)).unwrap();
    queue.send_with(1, in_group(Some(100))).unwrap();
    assert_eq!(queue.poll(), [1]);
    queue.now += 100;
    assert_eq!(queue.leader.dispatcher().next_due(), Some(queue.now));
    assert_eq!(queue.poll(), [2]);
}

#[test]
fn zero_ttl_without_consumer_expires_at_once() {
    let mut queue = Replicas::new(|_| ());
    queue.send_with(1, Outgoing { ttl_ms: Some(0), ..Outgoing::default() }).unwrap();
    assert_eq!(queue.receive(1), [0; 0]);
    assert_eq!(queue.doomed(), [(1, DeadLetterCause::Expired)]);
}

#[test]
fn reject_publish_has_room_once_delivery_is_logged() {
    let mut queue = Replicas::limited(Some(1), Some(10), LengthOverflow::RejectPublish);
    assert_eq!(queue.send(11), Err(SendRejection::TooBig { bytes: 0, max: 10 }));
    queue.send(10).unwrap();
    assert_eq!(queue.receive(1), [1]);
    assert_eq!(queue.send(0), Err(SendRejection::TooMany { len: 1, max: 1 }));
    assert!(queue.leader.has_unlogged_lease(MessageId(1)));
    queue.report_progress();
    assert!(!queue.leader.has_unlogged_lease(MessageId(1)));
    queue.fail_over();
    assert_eq!(queue.send(0), Ok(2));
    assert!(queue.send(0).is_err());
    assert_eq!(queue.doomed(), []);
}

#[test]
fn reject_publish_dlx_keeps_rejected_message_from_consumers_across_failover() {
    let mut queue = Replicas::limited(Some(1), None, LengthOverflow::RejectPublishDlx);
    queue.send(1).unwrap();
    assert!(queue.send(1).is_err());
    for _ in 0..2 {
        assert_eq!(queue.doomed(), [(2, DeadLetterCause::MaxLength)]);
        queue.fail_over();
    }
    assert_eq!(queue.receive(9), [1]);
    queue.report_progress();
    assert_eq!(queue.send(1), Ok(3), "the rejected message takes no room");
    queue.drop_doomed();
    assert_eq!(queue.follower.len(), 2);
}

#[test]
fn rejected_message_is_redelivered_only_if_leader_changes_before_its_move() {
    let mut queue = Replicas::new(|_| ());
    queue.send(1).unwrap();
    queue.send(1).unwrap();
    assert_eq!(queue.receive(1), [1]);
    queue.report_progress();
    queue.leader.reject(MessageId(1));
    queue.leader.reject(MessageId(2));
    assert_eq!(
        queue.doomed(),
        [(1, DeadLetterCause::Rejected)],
        "only a leased message is rejected"
    );
    queue.report_progress();
    queue.fail_over();
    assert_eq!(queue.receive(9), [1, 2]);
}

#[test]
fn purge_of_ready_messages_keeps_those_in_flight_and_later_ones() {
    let mut queue = Replicas::new(|_| ());
    for _ in 0..3 {
        queue.send(1).unwrap();
    }
    assert_eq!(queue.receive(1), [1]);
    let purge = queue.leader.purge_of_ready();
    queue.send(1).unwrap();
    assert_eq!(queue.control(&purge), QueueReply::Purged(2));
    queue.leader.release(MessageId(1), Release::Free { delay_ms: 0 });
    assert_eq!(queue.receive(9), [1, 4]);
}

#[test]
fn auto_delete_queue_is_sealed_after_its_last_consumer() {
    let mut queue = Replicas::new(|options| options.auto_delete = true);
    queue.receive(1);
    assert_eq!(queue.step(), LifetimeStep::Wait(None));
    queue.subscribe(1);
    assert_eq!(queue.step(), LifetimeStep::MarkConsumed);
    queue.cancel();
    assert_eq!(queue.step(), LifetimeStep::Seal);
    queue.control(&QueueControl::Seal { unless_stored: None });
    queue.fail_over();
    assert_eq!(queue.step(), LifetimeStep::Delete);
    assert_eq!(queue.send(1), Err(SendRejection::Unconfigured));
}

#[test]
fn new_leader_waits_for_consumers_of_auto_delete_queue() {
    let mut queue = Replicas::new(|options| options.auto_delete = true);
    queue.control(&QueueControl::MarkConsumed);
    queue.fail_over();
    assert_eq!(queue.step(), LifetimeStep::Wait(Some(queue.now + TAKEOVER_GRACE_MS)));
    queue.now += TAKEOVER_GRACE_MS - 1;
    queue.subscribe(1);
    queue.now += 1;
    assert_eq!(queue.step(), LifetimeStep::Wait(None));

    queue.fail_over();
    queue.step();
    queue.now += TAKEOVER_GRACE_MS;
    assert_eq!(queue.step(), LifetimeStep::Seal);
}

#[test]
fn expiry_restarts_with_each_use_but_not_with_send() {
    let mut queue = Replicas::new(|options| options.expires_after_ms = Some(100));
    assert_eq!(queue.step(), LifetimeStep::Wait(Some(1_100)));
    queue.now = 1_050;
    queue.leader.note_declaration(queue.now);
    assert_eq!(queue.step(), LifetimeStep::Wait(Some(1_150)));
    queue.now = 1_100;
    queue.receive(1);
    assert_eq!(queue.step(), LifetimeStep::Wait(Some(1_200)));
    queue.subscribe(0);
    queue.now = 1_500;
    assert_eq!(queue.step(), LifetimeStep::Wait(None));
    queue.cancel();
    queue.now = 1_599;
    queue.send(1).unwrap();
    assert_eq!(queue.step(), LifetimeStep::Wait(Some(1_600)));
    queue.now = 1_600;
    assert_eq!(queue.step(), LifetimeStep::Seal);
}

#[test]
fn conditional_seal_yields_to_concurrent_send() {
    let mut queue = Replicas::new(|_| ());
    let seal = queue.leader.seal_unless_stored();
    queue.send(1).unwrap();
    queue.control(&seal);
    assert!(!queue.follower.is_sealed());
    let seal = queue.leader.seal_unless_stored();
    queue.control(&seal);
    assert!(queue.follower.is_sealed());
}

#[test]
fn export_keeps_options() {
    let mut queue = Replicas::limited(Some(1), None, LengthOverflow::RejectPublish);
    queue.send(1).unwrap();
    let mut snapshot = Vec::new();
    let mut sink = |part: messaging::export::StatePart| {
        snapshot.extend_from_slice(&part.into_bytes());
        Ok(())
    };
    queue.leader.draft().finish().encode(&mut sink).unwrap();
    queue.follower.restore(&snapshot).unwrap();
    assert_eq!(queue.follower.options(), queue.leader.options());
    assert!(queue.send(1).is_err());
}

#[derive(Clone, Debug)]
enum Action {
    Send(usize),
    Receive,
    Ack,
    Requeue,
    Reject,
    RemoveDoomed,
    FailOver,
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        6 => (0..8_usize).prop_map(Action::Send),
        3 => Just(Action::Receive),
        1 => Just(Action::Ack),
        1 => Just(Action::Requeue),
        1 => Just(Action::Reject),
        1 => Just(Action::RemoveDoomed),
        1 => Just(Action::FailOver),
    ]
}

/// The ids and body sizes of the messages of a queue with a length limit.
#[derive(Default)]
struct Model {
    ready: VecDeque<(u64, usize)>,
    in_flight: VecDeque<(u64, usize)>,
    doomed: Vec<u64>,
}

impl Model {
    const MAX_MESSAGES: usize = 3;
    const MAX_BYTES: usize = 12;

    fn fits(&self, new: &[usize]) -> bool {
        let bytes: usize = self.ready.iter().map(|(_, bytes)| bytes).chain(new).sum();
        self.ready.len() + new.len() <= Self::MAX_MESSAGES && bytes <= Self::MAX_BYTES
    }

    fn run(&mut self, queue: &mut Replicas, action: &Action, drops_head: bool) {
        match action {
            Action::Send(bytes) => {
                let sent = queue.send(*bytes);
                assert_eq!(sent.is_ok(), drops_head || self.fits(&[*bytes]));
                self.ready.extend(sent.map(|id| (id, *bytes)));
            }
            Action::Receive => {
                let next = self.ready.pop_front();
                assert_eq!(queue.receive(1), Vec::from_iter(next.map(|(id, _)| id)));
                self.in_flight.extend(next);
            }
            Action::Ack | Action::Requeue | Action::Reject => {
                let Some((id, bytes)) = self.in_flight.pop_front() else { return };
                if matches!(action, Action::Requeue) {
                    queue.leader.release(MessageId(id), Release::Free { delay_ms: 0 });
                    self.ready
                        .insert(self.ready.partition_point(|(other, _)| *other < id), (id, bytes));
                } else if matches!(action, Action::Reject) && drops_head {
                    queue.leader.reject(MessageId(id));
                    self.doomed.push(id);
                } else {
                    let items = vec![(id, queue.leader.dispatcher().attempts(id))];
                    queue.command(&QueueCommand::Settle { why: SettleReason::Acked, items });
                }
            }
            Action::RemoveDoomed | Action::FailOver => {
                queue.drop_doomed();
                self.doomed.clear();
                if matches!(action, Action::FailOver) {
                    queue.fail_over();
                }
            }
        }
    }
}

proptest! {
    #[test]
    fn length_limit_matches_model_of_ready_messages(
        drops_head: bool,
        actions in prop::collection::vec(action(), 0..80),
    ) {
        let overflow = if drops_head { LengthOverflow::DropHead } else { LengthOverflow::RejectPublish };
        let max_messages = Some(Model::MAX_MESSAGES as u64);
        let mut queue = Replicas::limited(max_messages, Some(Model::MAX_BYTES as u64), overflow);
        let mut model = Model::default();
        for action in &actions {
            model.run(&mut queue, action, drops_head);
            while drops_head && !model.fits(&[]) {
                model.doomed.extend(model.ready.pop_front().map(|(id, _)| id));
            }
            model.doomed.sort_unstable();
            let doomed: Vec<u64> = queue.doomed().into_iter().map(|(id, _)| id).collect();
            prop_assert_eq!(&doomed, &model.doomed);
            queue.report_progress();
        }
    }
}

/// Existing logs and snapshots contain the bytes of these fixtures.
#[test]
fn entries_and_snapshots_of_version_12_are_stable() {
    let arguments = [
        ("x-expires", Value::Integer(60_000)),
        ("x-max-length", Value::Integer(0)),
        ("x-overflow", "reject-publish-dlx".into()),
        ("x-dead-letter-exchange", "dlx".into()),
        ("x-max-priority", Value::Integer(255)),
    ];
    let declaration = Declaration::new(true, true, &arguments.into_iter().collect()).unwrap();
    let mut options = declaration.options("v.");
    options.owner = Some(SessionId::new(NodeId(1), 2, 3));
    let name = Name::extended("v.w1@host").unwrap();
    let put = QueueChange::Put {
        name: name.clone(),
        seen: None,
        config: Box::new(declaration.config()),
        options: Arc::new(options.clone()),
        notes: String::new(),
        copies: ReplicationFactor::default(),
    };
    let entries = [
        put.payload(5),
        QueueChange::Delete { queues: vec![(name.clone(), GroupId(2))] }.payload(5),
        QueueChange::Evict { broker: NodeId(1), before: GroupId(3) }.payload(5),
        QueueControl::Configure {
            version: 1,
            config: declaration.config(),
            options: Arc::default(),
        }
        .payload(5),
        QueueControl::MarkConsumed.payload(5),
        QueueControl::Seal { unless_stored: Some(MessageId(7)) }.payload(5),
        QueueControl::Drop { items: vec![(1, 2)] }.payload(5),
        QueueControl::PurgeReady { end: MessageId(7), kept: vec![3] }.payload(5),
    ];
    assert_eq!(entries.concat(), fixture("queue-options-entries-v12.bin"));

    let mut catalog = Catalog::default();
    catalog.restore(&fixture("queue-options-catalog-v12.bin")).unwrap();
    assert_eq!(*catalog.queue_options()[&name], options);
    let mut queue = Replicas::new(|_| ());
    queue.leader.restore(&fixture("queue-options-snapshot-v12.bin")).unwrap();
    assert_eq!(*queue.leader.options(), options);
    assert_eq!(queue.doomed(), [(1, DeadLetterCause::MaxLength)]);
}

/// Returns a queue for one ready message whose first message was rejected, and the entries that log that.
fn with_blocked_dead_letter() -> (Replicas, Vec<Bytes>) {
    let mut queue = Replicas::limited(Some(1), None, LengthOverflow::RejectPublish);
    queue.send(3).unwrap();
    queue.receive(1);
    let outdated = queue.leader.take_progress(1);
    queue.leader.reject(MessageId(1));
    let add = queue.leader.outbox_addition(&[1]).unwrap().unwrap();
    let block = OutboxCommand::Block(vec![(1, vec![GroupId(9)])]);
    let entries = vec![add.payload(5), block.payload(5)];
    for entry in &entries {
        queue.apply(entry);
    }
    queue.command(&QueueCommand::Delivered { progress: outdated });
    (queue, entries)
}

#[test]
fn logged_dead_letter_frees_length_and_outlasts_leaders_purge_and_close() {
    let (mut queue, _) = with_blocked_dead_letter();
    for _ in 0..2 {
        queue.send(1).unwrap();
        queue.send(1).unwrap_err();
        assert_eq!(queue.control(&queue.leader.purge_of_ready()), QueueReply::Purged(1));
        queue.fail_over();
        assert_eq!(queue.leader.claim_dead_letters(9), [1]);
    }
    queue.send(1).unwrap();
    queue.apply(&OutboxCommand::Close.payload(5));
    assert_eq!(queue.leader.len(), 1);
    assert_eq!(queue.doomed(), [(1, DeadLetterCause::Rejected)]);
}

/// Existing logs and snapshots contain the bytes of these fixtures.
#[test]
fn entries_and_snapshots_of_outbox_are_stable() {
    let (mut queue, mut entries) = with_blocked_dead_letter();
    let name = Name::extended("v.w1@host").unwrap();
    let retire =
        QueueChange::Delete { queues: vec![(name.clone(), GroupId(2))] }.retiring_payload(5);
    entries.push(OutboxCommand::Close.payload(5));
    entries.push(CyclicSend::new(7).payload(5, Vec::new(), &Records::default()));
    entries.push(retire);
    assert_eq!(entries.concat(), fixture("outbox-entries-v14.bin"));

    let mut catalog = Catalog::default();
    catalog.restore(&fixture("outbox-catalog-v14.bin")).unwrap();
    assert_eq!(catalog.former_name(GroupId(2)), Some(&name));
    queue.leader.restore(&fixture("outbox-snapshot-v14.bin")).unwrap();
    assert_eq!(queue.doomed(), [(1, DeadLetterCause::Rejected)]);
    assert_eq!(queue.leader.stored_copies(1), [GroupId(9)]);
}

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}
