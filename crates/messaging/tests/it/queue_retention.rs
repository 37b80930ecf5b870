//! Tests of how a change of a queue's TTL affects its backlog.

use bytes::Bytes;
use consensus::Index;
use messaging::config::QueueConfig;
use messaging::extension::ExtensionCommand;
use messaging::frame::{self, Envelope, Records};
use messaging::ids::{Epoch, MessageId, Millis};
use messaging::queue::{Outgoing, Queue, QueueCommand};
use proptest::prelude::*;

const START: Millis = 1_000;

struct Group {
    queue: Queue,
    index: u64,
    now: Millis,
}

impl Group {
    fn new(ttl_ms: Option<u64>) -> Self {
        let mut group = Self { queue: Queue::new(), index: 0, now: START };
        group.queue.lead(Epoch(1));
        group.set_ttl(ttl_ms);
        group
    }

    fn apply(&mut self, payload: &Bytes) {
        self.index += 1;
        self.queue.apply(Index(self.index), payload);
    }

    fn upgrade(&mut self) {
        self.apply(&ExtensionCommand::Upgrade.payload(self.now, &Records::default()));
    }

    fn set_ttl(&mut self, ttl_ms: Option<u64>) {
        let config = QueueConfig { ttl_ms, ..QueueConfig::default() };
        let command = QueueCommand::Configure { version: self.index + 1, config };
        self.apply(&frame::encode(self.now, &command, &Records::default()));
    }

    fn send(&mut self, ttl_ms: Option<u64>) {
        let mut records = Records::default();
        records.push(&Envelope::default(), b"body");
        let messages = vec![Outgoing { size: records.sizes[0], ttl_ms, ..Outgoing::default() }];
        let command = QueueCommand::Send { idempotency_key: None, messages };
        self.apply(&frame::encode(self.now, &command, &records));
    }

    fn restart(&mut self) {
        let snapshot = self.queue.snapshot()();
        self.queue = Queue::new();
        self.queue.restore(&snapshot).unwrap();
        self.queue.lead(Epoch(1));
    }

    /// The effective TTL of each message; 0 if it never expires.
    fn ttls(&self) -> Vec<u64> {
        let stored = (1..=self.queue.len()).map(|id| self.queue.get(MessageId(id)).unwrap());
        stored.map(|stored| stored.expires_ms.saturating_sub(stored.sent_ms)).collect()
    }

    fn deliverable(&mut self) -> Vec<u64> {
        self.queue.advance(self.now);
        self.queue.peek(usize::MAX).iter().map(|(id, ..)| id.0).collect()
    }
}

#[test]
fn ttl_change_before_upgrade_leaves_backlog_and_snapshot_version() {
    let mut group = Group::new(Some(10));
    group.send(None);
    group.set_ttl(Some(99));
    assert_eq!((group.ttls(), group.queue.snapshot()()[0]), (vec![10], 4));
}

#[test]
fn upgrade_changes_no_expiry_and_next_ttl_change_applies_to_older_messages() {
    let mut group = Group::new(None);
    group.send(None);
    group.set_ttl(Some(10));
    group.send(None);
    group.send(Some(5));
    group.upgrade();
    assert_eq!((group.ttls(), group.queue.snapshot()()[0]), (vec![0, 10, 5], 7));
    group.set_ttl(Some(99));
    assert_eq!(group.ttls(), [99, 99, 5]);
}

#[test]
fn raised_ttl_saves_message_in_flight() {
    let mut group = Group::new(Some(10));
    group.upgrade();
    group.send(None);
    assert_eq!(group.queue.receive(START, 1, Some(50)).unwrap().receipts.len(), 1);
    group.now = START + 20;
    assert!(group.deliverable().is_empty());
    group.set_ttl(Some(99));
    group.now = START + 50;
    assert_eq!(group.deliverable(), [1]);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Send(Option<u64>),
    SetTtl(Option<u64>),
    Tick,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let ttl = || proptest::option::of(1_u64..6);
    prop_oneof![
        ttl().prop_map(Step::Send),
        ttl().prop_map(Step::SetTtl),
        Just(Step::Tick),
        Just(Step::Restart)
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn message_expires_at_earlier_of_own_and_current_queue_ttl(
        steps in proptest::collection::vec(step(), 0..40),
    ) {
        let mut group = Group::new(None);
        group.upgrade();
        let mut sent = Vec::new();
        for step in steps {
            match step {
                Step::Send(ttl) => {
                    group.send(ttl);
                    sent.push((group.now, ttl));
                }
                Step::SetTtl(ttl) => group.set_ttl(ttl),
                Step::Tick => group.now += 1,
                Step::Restart => group.restart(),
            }
            let of_queue = group.queue.config().ttl_ms;
            let ttl = |own: Option<u64>| own.into_iter().chain(of_queue).min();
            let ttls: Vec<_> = sent.iter().map(|(_, own)| ttl(*own).unwrap_or(0)).collect();
            prop_assert_eq!(group.ttls(), ttls);
            let now = group.now;
            let alive = (1_u64..).zip(&sent);
            let alive = alive.filter(|(_, (at, own))| ttl(*own).is_none_or(|ttl| at + ttl > now));
            prop_assert_eq!(group.deliverable(), alive.map(|(id, _)| id).collect::<Vec<_>>());
        }
    }
}
