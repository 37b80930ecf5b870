//! Tests of the limits that a buffer derives, through the commands that it sends to its links.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use chassis::budget::Charge;
use consensus::Index;
use messaging::consumers::Settlement;
use messaging::dispatch::LeasedMessage;
use messaging::frame::{Envelope, Record, RecordSize};
use messaging::ids::Epoch;
use messaging::queue::{QueuedMessage, Receipt};

use super::buffer::Buffer;
use super::mailbox::{Command, Mailbox};
use super::ops::LeasedJob;
use super::{AckMode, ConsumerId, Event, Lease};
use crate::memory::BacklogShare;
use crate::queues::receive::Job;

const EXPLICIT: AckMode = AckMode::Explicit { timeout: Duration::from_secs(60) };
const FIRST: ConsumerId = ConsumerId(1);
const SECOND: ConsumerId = ConsumerId(2);

/// The effect of a command.
#[derive(Debug, PartialEq, Eq)]
enum Sent {
    Limit(u32),
    Settled(u64, Settlement),
    Cancelled,
}

fn sent(link: &Mailbox) -> Vec<Sent> {
    let effect = |command| match command {
        Command::SetCredit { credit, .. } => Sent::Limit(credit.limit),
        Command::Settle { lease, settlement } => Sent::Settled(lease.message, settlement),
        Command::Cancel { .. } => Sent::Cancelled,
        _ => panic!("a buffer sends no other command"),
    };
    link.take().into_iter().map(effect).collect()
}

fn subscribe(
    buffer: &mut Buffer,
    id: ConsumerId,
    ack: AckMode,
    prefetch: Option<u32>,
) -> Arc<Mailbox> {
    let link = Arc::new(Mailbox::default());
    buffer.add_consumer(id, link.clone(), ack, prefetch).unwrap();
    link
}

fn offer(buffer: &mut Buffer, consumer: ConsumerId, id: u64, body: u32) -> Option<Lease> {
    let stored = QueuedMessage {
        index: Index(1),
        at: 0,
        size: RecordSize { body, ..RecordSize::default() },
        priority: 0,
        sent_ms: 0,
        due_ms: 0,
        expires_ms: 0,
        group: None,
        source: None,
    };
    let taken = LeasedMessage { id, delivery: 1, until: u64::MAX };
    let record = Record { envelope: Envelope::default(), body: bytes::Bytes::new() };
    let job = Job::new(1, Epoch(1), Receipt { taken, stored, first_ms: 0 }, record);
    let leased = LeasedJob { consumer: Some(consumer.0), is_redelivered: false, failures: 0, job };
    let lease = buffer.offer(consumer, leased);
    buffer.finish_offers(consumer);
    lease
}

/// Returns the IDs of all messages that the buffer yields.
fn take_all(buffer: &mut Buffer) -> Vec<u64> {
    let mut ids = Vec::new();
    while let Poll::Ready(event) = buffer.poll_next(&Context::from_waker(Waker::noop())) {
        let Event::Deliveries { deliveries, .. } = event else { panic!("unexpected {event:?}") };
        ids.extend(deliveries.iter().map(|delivery| delivery.job.ack_id.message));
    }
    ids
}

#[test]
fn changed_prefetch_applies_to_running_consumer() {
    let mut buffer = Buffer::new(Charge::current(), BacklogShare::default());
    let link = subscribe(&mut buffer, FIRST, EXPLICIT, Some(1));
    assert!(offer(&mut buffer, FIRST, 1, 1).is_some());
    assert!(offer(&mut buffer, FIRST, 2, 1).is_none());
    buffer.set_prefetch(FIRST, Some(2));
    assert_eq!(sent(&link), [Sent::Limit(2)]);
    assert!(offer(&mut buffer, FIRST, 2, 1).is_some());
    assert_eq!(take_all(&mut buffer), [1, 2]);
}

