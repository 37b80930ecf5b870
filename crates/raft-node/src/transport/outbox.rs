//! The bounded send queue for one peer.
//!
//! The driver enqueues without blocking, and the connection dequeues as fast as the network allows.
//! When the queue is full, messages are dropped and forwards are rejected. Blocking instead could
//! deadlock two nodes whose queues are both full.
//!
//! **Invariant:** only the newest heartbeat is queued, and it leaves with the next frame.
//! **Invariant:** messages leave in FIFO order.

use std::collections::VecDeque;

use consensus::{GroupId, Heartbeat, Message};
use mutex::Mutex;
use tokio::sync::Notify;

use super::frame::{self, Forward, ForwardReply, Mark, PeerFrame};
use super::wire::FRAME_MAX;

/// Queue limit while disconnected: enough for the votes and probes of many groups, but too small to
/// flood a returning peer with stale messages.
const UNCONNECTED_BYTES: usize = 256 * 1024;
/// Replies may exceed the limit by this much, because they are small and a proposer waits for each.
const REPLIES_EXTRA_BYTES: usize = 1 << 20;
/// Maximum number of queued trace marks.
const MARKS_MAX: usize = 64;
/// Maximum size of a message, which leaves space for the rest of its frame.
const MESSAGE_MAX: usize = FRAME_MAX - (64 << 10);

pub(super) struct Outbox {
    queues: Mutex<Queues>,
    /// Wakes the connection when the queue is not empty.
    filled: Notify,
    max_bytes: usize,
}

#[derive(Default)]
struct Queues {
    is_connected: bool,
    /// The number of the current connection. An earlier one can no longer dequeue.
    connection: u64,
    heartbeat: Option<Heartbeat>,
    messages: VecDeque<(GroupId, Message)>,
    forwards: VecDeque<Forward>,
    replies: VecDeque<ForwardReply>,
    /// Sent with the next frame. Not queued while disconnected.
    marks: Vec<Mark>,
    /// The total size of messages, forwards and replies.
    bytes: usize,
    /// The size of the entries in `messages`.
    entry_bytes: usize,
    forwards_first: bool,
}

/// The items that the outbox rejected or dropped.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Rejected {
    /// Forwards that will not be written.
    pub(super) unsent: Vec<u64>,
    /// True if the peer is disconnected, false if the queue was full.
    pub(super) is_unconnected: bool,
    /// The number of dropped messages and replies, including older ones that were evicted.
    pub(super) dropped: u64,
    /// The number of dropped messages that exceeded the frame size limit.
    pub(super) too_long: u64,
}

