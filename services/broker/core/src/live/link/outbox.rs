//! The send buffer of one connection.
//!
//! Publishers append encoded frames under one lock. The writer swaps the buffer for an empty one, so a
//! batch of any size costs one wakeup and no allocation.
//!
//! **Invariant:** a control frame is never skipped. If one does not fit, the outbox accepts nothing
//! more, and the link is opened again with the complete interest.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use mutex::Mutex;
use tokio::sync::{Notify, oneshot};

use super::CallError;
use super::frame::{self, Control, MAX_FRAME_BYTES};
use super::metrics::PeerMetrics;
use crate::live::{Delivery, HIGH_WATER_BYTES, Interest, Link, Message};

/// Backlog from which messages are dropped.
const MAX_LINK_BYTES: usize = 64 << 20;
/// Backlog from which calls are rejected. It is higher, so that live messages cannot crowd them out.
const MAX_CALL_BYTES: usize = MAX_LINK_BYTES + MAX_FRAME_BYTES;
/// Backlog, in addition to the initial interest, at which a control frame closes the link.
const MAX_CONTROL_BYTES: usize = 2 * MAX_LINK_BYTES;
/// Capacity that a buffer keeps while the link is idle.
pub(super) const IDLE_CAPACITY_BYTES: usize = 64 << 10;

pub(super) struct Outbox {
    state: Mutex<State>,
    /// Wakes the writer.
    queued: Notify,
    /// Wakes paused publishers and barriers.
    progressed: Notify,
    metrics: Arc<PeerMetrics>,
}

#[derive(Default)]
struct State {
    frames: Vec<u8>,
    /// The number of messages in `frames`.
    queued_messages: u64,
    /// The number of messages in the batch that the writer has taken.
    writing_messages: u64,
    /// The part of that batch that the socket has not accepted.
    unwritten_bytes: usize,
    /// The size of the initial interest. `None` while the hub replays it.
    initial_bytes: Option<usize>,
    has_written_since_tick: bool,
    /// The socket has accepted nothing for a whole tick, so a pause would not help.
    is_stalled: bool,
    is_closed: bool,
    /// Counts of interest frames.
    sent_interest: u64,
    confirmed_interest: u64,
    /// The count that the last expired barrier waited for.
    overdue_interest: u64,
    /// The callers that wait for a reply, oldest first.
    calls: VecDeque<oneshot::Sender<Vec<u8>>>,
}

impl State {
    fn backlog_bytes(&self) -> usize {
        self.frames.len() + self.unwritten_bytes
    }

    fn is_congested(&self) -> bool {
        self.frames.len() > HIGH_WATER_BYTES && !self.is_stalled && !self.is_closed
    }

    fn push(&mut self, control: &Control<'_>) {
        let is_full = |initial| self.backlog_bytes() > initial + MAX_CONTROL_BYTES;
        if self.is_closed || self.initial_bytes.is_some_and(is_full) {
            self.is_closed = true;
            return;
        }
        control.encode(&mut self.frames);
        match control {
            Control::Interest(_) => self.sent_interest += 1,
            Control::InterestComplete => self.initial_bytes = Some(self.frames.len()),
            _ => (),
        }
    }
}

impl Outbox {
    pub(super) fn new(metrics: Arc<PeerMetrics>) -> Self {
        Self { state: Mutex::default(), queued: Notify::new(), progressed: Notify::new(), metrics }
    }