#[test]
fn consumer_that_loses_race_for_shared_prefetch_gets_next_credit() {
    let mut buffer = Buffer::new(Charge::current(), BacklogShare::default());
    buffer.set_shared_prefetch(Some(1));
    let first = subscribe(&mut buffer, FIRST, EXPLICIT, None);
    let second = subscribe(&mut buffer, SECOND, EXPLICIT, None);
    let lease = offer(&mut buffer, FIRST, 1, 1).unwrap();
    assert!(offer(&mut buffer, SECOND, 7, 1).is_none());
    assert_eq!(sent(&second), [Sent::Limit(0)]);
    assert_eq!(take_all(&mut buffer), [1]);
    buffer.settle(lease, Settlement::Ack);
    assert_eq!(sent(&first), [Sent::Settled(1, Settlement::Ack), Sent::Limit(0)]);
    assert_eq!(sent(&second), [Sent::Limit(1)]);
    buffer.note_idle(SECOND);
    assert_eq!(sent(&first), [Sent::Limit(1)]);
}

#[test]
fn unlimited_consumer_pauses_until_client_takes_its_messages() {
    let mut buffer = Buffer::new(Charge::current(), BacklogShare::default());
    let link = subscribe(&mut buffer, FIRST, EXPLICIT, None);
    let accepted = (0..100).filter_map(|id| offer(&mut buffer, FIRST, id, 1 << 20)).count();
    assert_eq!((accepted, sent(&link)), (16, vec![Sent::Limit(0)]));
    assert_eq!(take_all(&mut buffer).len(), accepted);
    assert_eq!(sent(&link), [Sent::Limit(u32::MAX)]);
}

#[test]
fn automatic_ack_ignores_prefetch_and_covers_only_yielded_messages() {
    let mut buffer = Buffer::new(Charge::current(), BacklogShare::default());
    buffer.set_shared_prefetch(Some(1));
    let link = subscribe(&mut buffer, FIRST, AckMode::Automatic, Some(1));
    offer(&mut buffer, FIRST, 1, 1).unwrap();
    assert_eq!(take_all(&mut buffer), [1]);
    offer(&mut buffer, FIRST, 2, 1).unwrap();
    offer(&mut buffer, FIRST, 3, 1).unwrap();
    buffer.close(Settlement::Abandon);
    let returned = |id| Sent::Settled(id, Settlement::Undelivered);
    let acked = Sent::Settled(1, Settlement::Ack);
    assert_eq!(sent(&link), [acked, Sent::Cancelled, returned(2), returned(3)]);
}

#[test]
fn yielded_messages_outlive_cancel_until_close() {
    let mut buffer = Buffer::new(Charge::current(), BacklogShare::default());
    let link = subscribe(&mut buffer, FIRST, EXPLICIT, None);
    let lease = offer(&mut buffer, FIRST, 1, 1).unwrap();
    offer(&mut buffer, FIRST, 2, 1).unwrap();
    take_all(&mut buffer);
    offer(&mut buffer, FIRST, 3, 1).unwrap();
    buffer.cancel(FIRST, None);
    let returned = Sent::Settled(3, Settlement::Undelivered);
    assert_eq!(sent(&link), [Sent::Limit(0), returned, Sent::Cancelled]);
    assert!(take_all(&mut buffer).is_empty());
    buffer.settle(lease, Settlement::Ack);
    buffer.close(Settlement::Abandon);
    let expected = [Sent::Settled(1, Settlement::Ack), Sent::Settled(2, Settlement::Abandon)];
    assert_eq!(sent(&link), expected);
}

#[test]
fn lost_lease_still_counts_toward_prefetch_and_can_be_acked() {
    let mut buffer = Buffer::new(Charge::current(), BacklogShare::default());
    let link = subscribe(&mut buffer, FIRST, EXPLICIT, Some(2));
    let lease = offer(&mut buffer, FIRST, 1, 1).unwrap();
    take_all(&mut buffer);
    buffer.lose(lease);
    buffer.settle(lease, Settlement::Ack);
    assert_eq!(sent(&link), [Sent::Limit(1), Sent::Settled(1, Settlement::Ack), Sent::Limit(2)]);
}