impl Outbox {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { queues: Mutex::default(), filled: Notify::new(), max_bytes }
    }

    /// Enqueues the contents of a frame without blocking.
    pub(super) fn put(&self, frame: PeerFrame) -> Rejected {
        let mut rejected = Rejected::default();
        let mut queues = self.queues.lock();
        let max = if queues.is_connected { self.max_bytes } else { usize::MAX };
        if frame.heartbeat.is_some() {
            queues.heartbeat = frame.heartbeat;
        }
        for reply in frame.replies {
            if queues.bytes + ForwardReply::COST <= max.saturating_add(REPLIES_EXTRA_BYTES) {
                queues.bytes += ForwardReply::COST;
                queues.replies.push_back(reply);
            } else {
                rejected.dropped += 1;
            }
        }
        if queues.is_connected {
            let capacity = MARKS_MAX.saturating_sub(queues.marks.len());
            queues.marks.extend(frame.marks.into_iter().take(capacity));
        }
        for message in frame.messages {
            let cost = frame::cost(&message);
            if cost > MESSAGE_MAX {
                rejected.too_long += 1;
                rejected.dropped += 1;
            } else if queues.bytes + cost <= max {
                queues.bytes += cost;
                queues.entry_bytes += frame::entry_bytes(&message);
                queues.messages.push_back(message);
            } else {
                rejected.dropped += 1;
            }
        }
        rejected.is_unconnected = !queues.is_connected;
        for forward in frame.forwards {
            let cost = forward.cost();
            if queues.is_connected && cost <= MESSAGE_MAX && queues.bytes + cost <= max {
                queues.bytes += cost;
                queues.forwards.push_back(forward);
            } else {
                rejected.unsent.push(forward.id);
            }
        }
        if !queues.is_connected {
            rejected.dropped += queues.trim(UNCONNECTED_BYTES.min(self.max_bytes));
        }
        drop(queues);
        self.filled.notify_one();
        rejected
    }

    /// Waits for the next frame of about `max_bytes`, or of one larger message. Returns `None` once
    /// `connection` is no longer current. Cancel safe.
    pub(super) async fn take(&self, connection: u64, max_bytes: usize) -> Option<PeerFrame> {
        loop {
            if !self.is_current(connection) {
                // Forward a wakeup that was meant for the current connection.
                self.filled.notify_one();
                return None;
            }
            if let Some(frame) = self.try_take(max_bytes) {
                return Some(frame);
            }
            self.filled.notified().await;
        }
    }

    fn is_current(&self, connection: u64) -> bool {
        let queues = self.queues.lock();
        queues.is_connected && queues.connection == connection
    }

    fn try_take(&self, max_bytes: usize) -> Option<PeerFrame> {
        let mut queues = self.queues.lock();
        if queues.heartbeat.is_none() && queues.bytes == 0 {
            return None;
        }
        let mut frame = PeerFrame {
            heartbeat: queues.heartbeat.take(),
            marks: std::mem::take(&mut queues.marks),
            ..PeerFrame::default()
        };
        queues.forwards_first = !queues.forwards_first;
        let forwards_first = queues.forwards_first;
        let Queues { messages, forwards, replies, .. } = &mut *queues;
        let count = replies.len().min(max_bytes / ForwardReply::COST);
        frame.replies.extend(replies.drain(..count));
        let remaining = max_bytes - count * ForwardReply::COST;
        // Messages and forwards alternate in going first, and the first item may exceed the frame
        // size, so neither can starve the other.
        if messages.is_empty() || (forwards_first && !forwards.is_empty()) {
            let taken = take_first(forwards, Forward::cost, remaining, &mut frame.forwards);
            take_some(messages, frame::cost, remaining.saturating_sub(taken), &mut frame.messages);
        } else {
            let taken = take_first(messages, frame::cost, remaining, &mut frame.messages);
            let remaining = remaining.saturating_sub(taken);
            take_some(forwards, Forward::cost, remaining, &mut frame.forwards);
        }
        queues.bytes -= frame.cost();
        queues.entry_bytes -= frame.entry_bytes();
        Some(frame)
    }

    /// Marks the peer as connected and returns the new connection's number.
    pub(super) fn connect(&self) -> u64 {
        let mut queues = self.queues.lock();
        queues.is_connected = true;
        queues.connection += 1;
        queues.connection
    }

    /// Marks the peer as disconnected and removes the queued forwards, which are better retried
    /// elsewhere. Returns whether it was connected, and the removed items.
    pub(super) fn disconnect(&self) -> (bool, Rejected) {
        let mut queues = self.queues.lock();
        let was_connected = std::mem::replace(&mut queues.is_connected, false);
        let forwards = std::mem::take(&mut queues.forwards);
        queues.bytes -= forwards.iter().map(Forward::cost).sum::<usize>();
        let dropped = queues.trim(UNCONNECTED_BYTES.min(self.max_bytes));
        let unsent = forwards.iter().map(|forward| forward.id).collect();
        (was_connected, Rejected { unsent, dropped, is_unconnected: true, ..Rejected::default() })
    }

    /// Returns the size of the queued entries.
    pub(super) fn entry_bytes(&self) -> usize {
        self.queues.lock().entry_bytes
    }

    pub(super) fn is_connected(&self) -> bool {
        self.queues.lock().is_connected
    }
}

impl Queues {
    /// Drops the oldest items until at most `max` bytes remain, and returns their number.
    fn trim(&mut self, max: usize) -> u64 {
        let mut dropped = 0;
        while self.bytes > max {
            let cost = match self.messages.pop_front() {
                Some(message) => {
                    self.entry_bytes -= frame::entry_bytes(&message);
                    frame::cost(&message)
                }
                None if self.replies.pop_front().is_some() => ForwardReply::COST,
                None => break,
            };
            self.bytes -= cost;
            dropped += 1;
        }
        dropped
    }
}

