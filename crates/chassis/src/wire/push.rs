//! Messages that other tasks send to a connection without waiting for it.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use mutex::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::CloseReason;
use super::push_chunks::PushChunks;
use super::reply::Encoded;
use crate::budget::{Charge, SMALL_BYTES, Tier};

/// The backlog from which a client may use only the part of the memory budget for large bodies. Clients
/// that have stopped reading are thus closed before those that have only received a burst.
const LARGE_BACKLOG_BYTES: usize = 8 << 20;

/// Sends messages to one client. Clones share its queue.
///
/// A message is sent before the reply to any request whose handling starts later. It may overtake
/// replies that wait behind a deferred one. To order a reply among the messages exactly, such as the
/// confirmation of an unsubscription, push it too.
#[derive(Clone, Debug)]
pub struct Pusher(Arc<Shared>);

/// The locked queue of a [`Pusher`], into which a publisher encodes messages without an allocation or
/// a wakeup for each.
#[derive(Debug)]
pub struct PushBuffer<'a> {
    shared: &'a Shared,
    state: MutexGuard<'a, State>,
}

/// The connection's end of the queue. Dropping it closes the queue.
#[derive(Debug)]
pub(super) struct PushQueue(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    max_bytes: usize,
    state: Mutex<State>,
    /// Signals that the backlog has fallen to [`State::awaited_backlog`], or that the queue is closed.
    drained: Notify,
}

#[derive(Debug)]
struct State {
    messages: PushChunks,
    /// The bytes that the connection has taken or produced, and has not yet written.
    output_bytes: usize,
    /// The highest backlog for which a publisher waits.
    awaited_backlog: Option<usize>,
    charge: Charge,
    closed: Option<CloseReason>,
    /// A push has happened since the connection last looked.
    is_changed: bool,
    /// It stays registered between two waits, so that a connection without messages pays only a lock.
    waker: Option<Waker>,
}

impl State {
    const fn backlog(&self) -> usize {
        self.messages.len() + self.output_bytes
    }

    fn take_messages(&mut self) -> Encoded {
        self.charge.try_overdraw(0);
        self.output_bytes += self.messages.len();
        self.messages.take()
    }

    /// Allocates and charges space for `len` further bytes. Returns false if the budget is exhausted.
    fn grow(&mut self, len: usize) -> bool {
        self.messages.grow(len);
        let backlog = self.backlog() + len;
        if backlog as u64 <= SMALL_BYTES {
            return true;
        }
        self.charge.resize_in(self.messages.capacity() as u64, tier_of(backlog)).is_ok()
    }
}

const fn tier_of(backlog: usize) -> Tier {
    if backlog > LARGE_BACKLOG_BYTES { Tier::Large } else { Tier::Medium }
}

impl Pusher {
    /// Queues an encoded message. Returns false if it was dropped because the connection is closing.
    ///
    /// A message that exceeds the queue's limit or the memory budget closes the connection, so a client
    /// never misses a message without noticing it. The clones of a large message are charged once.
    #[must_use]
    pub fn push(&self, message: Bytes) -> bool {
        let mut buffer = self.lock();
        if buffer.state.closed.is_some() {
            return false;
        }
        buffer.state.charge.share(&message);
        buffer.state.messages.push(message);
        let bytes = buffer.state.messages.capacity();
        if bytes > self.0.max_bytes {
            buffer.close(CloseReason::SlowReader);
        } else if buffer.state.charge.resize(bytes as u64).is_err() {
            buffer.close(CloseReason::MemoryBudget);
        }
        let is_queued = buffer.state.closed.is_none();
        buffer.wake();
        is_queued
    }

    /// Locks the queue, to encode messages into it. The connection cannot proceed meanwhile.
    #[inline]
    #[must_use]
    pub fn lock(&self) -> PushBuffer<'_> {
        self.0.lock()
    }

    /// Waits until the [backlog](PushBuffer::backlog) is at most `bytes`, or the connection is closing.
    /// The caller must have [woken](PushBuffer::wake) the connection. It is cancel-safe.
    pub async fn drained_to(&self, bytes: usize) {
        loop {
            let drained = self.0.drained.notified();
            {
                let mut state = self.0.state.lock();
                if state.closed.is_some() || state.backlog() <= bytes {
                    return;
                }
                state.awaited_backlog = state.awaited_backlog.max(Some(bytes));
            }
            drained.await;
        }
    }
}

