//! The channels of a connection, which share its task.
//!
//! Each channel has its own waker, so that a wakeup costs the same beside 2,000 idle channels.
//! `FuturesUnordered` does that too, but gives no access to a channel by its number.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use amqp::Exception;
use amqp::session::Command;
use chassis::payload::Parts;
use futures_util::task::AtomicWaker;
use mutex::Mutex;

use crate::channel::{Channel, Deliveries};

/// The output at which the remaining channels wait for the next poll.
const MAX_OUTPUT_BYTES: usize = 256 << 10;

/// A channel that has finished its work.
pub(crate) struct ClosedChannel {
    pub(crate) number: u16,
    pub(crate) error: Option<Exception>,
}

#[derive(Default)]
pub(crate) struct ChannelSet {
    entries: BTreeMap<u16, Entry>,
    run_queue: Arc<RunQueue>,
    /// The sum of the entries' `pending_bytes`.
    pending_bytes: usize,
    deliveries: Deliveries,
}

struct Entry {
    channel: Box<Channel>,
    handle: Arc<ChannelWaker>,
    waker: Waker,
    /// The last value of [`Channel::pending_bytes`].
    pending_bytes: usize,
}

/// The numbers of the channels that must be polled.
#[derive(Default)]
struct RunQueue {
    numbers: Mutex<VecDeque<u16>>,
    connection: AtomicWaker,
}

struct ChannelWaker {
    number: u16,
    is_queued: AtomicBool,
    run_queue: Arc<RunQueue>,
}

impl ChannelWaker {
    /// Adds the channel to the run queue. Returns false if it is already there.
    fn schedule(&self) -> bool {
        let is_new = !self.is_queued.swap(true, Ordering::AcqRel);
        if is_new {
            self.run_queue.numbers.lock().push_back(self.number);
        }
        is_new
    }
}

impl Wake for ChannelWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.schedule() {
            self.run_queue.connection.wake();
        }
    }
}

impl Entry {
    fn update_total(&mut self, total_bytes: &mut usize) {
        let pending_bytes = self.channel.pending_bytes();
        *total_bytes = *total_bytes - self.pending_bytes + pending_bytes;
        self.pending_bytes = pending_bytes;
    }
}

impl ChannelSet {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the memory of the commands that wait, and of the messages that are not stored yet.
    pub(crate) const fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    pub(crate) fn insert(&mut self, number: u16, channel: Channel) {
        let run_queue = Arc::clone(&self.run_queue);
        let handle =
            Arc::new(ChannelWaker { number, is_queued: AtomicBool::new(false), run_queue });
        let waker = Waker::from(Arc::clone(&handle));
        let channel = Box::new(channel);
        self.entries.insert(number, Entry { channel, handle, waker, pending_bytes: 0 });
    }

    /// Passes a command to its channel. The caller must poll the set afterwards.
    pub(crate) fn submit(&mut self, number: u16, command: Command, out: &mut Vec<u8>) {
        if let Some(entry) = self.entries.get_mut(&number) {
            entry.channel.submit(command, out);
            entry.update_total(&mut self.pending_bytes);
            entry.handle.schedule();
        }
    }

    /// Makes each channel close after its commands. The caller must poll the set afterwards.
    pub(crate) fn close_all(&mut self, out: &mut Vec<u8>) {
        for entry in self.entries.values_mut() {
            entry.channel.submit(Command::Close(None), out);
            entry.handle.schedule();
        }
    }

    /// Discards the commands that have not started.
    pub(crate) fn discard_commands(&mut self) {
        for entry in self.entries.values_mut() {
            entry.channel.discard_commands();
        }
    }

    pub(crate) fn set_deliveries(&mut self, deliveries: Deliveries) {
        if std::mem::replace(&mut self.deliveries, deliveries) != deliveries {
            for entry in self.entries.values() {
                entry.handle.schedule();
            }
        }
    }

    /// Polls the channels that have been woken, each at most once, and returns early with one that
    /// has closed. After any result, the caller must send `out`.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, out: &mut Parts) -> Poll<ClosedChannel> {
        self.run_queue.connection.register(cx.waker());
        let woken = self.run_queue.numbers.lock().len();
        for _ in 0..woken {
            if out.len() >= MAX_OUTPUT_BYTES {
                cx.waker().wake_by_ref();
                break;
            }
            let Some(number) = self.run_queue.numbers.lock().pop_front() else { break };
            let Some(entry) = self.entries.get_mut(&number) else { continue };
            entry.handle.is_queued.swap(false, Ordering::AcqRel);
            let mut channel_cx = Context::from_waker(&entry.waker);
            let polled = entry.channel.poll(&mut channel_cx, self.deliveries, out);
            entry.update_total(&mut self.pending_bytes);
            if let Poll::Ready(error) = polled {
                self.pending_bytes -= entry.pending_bytes;
                self.entries.remove(&number);
                return Poll::Ready(ClosedChannel { number, error });
            }
        }
        Poll::Pending
    }
}