/// Moves the first item and any others that fit into `max` bytes. Returns the bytes moved.
fn take_first<T>(
    from: &mut VecDeque<T>,
    cost: impl Fn(&T) -> usize,
    max: usize,
    to: &mut Vec<T>,
) -> usize {
    let Some(first) = from.pop_front() else { return 0 };
    let taken = cost(&first);
    to.push(first);
    taken + take_some(from, cost, max.saturating_sub(taken), to)
}

/// Moves the items that fit into `max` bytes. Returns the bytes moved.
fn take_some<T>(
    from: &mut VecDeque<T>,
    cost: impl Fn(&T) -> usize,
    max: usize,
    to: &mut Vec<T>,
) -> usize {
    let mut taken = 0;
    let fits = |item: &&T| {
        taken += cost(item);
        taken <= max
    };
    let count = from.iter().take_while(fits).count();
    to.extend(from.drain(..count));
    to.iter().rev().take(count).map(cost).sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use consensus::{Append, Entry, Index, StepDown, Term};
    use futures_util::FutureExt as _;

    use super::super::frame::ForwardOutcome;
    use super::*;

    const FRAME: usize = 1024;

    fn step_down(term: u64) -> PeerFrame {
        let message = Message::StepDown(StepDown { term: Term(term) });
        PeerFrame { messages: vec![(GroupId(1), message)], ..PeerFrame::default() }
    }

    fn append(index: u64, len: usize) -> PeerFrame {
        let entry = Entry::command(Term(1), Index(index), Bytes::from(vec![0; len]));
        let append = Append {
            term: Term(1),
            prev_index: Index(index - 1),
            prev_term: Term(1),
            commit: Index::ZERO,
            entries: vec![entry],
        };
        let messages = vec![(GroupId(1), Message::Append(append))];
        PeerFrame { messages, ..PeerFrame::default() }
    }

    fn forward(id: u64, len: usize) -> PeerFrame {
        let forward = Forward {
            id,
            group: GroupId(1),
            command: Bytes::from(vec![0; len]),
            freeing: false,
            trace: Bytes::new(),
        };
        PeerFrame { forwards: vec![forward], ..PeerFrame::default() }
    }

    fn reply(id: u64) -> PeerFrame {
        let reply = ForwardReply { id, outcome: ForwardOutcome::Overloaded };
        PeerFrame { replies: vec![reply], ..PeerFrame::default() }
    }

    fn beat(sent_ms: u64) -> PeerFrame {
        let heartbeat = Heartbeat { sent_ms, ..Heartbeat::default() };
        PeerFrame { heartbeat: Some(heartbeat), ..PeerFrame::default() }
    }

    fn terms(frame: &PeerFrame) -> Vec<u64> {
        frame.messages.iter().map(|(_, message)| message.term().0).collect()
    }

    fn take(outbox: &Outbox, connection: u64) -> Option<PeerFrame> {
        outbox.take(connection, FRAME).now_or_never().flatten()
    }

    #[test]
    fn queued_items_leave_in_one_frame_in_order() {
        let outbox = Outbox::new(1 << 20);
        let connection = outbox.connect();
        for term in 1..=10 {
            assert_eq!(outbox.put(step_down(term)), Rejected::default());
        }
        let _ = outbox.put(reply(1));
        let frame = take(&outbox, connection).unwrap();
        assert_eq!(terms(&frame), (1..=10).collect::<Vec<_>>());
        assert_eq!(frame.replies.len(), 1);
        assert_eq!(take(&outbox, connection), None);
    }

    #[test]
    fn full_outbox_drops_messages_rejects_forwards_and_keeps_newest_heartbeat() {
        let outbox = Outbox::new(FRAME);
        let connection = outbox.connect();
        let mut rejected = Rejected::default();
        for term in 0..100 {
            rejected.dropped += outbox.put(step_down(term)).dropped;
        }
        assert_eq!(rejected.dropped, 100 - 16);
        assert_eq!(outbox.put(forward(7, 1)).unsent, [7]);
        for sent_ms in 0..10 {
            assert_eq!(outbox.put(beat(sent_ms)), Rejected::default());
        }
        let frame = take(&outbox, connection).unwrap();
        assert_eq!(frame.heartbeat.map(|heartbeat| heartbeat.sent_ms), Some(9));
        assert_eq!(terms(&frame), (0..16).collect::<Vec<_>>());
        assert_eq!(outbox.put(step_down(1)), Rejected::default(), "the queue has capacity again");
    }

    #[test]
    fn frames_are_bounded_unless_one_message_is_longer() {
        let outbox = Outbox::new(1 << 20);
        let connection = outbox.connect();
        let _ = outbox.put(append(1, 10_000));
        for index in 2..100 {
            let _ = outbox.put(append(index, 100));
        }
        let first = take(&outbox, connection).unwrap();
        assert_eq!(first.messages.len(), 1, "the long one alone");
        let mut received = 1;
        while let Some(frame) = take(&outbox, connection) {
            assert!(frame.cost() <= FRAME);
            received += frame.messages.len();
        }
        assert_eq!(received, 99);
    }

    #[test]
    fn neither_long_forwards_nor_long_messages_starve() {
        let outbox = Outbox::new(1 << 20);
        let connection = outbox.connect();
        let _ = outbox.put(forward(1, 3 * FRAME));
        let _ = outbox.put(append(1, 3 * FRAME));
        let mut messages = 0;
        let mut forwards = 0;
        for _ in 0..4 {
            let _ = outbox.put(append(2, 900));
            let _ = outbox.put(forward(2, 900));
            let frame = take(&outbox, connection).unwrap();
            messages += frame.messages.len();
            forwards += frame.forwards.len();
        }
        assert!(messages >= 2 && forwards >= 2, "{messages} messages, {forwards} forwards");
    }

    #[test]
    fn disconnected_outbox_keeps_newest_messages_and_rejects_forwards() {
        let outbox = Outbox::new(64 << 20);
        assert_eq!(outbox.put(forward(3, 1)).unsent, [3]);
        let dropped: u64 = (0..10_000).map(|term| outbox.put(step_down(term)).dropped).sum();
        let kept = (UNCONNECTED_BYTES / 64) as u64;
        assert_eq!(dropped, 10_000 - kept);
        let connection = outbox.connect();
        let first = take(&outbox, connection).unwrap();
        assert_eq!(terms(&first).first(), Some(&(10_000 - kept)));
    }

    #[test]
    fn disconnect_returns_unsent_forwards() {
        let outbox = Outbox::new(1 << 20);
        let connection = outbox.connect();
        let _ = outbox.put(forward(1, 10));
        assert!(take(&outbox, connection).is_some());
        let _ = outbox.put(forward(2, 10));
        let _ = outbox.put(forward(3, 10));
        let (was_connected, lost) = outbox.disconnect();
        assert!(was_connected);
        assert_eq!(lost.unsent, [2, 3]);
        assert!(!outbox.disconnect().0);
        assert_eq!(outbox.queues.lock().bytes, 0);
    }

    #[test]
    fn closed_connection_does_not_take_frames_of_successor() {
        let outbox = Outbox::new(1 << 20);
        let old = outbox.connect();
        let mut pending = std::pin::pin!(outbox.take(old, FRAME));
        assert!(pending.as_mut().now_or_never().is_none());
        outbox.disconnect();
        let new = outbox.connect();
        let _ = outbox.put(step_down(1));
        assert_eq!(pending.now_or_never(), Some(None));
        let mut next = std::pin::pin!(outbox.take(new, FRAME));
        assert_eq!(terms(&next.as_mut().now_or_never().flatten().unwrap()), [1]);
    }

    #[test]
    fn oversized_message_is_dropped_and_reported() {
        let outbox = Outbox::new(usize::MAX / 2);
        outbox.connect();
        let rejected = outbox.put(append(1, FRAME_MAX));
        assert_eq!((rejected.dropped, rejected.too_long), (1, 1));
        assert_eq!(outbox.put(forward(9, FRAME_MAX)).unsent, [9]);
    }
}