impl Shared {
    #[inline]
    fn lock(&self) -> PushBuffer<'_> {
        PushBuffer { shared: self, state: self.state.lock() }
    }
}

impl PushBuffer<'_> {
    /// Returns the buffer to which the caller appends one message of at most `len` bytes, or `None` if
    /// the connection is closing. The message may wait until a call of [`Self::wake`].
    ///
    /// The connection is closed if its [backlog](Self::backlog) would exceed the queue's limit or the
    /// memory budget.
    #[inline]
    pub fn reserve(&mut self, len: usize) -> Option<&mut Vec<u8>> {
        let fits = self.state.messages.has_space(len) && !self.exceeds_limit(len);
        if !fits {
            self.grow_or_close(len);
        }
        if self.state.closed.is_some() { None } else { Some(self.state.messages.tail()) }
    }

    /// Like [`Self::reserve`], for one message whose large parts other connections also send. Returns
    /// false if the connection is closing. This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn push_parts(&mut self, parts: Vec<Bytes>) -> bool {
        if self.state.closed.is_some() {
            return false;
        }
        let len = parts.iter().map(Bytes::len).sum();
        if self.exceeds_limit(len) {
            self.close(CloseReason::SlowReader);
            return false;
        }
        let tier = tier_of(self.backlog() + len);
        let State { messages, charge, .. } = &mut *self.state;
        for part in parts {
            charge.share_in(&part, tier);
            messages.push(part);
        }
        if charge.resize_in(messages.capacity() as u64, tier).is_err() {
            self.close(CloseReason::MemoryBudget);
        }
        self.state.closed.is_none()
    }

    /// Returns all bytes that wait for the socket, including those that have left the queue.
    #[inline]
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.state.backlog()
    }

    /// Unlocks the queue, and makes the connection send its messages.
    pub fn wake(mut self) {
        self.state.is_changed = true;
        let waker = self.state.waker.take();
        drop(self);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    #[inline]
    fn exceeds_limit(&self, len: usize) -> bool {
        self.backlog() + len > self.shared.max_bytes
    }

    #[cold]
    fn grow_or_close(&mut self, len: usize) {
        if self.state.closed.is_some() {
            return;
        }
        if self.exceeds_limit(len) {
            self.close(CloseReason::SlowReader);
        } else if !self.state.grow(len) {
            self.close(CloseReason::MemoryBudget);
        }
    }

    /// Drops the messages, and wakes the connection and the publishers that wait for it.
    fn close(&mut self, reason: CloseReason) {
        self.state.closed = Some(reason);
        self.state.take_messages();
        self.state.output_bytes = 0;
        self.state.is_changed = true;
        self.shared.drained.notify_waiters();
        if let Some(waker) = self.state.waker.take() {
            waker.wake();
        }
    }
}

impl PushQueue {
    pub(super) fn new(max_bytes: usize, charge: Charge) -> Self {
        let state = State {
            messages: PushChunks::default(),
            output_bytes: 0,
            awaited_backlog: None,
            charge,
            closed: None,
            is_changed: false,
            waker: None,
        };
        Self(Arc::new(Shared { max_bytes, state: Mutex::new(state), drained: Notify::new() }))
    }

    pub(super) fn pusher(&self) -> Pusher {
        Pusher(Arc::clone(&self.0))
    }

    /// Waits until a message may have been pushed. It is cancel-safe.
    pub(super) async fn changed(&self) {
        poll_fn(|cx| {
            let mut state = self.0.state.lock();
            if std::mem::take(&mut state.is_changed) {
                return Poll::Ready(());
            }
            state.waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
            Poll::Pending
        })
        .await;
    }

    /// Fails if the queue has overflowed.
    pub(super) fn check(&self) -> Result<(), CloseReason> {
        self.0.state.lock().closed.map_or(Ok(()), Err)
    }

