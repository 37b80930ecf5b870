//! The task that tails a partition into its ring buffer while it has subscribers.

use std::sync::Arc;
use std::time::Duration;

use mutex::Mutex;
use tokio::sync::watch;

use super::Fanout;
use super::feed::Feed;
use super::ring::{EventBatch, Ring, RingRead};
use crate::delivery::long_poll::POLL_TIMEOUT_MS;
use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::storage::log::LogCursor;
use crate::topics::read::{Locate, ReadMessage};
use crate::trace;

/// Approximate cost of a write to one subscriber. The tail waits this long per subscriber between
/// reads, so that a large audience gets batches instead of single messages.
const DELAY_PER_SUBSCRIBER: Duration = Duration::from_micros(25);
/// Maximum of that delay.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(50);

/// The newest messages of a partition.
#[derive(Debug, Default)]
pub(super) struct Tail {
    state: Mutex<State>,
    changes: watch::Sender<()>,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Starting,
    Running(Ring),
    /// The partition was deleted or is unreadable.
    Stopped,
}

#[derive(Debug)]
pub(super) enum TailRead {
    Ring(RingRead),
    Stopped,
}

impl Tail {
    /// Subscribes to changes. The receiver also keeps the tail running.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(super) fn has_subscribers(&self) -> bool {
        self.changes.receiver_count() > 0
    }

    pub(super) fn read(&self, offset: u64) -> TailRead {
        match &*self.state.lock() {
            State::Starting => TailRead::Ring(RingRead::Empty),
            State::Running(ring) => TailRead::Ring(ring.read(offset)),
            State::Stopped => TailRead::Stopped,
        }
    }

    fn set_state(&self, state: State) {
        *self.state.lock() = state;
        self.changes.send_replace(());
    }

    fn push(&self, fanout: &Arc<Fanout>, batch: EventBatch) {
        if let State::Running(ring) = &mut *self.state.lock() {
            let before = ring.bytes();
            ring.push(batch, fanout.is_full());
            fanout.update_bytes(before, ring.bytes());
        }
        self.changes.send_replace(());
    }

    fn bytes(&self) -> usize {
        match &*self.state.lock() {
            State::Running(ring) => ring.bytes(),
            _ => 0,
        }
    }
}

/// Tails a partition until it has no subscribers.
pub(super) async fn run(fanout: Arc<Fanout>, partition: Arc<PartitionHandle>, tail: Arc<Tail>) {
    let id = partition.route.id;
    let has_failed = loop {
        tokio::select! {
            () = tail.changes.closed() => {
                if fanout.remove_if_unused(id, &tail) {
                    break false;
                }
            }
            () = fanout.router.node.stop.cancelled() => break true,
            () = partition.route.deleted.cancelled() => break true,
            Err(error) = follow(&fanout, &partition, &tail) => {
                tracing::debug!(topic = %partition.topic, partition = partition.number, %error,
                    "stopped following a partition");
                break true;
            }
        }
    };
    if has_failed {
        fanout.remove(id);
    }
    fanout.update_bytes(tail.bytes(), 0);
    tail.set_state(State::Stopped);
}

/// Fills the ring. Returns only on an error.
async fn follow(
    fanout: &Arc<Fanout>,
    partition: &Arc<PartitionHandle>,
    tail: &Tail,
) -> Result<(), MessageError> {
    let start = fanout.router.run_until_available(partition, Locate::LATEST).await?;
    let mut from = LogCursor { offset: start, ..LogCursor::default() };
    tail.set_state(State::Running(Ring::new(start)));
    let number = partition.number;
    loop {
        let feed = Feed { from, wait_ms: POLL_TIMEOUT_MS };
        let reply = fanout.router.run_until_available(partition, feed).await?;
        if reply.messages.is_empty() && reply.next == from {
            continue;
        }
        from = reply.next;
        let subscribers = u32::try_from(tail.changes.receiver_count()).unwrap_or(u32::MAX);
        if let [only] = &reply.messages[..] {
            let topic = trace::Destination::named(&partition.topic);
            trace::fanned_out(
                &fanout.router.node.tracer,
                topic,
                &only.record.envelope,
                subscribers,
            );
        }
        let encode = |message| {
            ReadMessage { partition: number, message }.into_json(fanout.router.node.skew(), None)
        };
        tail.push(fanout, EventBatch::new(reply.messages, from.offset, encode));
        tokio::time::sleep(DELAY_PER_SUBSCRIBER.saturating_mul(subscribers).min(MAX_BATCH_DELAY))
            .await;
    }
}