    async fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        loop {
            let progressed = self.progressed.notified();
            if condition(&self.state.lock()) {
                return;
            }
            progressed.await;
        }
    }

    /// Queues a control frame, and wakes the writer.
    pub(super) fn send(&self, control: &Control<'_>) {
        self.state.lock().push(control);
        self.wake();
    }

    /// Queues a call. The receiver fails if the link closes before the reply has arrived.
    pub(super) fn call(&self, request: &[u8]) -> Result<oneshot::Receiver<Vec<u8>>, CallError> {
        if request.len() >= MAX_FRAME_BYTES {
            return Err(CallError::Full);
        }
        self.send_call(&Control::Call(request))
    }

    fn send_call(&self, call: &Control<'_>) -> Result<oneshot::Receiver<Vec<u8>>, CallError> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(CallError::NoLink);
        }
        if state.backlog_bytes() >= MAX_CALL_BYTES {
            return Err(CallError::Full);
        }
        let (caller, reply) = oneshot::channel();
        state.calls.push_back(caller);
        state.push(call);
        drop(state);
        self.wake();
        Ok(reply)
    }

    /// Returns the caller whose reply is next.
    pub(super) fn next_caller(&self) -> Option<oneshot::Sender<Vec<u8>>> {
        self.state.lock().calls.pop_front()
    }

    /// Returns the count for which a barrier must wait, if any. A peer that has missed a barrier delays
    /// no other until it has caught up.
    pub(super) fn unconfirmed_interest(&self) -> Option<u64> {
        let state = self.state.lock();
        let confirmed = state.confirmed_interest;
        let is_overdue = confirmed < state.overdue_interest;
        (confirmed < state.sent_interest && !is_overdue).then_some(state.sent_interest)
    }

    /// Waits until the peer has applied `count` interest frames, or the link has closed.
    pub(super) async fn confirmed(&self, count: u64) {
        self.wait_until(|state| state.confirmed_interest >= count || state.is_closed).await;
    }

    pub(super) fn confirm(&self, count: u64) {
        self.state.lock().confirmed_interest = count;
        self.progressed.notify_waiters();
    }

    pub(super) fn mark_overdue(&self, count: u64) {
        self.state.lock().overdue_interest = count;
    }

    /// Waits for frames, and replaces the contents of `batch` with all of them. Returns false once the
    /// outbox is closed and empty.
    pub(super) async fn take(&self, batch: &mut Vec<u8>) -> bool {
        batch.clear();
        loop {
            if let Some(has_frames) = self.try_take(batch) {
                return has_frames;
            }
            self.queued.notified().await;
        }
    }

    fn try_take(&self, batch: &mut Vec<u8>) -> Option<bool> {
        let mut state = self.state.lock();
        if state.frames.is_empty() {
            return state.is_closed.then_some(false);
        }
        let was_congested = state.is_congested();
        std::mem::swap(&mut state.frames, batch);
        state.unwritten_bytes = batch.len();
        state.writing_messages = std::mem::take(&mut state.queued_messages);
        drop(state);
        if was_congested {
            self.progressed.notify_waiters();
        }
        Some(true)
    }

    /// Records that the socket has accepted a part of the batch.
    pub(super) fn wrote(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.unwritten_bytes -= bytes;
        state.has_written_since_tick = true;
        state.is_stalled = false;
        if state.unwritten_bytes == 0 {
            self.metrics.sent_messages.add(std::mem::take(&mut state.writing_messages));
        }
        self.metrics.sent_bytes.add(bytes as u64);
    }

    /// Queues a heartbeat, detects a stalled socket, and frees unused capacity. Both buffers pass
    /// through here, because the heartbeat swaps them.
    pub(super) fn tick(&self) {
        let mut state = self.state.lock();
        let has_written = std::mem::take(&mut state.has_written_since_tick);
        state.is_stalled = state.unwritten_bytes > 0 && !has_written;
        self.metrics.buffered_bytes.set_count(state.backlog_bytes() as u64);
        if state.backlog_bytes() == 0 {
            state.frames.shrink_to(IDLE_CAPACITY_BYTES);
        }
        drop(state);
        self.progressed.notify_waiters();
        self.send(&Control::Heartbeat);
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.state.lock().backlog_bytes()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Accepts no more frames. The writer still sends those that are queued.
    pub(super) fn finish(&self) {
        self.state.lock().is_closed = true;
        self.wake();
    }

    /// Discards the backlog, and releases the publishers, barriers and callers that wait.
    pub(super) fn close(&self) {
        let closed = State { is_closed: true, ..State::default() };
        let state = std::mem::replace(&mut *self.state.lock(), closed);
        self.metrics.dropped_messages.add(state.queued_messages + state.writing_messages);
        self.metrics.buffered_bytes.set_count(0);
        self.progressed.notify_waiters();
    }
}

impl Link for Outbox {
    fn forward(&self, message: &Message<'_>, groups: &[&str]) -> Delivery {
        let mut state = self.state.lock();
        if state.is_closed
            || state.backlog_bytes() >= MAX_LINK_BYTES
            || frame::encode_message(message, groups, &mut state.frames).is_none()
        {
            self.metrics.dropped_messages.inc();
            return Delivery::Dropped;
        }
        state.queued_messages += 1;
        if state.is_congested() { Delivery::Congested } else { Delivery::Queued }
    }

    fn interest(&self, interest: &Interest<'_>) {
        self.state.lock().push(&Control::Interest(*interest));
    }

    fn has_reply_grant(&self, token: &str, subject: &[u8]) -> BoxFuture<'static, bool> {
        let reply = self.send_call(&Control::GrantQuery { token, subject });
        Box::pin(async move {
            let Ok(reply) = reply else { return false };
            reply.await.is_ok_and(|reply| reply == [1])
        })
    }

    fn wake(&self) {
        self.queued.notify_one();
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.wait_until(|state| !state.is_congested()))
    }
}

