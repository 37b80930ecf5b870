//! The task that tails a partition into its ring buffer while it has subscribers.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use messaging::config::Start;
use tokio::sync::watch;

use super::Fanout;
use super::feed::Feed;
use super::ring::{EventBatch, Ring, RingRead};
use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::storage::log::LogCursor;
use crate::topics::read::{Locate, ReadMessage};

/// How long a member is asked to wait at a time.
const WAIT_MS: u64 = 30_000;
/// What it takes to write to one listener, about. So many at a time are given to all of them that
/// they do not keep the processors busy with single messages.
const LISTENER: Duration = Duration::from_micros(25);
/// The longest that messages are held back for that.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// The newest messages of a partition.
#[derive(Debug)]
pub(super) struct Tail {
    state: Mutex<State>,
    changes: watch::Sender<()>,
}

#[derive(Debug)]
enum State {
    Starting,
    Running(Ring),
    /// It was deleted, or cannot be read.
    Over,
}

/// What a tail has for a listener.
#[derive(Debug)]
pub(super) enum TailRead {
    Ring(RingRead),
    Over,
}

impl Default for Tail {
    fn default() -> Self {
        Self { state: Mutex::new(State::Starting), changes: watch::Sender::new(()) }
    }
}

impl Tail {
    /// Tells of every change, and keeps it alive.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(super) fn is_heard(&self) -> bool {
        self.changes.receiver_count() > 0
    }

    /// What there is from an offset on.
    pub(super) fn look(&self, offset: u64) -> TailRead {
        match &*self.state.lock().unwrap_or_else(PoisonError::into_inner) {
            State::Starting => TailRead::Ring(RingRead::Nothing),
            State::Running(ring) => TailRead::Ring(ring.look(offset)),
            State::Over => TailRead::Over,
        }
    }

    fn be(&self, state: State) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = state;
        self.changes.send_replace(());
    }

    fn push(&self, fanout: &Arc<Fanout>, run: EventBatch) {
        if let State::Running(ring) =
            &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner)
        {
            let before = ring.bytes();
            ring.push(run, fanout.is_full());
            fanout.count(before, ring.bytes());
        }
        self.changes.send_replace(());
    }

    fn bytes(&self) -> usize {
        match &*self.state.lock().unwrap_or_else(PoisonError::into_inner) {
            State::Running(ring) => ring.bytes(),
            _ => 0,
        }
    }
}

/// Follows a partition until nobody listens.
pub(super) async fn run(fanout: Arc<Fanout>, partition: Arc<PartitionHandle>, tail: Arc<Tail>) {
    let id = partition.route.id;
    let is_over = loop {
        tokio::select! {
            () = tail.changes.closed() => {
                if fanout.end(id, &tail, false) {
                    break false;
                }
            }
            () = fanout.router.node.stop.cancelled() => break true,
            () = partition.route.gone.cancelled() => break true,
            Err(error) = follow(&fanout, &partition, &tail) => {
                tracing::debug!(topic = %partition.topic, partition = partition.number, %error,
                    "stopped following a partition");
                break true;
            }
        }
    };
    fanout.end(id, &tail, is_over);
    fanout.count(tail.bytes(), 0);
    tail.be(State::Over);
}

/// Ends with an error.
async fn follow(
    fanout: &Arc<Fanout>,
    partition: &Arc<PartitionHandle>,
    tail: &Tail,
) -> Result<(), MessageError> {
    let start =
        fanout.router.run_until_available(partition, Locate { from: Start::Latest }).await?;
    let mut from = LogCursor { offset: start, ..LogCursor::default() };
    tail.be(State::Running(Ring::new(start)));
    let number = partition.number;
    loop {
        let fed =
            fanout.router.run_until_available(partition, Feed { from, wait_ms: WAIT_MS }).await?;
        if fed.messages.is_empty() && fed.next == from {
            continue;
        }
        from = fed.next;
        tail.push(
            fanout,
            EventBatch::new(fed.messages, from.offset, |message| {
                ReadMessage { partition: number, message }.into_json(fanout.router.node.skew())
            }),
        );
        let listeners = u32::try_from(tail.changes.receiver_count()).unwrap_or(u32::MAX);
        tokio::time::sleep(LISTENER.saturating_mul(listeners).min(MAX_PAUSE)).await;
    }
}
