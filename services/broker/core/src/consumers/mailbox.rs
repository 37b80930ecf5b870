//! The commands that inboxes send to the link of a queue.
//!
//! Sending never waits, so that a client can settle while the queue has no leader. The link takes
//! all commands whenever it runs, and their number is bounded by the consumers and leases.

use messaging::ack::AckId;
use messaging::consumers::{ConsumerSpec, Credit, Settlement};
use mutex::Mutex;
use tokio::sync::{Notify, oneshot};

use super::buffer::SharedBuffer;
use super::{AckMode, ConsumerId, Fetched, SubscribeError};

/// Notifies a caller when it is dropped.
pub(super) type Completion = oneshot::Sender<()>;

pub(super) enum Command {
    Subscribe(Box<Subscription>),
    Cancel {
        consumer: ConsumerId,
        done: Option<Completion>,
    },
    SetCredit {
        consumer: ConsumerId,
        credit: Credit,
    },
    Settle {
        lease: AckId,
        settlement: Settlement,
    },
    Get(GetRequest),
    /// Completes when the leader has all earlier commands, and their acks are in the log.
    Flush(Completion),
}

pub(super) struct Subscription {
    pub(super) spec: ConsumerSpec,
    pub(super) ack: AckMode,
    pub(super) buffer: SharedBuffer,
    /// Present until a leader has accepted the consumer.
    pub(super) reply: Option<oneshot::Sender<Result<(), SubscribeError>>>,
}

pub(super) struct GetRequest {
    /// The ID of the inbox.
    pub(super) getter: u64,
    pub(super) ack: AckMode,
    pub(super) buffer: SharedBuffer,
    pub(super) reply: oneshot::Sender<Option<Fetched>>,
}

#[derive(Default)]
pub(super) struct Mailbox {
    state: Mutex<State>,
    arrived: Notify,
}

#[derive(Default)]
struct State {
    commands: Vec<Command>,
    is_closed: bool,
}

impl Mailbox {
    /// Queues a command, or drops it if the link has ended.
    pub(super) fn send(&self, command: Command) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        state.commands.push(command);
        if state.commands.len() == 1 {
            self.arrived.notify_one();
        }
    }

    pub(super) fn take(&self) -> Vec<Command> {
        std::mem::take(&mut self.state.lock().commands)
    }

    /// Takes the last commands, and drops all later ones.
    pub(super) fn close(&self) -> Vec<Command> {
        let mut state = self.state.lock();
        state.is_closed = true;
        std::mem::take(&mut state.commands)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.lock().commands.is_empty()
    }

    /// Resolves when a command may have arrived.
    pub(super) async fn arrived(&self) {
        self.arrived.notified().await;
    }
}