    pub(super) fn take_messages(&self) -> Result<Encoded, CloseReason> {
        let mut state = self.0.state.lock();
        state.is_changed = false;
        match state.closed {
            Some(reason) => Err(reason),
            None => Ok(state.take_messages()),
        }
    }

    /// Records the bytes that the connection has yet to write, and resumes the publishers that wait.
    pub(super) fn record_output(&self, bytes: usize) {
        let mut state = self.0.state.lock();
        state.output_bytes = bytes;
        let backlog = state.backlog();
        let is_drained = state.awaited_backlog.take_if(|awaited| backlog <= *awaited).is_some();
        drop(state);
        if is_drained {
            self.0.drained.notify_waiters();
        }
    }
}

impl Drop for PushQueue {
    fn drop(&mut self) {
        let mut buffer = self.0.lock();
        // A pusher that outlives the connection must not keep its task in memory.
        buffer.state.waker = None;
        buffer.close(CloseReason::Finished);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use telemetry::metrics::Registry;

    use super::*;
    use crate::budget::Budget;

    const MIB: usize = 1 << 20;

    fn budget(bytes: usize) -> Budget {
        Budget::new(bytes as u64, &Registry::default())
    }

    fn encode(pusher: &Pusher, len: usize) -> bool {
        let mut buffer = pusher.lock();
        let Some(out) = buffer.reserve(len) else { return false };
        out.resize(out.len() + len, b'x');
        true
    }

    #[test]
    fn encoded_messages_wait_for_one_wakeup() {
        let queue = PushQueue::new(MIB, budget(MIB).charge());
        assert!(encode(&queue.pusher(), 10));
        assert!(encode(&queue.pusher(), 20));
        assert!(queue.changed().now_or_never().is_none());
        queue.pusher().lock().wake();
        assert!(queue.changed().now_or_never().is_some());
        assert_eq!(queue.take_messages().unwrap().len(), 30);
    }

    #[test]
    fn limit_includes_bytes_that_connection_has_not_written() {
        let queue = PushQueue::new(100, budget(MIB).charge());
        assert!(encode(&queue.pusher(), 100));
        queue.take_messages().unwrap();
        queue.record_output(60);
        assert!(encode(&queue.pusher(), 40));
        assert!(!encode(&queue.pusher(), 1));
        assert_eq!(queue.check(), Err(CloseReason::SlowReader));
        assert!(queue.changed().now_or_never().is_some());
    }

    #[test]
    fn large_backlog_exhausts_budget_before_small_one() {
        let budget = budget(32 * MIB);
        let [first, second, healthy] = [(); 3].map(|()| PushQueue::new(64 * MIB, budget.charge()));
        assert!(encode(&first.pusher(), 12 * MIB));
        assert!(encode(&second.pusher(), 12 * MIB));
        assert!(encode(&healthy.pusher(), 2 * MIB));
        assert!(!encode(&second.pusher(), MIB));
        assert_eq!(second.check(), Err(CloseReason::MemoryBudget));
        assert_eq!(budget.used(), 14 * MIB as u64);
    }

    #[test]
    fn message_for_many_connections_is_charged_once() {
        let budget = budget(4 * MIB);
        let message = Bytes::from(vec![0; MIB]);
        let queues = [(); 20].map(|()| PushQueue::new(8 * MIB, budget.charge()));
        for queue in &queues {
            assert!(queue.pusher().push(message.clone()));
            assert!(queue.pusher().lock().push_parts(vec!["head".into(), message.clone()]));
        }
        assert_eq!(budget.used(), 2 * MIB as u64);
        drop(queues);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn waiting_publisher_resumes_when_backlog_falls_or_connection_ends() {
        let queue = PushQueue::new(MIB, budget(MIB).charge());
        let pusher = queue.pusher();
        queue.record_output(100);
        let mut half_drained = pin!(pusher.drained_to(50));
        let mut drained = pin!(pusher.drained_to(0));
        assert!(half_drained.as_mut().now_or_never().is_none());
        assert!(drained.as_mut().now_or_never().is_none());
        queue.record_output(50);
        assert!(half_drained.now_or_never().is_some());
        assert!(drained.as_mut().now_or_never().is_none());
        drop(queue);
        assert!(drained.now_or_never().is_some());
    }
}
