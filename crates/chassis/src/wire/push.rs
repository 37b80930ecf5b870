//! Messages that other tasks send to a connection without waiting for it.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use bytes::Bytes;

use super::CloseReason;
use crate::budget::Charge;
use crate::mutex::lock;

/// Sends messages to one client. Clones share its queue.
///
/// A message is sent before the reply to any request whose handling starts later. It may overtake
/// replies that wait behind a deferred one. To order a reply among the messages exactly, such as the
/// confirmation of an unsubscription, push it too.
#[derive(Clone, Debug)]
pub struct Pusher(Arc<Shared>);

/// The connection's end of the queue. Dropping it closes the queue.
#[derive(Debug)]
pub(super) struct PushQueue(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    max_bytes: usize,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    messages: Vec<Bytes>,
    bytes: usize,
    charge: Charge,
    closed: Option<CloseReason>,
    /// A push has happened since the connection last looked.
    is_changed: bool,
    /// It stays registered between two waits, so that a connection without messages pays only a lock.
    waker: Option<Waker>,
}

impl State {
    fn take_messages(&mut self) -> Vec<Bytes> {
        self.bytes = 0;
        self.charge.try_overdraw(0);
        std::mem::take(&mut self.messages)
    }

    fn close(&mut self, reason: CloseReason) {
        self.closed = Some(reason);
        self.take_messages();
    }
}

impl Pusher {
    /// Queues an encoded message. Returns false if it was dropped because the connection is closing.
    ///
    /// A message that exceeds the queue's limit or the memory budget closes the connection, so a client
    /// never misses a message without noticing it.
    #[must_use]
    pub fn push(&self, message: Bytes) -> bool {
        let mut state = lock(&self.0.state);
        if state.closed.is_some() {
            return false;
        }
        state.bytes += message.len() + size_of::<Bytes>();
        let bytes = state.bytes;
        if bytes > self.0.max_bytes {
            state.close(CloseReason::SlowReader);
        } else if state.charge.resize(bytes as u64).is_err() {
            state.close(CloseReason::MemoryBudget);
        } else {
            state.messages.push(message);
        }
        let is_queued = state.closed.is_none();
        state.is_changed = true;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        is_queued
    }
}

impl PushQueue {
    pub(super) fn new(max_bytes: usize, charge: Charge) -> Self {
        let state = State {
            messages: Vec::new(),
            bytes: 0,
            charge,
            closed: None,
            is_changed: false,
            waker: None,
        };
        Self(Arc::new(Shared { max_bytes, state: Mutex::new(state) }))
    }

    pub(super) fn pusher(&self) -> Pusher {
        Pusher(Arc::clone(&self.0))
    }

    /// Waits until a message may have been pushed. It is cancel-safe.
    pub(super) async fn changed(&self) {
        poll_fn(|cx| {
            let mut state = lock(&self.0.state);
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
        lock(&self.0.state).closed.map_or(Ok(()), Err)
    }

    pub(super) fn take_messages(&self) -> Result<Vec<Bytes>, CloseReason> {
        let mut state = lock(&self.0.state);
        state.is_changed = false;
        match state.closed {
            Some(reason) => Err(reason),
            None => Ok(state.take_messages()),
        }
    }
}

impl Drop for PushQueue {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.close(CloseReason::Finished);
        // A pusher that outlives the connection must not keep its task in memory.
        state.waker = None;
    }
}