#[cfg(test)]
mod tests {
    use consensus::NodeId;
    use futures_util::FutureExt as _;
    use telemetry::metrics::Registry;

    use super::super::frame::Frame;
    use super::super::metrics::LinkMetrics;
    use super::*;

    const INTEREST: Interest<'static> =
        Interest { pattern: "a", group: None, members: 1, owner: 0 };

    fn outbox() -> Outbox {
        let outbox = Outbox::new(Arc::new(LinkMetrics::new(&Registry::default()).peer(NodeId(2))));
        outbox.send(&Control::InterestComplete);
        outbox
    }

    fn forward_mib(outbox: &Outbox) -> Delivery {
        let payload = vec![0; 1 << 20];
        outbox.forward(&Message { subject: b"a", reply: b"", headers: b"", payload: &payload }, &[])
    }

    #[test]
    fn full_outbox_drops_messages_but_takes_interest_and_calls() {
        let outbox = outbox();
        for _ in 0..70 {
            forward_mib(&outbox);
        }
        assert_eq!(outbox.metrics.dropped_messages.get(), 6);
        outbox.interest(&INTEREST);
        outbox.call(b"q").unwrap();

        let mut batch = Vec::new();
        outbox.try_take(&mut batch);
        let mut input = batch.as_slice();
        let frames: Vec<_> =
            std::iter::from_fn(|| frame::decode_next(&mut input).unwrap()).collect();
        assert!(matches!(
            frames[64..],
            [
                Frame::Message { .. },
                Frame::Control(Control::Interest(_)),
                Frame::Control(Control::Call(b"q"))
            ]
        ));
        assert!(
            matches!(forward_mib(&outbox), Delivery::Dropped),
            "the batch counts until written"
        );
        outbox.wrote(batch.len());
        assert_eq!(outbox.metrics.sent_messages.get(), 64);
        assert!(matches!(forward_mib(&outbox), Delivery::Congested));
    }

    #[test]
    fn control_frame_beyond_limit_closes_outbox() {
        let outbox = outbox();
        outbox.state.lock().unwritten_bytes = MAX_CALL_BYTES;
        assert_eq!(outbox.call(b"q").unwrap_err(), CallError::Full);
        outbox.interest(&INTEREST);
        assert!(!outbox.is_closed());
        outbox.state.lock().unwritten_bytes = MAX_CONTROL_BYTES;
        outbox.interest(&INTEREST);
        assert!(outbox.is_closed());
        outbox.state.lock().unwritten_bytes = 0;
        assert!(matches!(forward_mib(&outbox), Delivery::Dropped));
    }

    #[test]
    fn publisher_pauses_until_writer_takes_batch_or_stalls() {
        let outbox = outbox();
        assert!(matches!(forward_mib(&outbox), Delivery::Congested));
        let mut pause = outbox.drained();
        assert_eq!((&mut pause).now_or_never(), None);
        outbox.try_take(&mut Vec::new());
        assert_eq!(pause.now_or_never(), Some(()));

        assert!(matches!(forward_mib(&outbox), Delivery::Congested));
        let mut pause = outbox.drained();
        outbox.wrote(1);
        outbox.tick();
        assert_eq!((&mut pause).now_or_never(), None);
        outbox.tick();
        assert_eq!(pause.now_or_never(), Some(()));
        assert!(matches!(forward_mib(&outbox), Delivery::Queued));
    }

    #[test]
    fn overdue_peer_delays_no_barrier_until_it_confirms() {
        let outbox = outbox();
        assert_eq!(outbox.unconfirmed_interest(), None);
        outbox.interest(&INTEREST);
        assert_eq!(outbox.unconfirmed_interest(), Some(1));
        outbox.mark_overdue(1);
        outbox.interest(&INTEREST);
        assert_eq!(outbox.unconfirmed_interest(), None);
        outbox.confirm(1);
        assert_eq!(outbox.unconfirmed_interest(), Some(2));
    }

    #[test]
    fn close_counts_backlog_as_dropped_and_releases_waiters() {
        let outbox = outbox();
        forward_mib(&outbox);
        outbox.try_take(&mut Vec::new());
        forward_mib(&outbox);
        outbox.interest(&INTEREST);
        let reply = outbox.call(b"q").unwrap();
        outbox.close();
        assert_eq!(outbox.metrics.dropped_messages.get(), 2);
        assert!(reply.now_or_never().unwrap().is_err());
        assert_eq!(outbox.confirmed(1).now_or_never(), Some(()));
        assert_eq!(outbox.call(b"q").unwrap_err(), CallError::NoLink);
    }
}
