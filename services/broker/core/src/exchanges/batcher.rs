//! One ordered batcher per queue and partition, which all publishers of this broker share.
//!
//! A batcher has one log entry in flight. The messages that arrive meanwhile form the next one, so
//! batches grow with the load and a single message does not wait. Each batch has a number by which
//! its destination deduplicates it and rejects an overtaken copy. The batcher therefore retries an
//! unknown outcome, and the order holds through a follower and across a leader change.
//!
//! The batchers share a message, but each encodes its own log entry. Those of a fan-out therefore take turns.

use std::collections::VecDeque;
use std::collections::hash_map::{Entry, HashMap};
use std::hash::{Hash, Hasher};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use consensus::GroupId;
use messaging::ids::Name;
use mutex::Mutex;
use runtime::Spawn as _;
use tokio::time::timeout;

use super::Exchanges;
use super::delay::Delay;
use super::direct::Position;
use super::ticket::{Outcome, Ticket};
use crate::error::{LogError, MessageError};
use crate::memory::CopyPermit;
use crate::retry::{Backoff, Failure};

/// A batch ends with the message that reaches this size.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The number of destinations up to which the copies of a message do not take turns.
pub(super) const UNPACED_COPIES: usize = 4;
/// The size up to which a copy does not take turns.
const UNPACED_BYTES: usize = 4 << 10;
/// The time for which a message waits for an unavailable destination. It counts from its arrival, or from
/// the last advance of its fan-out.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF: Backoff = Backoff::constant_ms(20);

/// The destination of a batcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BatcherKey {
    Queue(Name),
    Partition(Name, u32),
}

impl Hash for BatcherKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Self::Queue(name) => name.as_str().hash(state),
            Self::Partition(name, number) => (name.as_str(), number).hash(state),
        }
    }
}

/// The copy of a message for one destination.
pub(super) struct PendingCopy {
    pub(super) ticket: Arc<Ticket>,
    /// The group that was bound. A re-created queue or topic does not inherit the binding.
    pub(super) group: Option<GroupId>,
    pub(super) delay: Option<Delay>,
}

/// The batchers that have work.
pub(super) struct Batchers {
    /// An entry exists while its task runs.
    pending: Mutex<HashMap<BatcherKey, VecDeque<PendingCopy>>>,
    /// Identifies this process in the numbers of its batches.
    pub(super) run: u64,
    next_number: AtomicU64,
}

impl Batchers {
    pub(super) fn new() -> Self {
        Self { pending: Mutex::default(), run: rand::random(), next_number: AtomicU64::new(1) }
    }

    pub(super) fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Takes the next batch. Returns `None`, and removes the batcher, if it has no more messages.
    fn next_batch(&self, key: &BatcherKey) -> Option<Vec<PendingCopy>> {
        let mut pending = self.pending.lock();
        let copies = pending.get_mut(key)?;
        if copies.is_empty() {
            pending.remove(key);
            return None;
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < MAX_BATCH_BYTES
            && let Some(copy) = copies.pop_front()
        {
            bytes += copy.ticket.bytes;
            batch.push(copy);
        }
        Some(batch)
    }
}

impl Exchanges {
    /// Adds a copy to the batcher of its destination, and starts that batcher if it is idle.
    pub(super) fn enqueue(self: &Arc<Self>, key: BatcherKey, copy: PendingCopy) {
        let key = match self.batchers.pending.lock().entry(key) {
            Entry::Occupied(mut entry) => return entry.get_mut().push_back(copy),
            Entry::Vacant(entry) => entry.insert_entry(VecDeque::from([copy])).key().clone(),
        };
        self.node.tasks.spawn_essential("publish_batcher", self.clone().run_batcher(key));
    }

    async fn run_batcher(self: Arc<Self>, key: BatcherKey) {
        while let Some(batch) = self.batchers.next_batch(&key) {
            let fanned_out = batch.iter().filter(|copy| copy.ticket.tally.copies > UNPACED_COPIES);
            let bytes = fanned_out.map(|copy| copy.ticket.bytes).sum();
            if bytes > UNPACED_BYTES {
                Box::pin(self.store_in_turn(&key, batch, bytes)).await;
            } else {
                self.store_batch(&key, batch).await;
            }
        }
    }

    async fn store_batch(&self, key: &BatcherKey, batch: Vec<PendingCopy>) {
        match key {
            BatcherKey::Queue(name) => Box::pin(self.store_in_queue(name, batch)).await,
            BatcherKey::Partition(topic, number) => {
                Box::pin(self.store_in_partition(topic, *number, batch)).await;
            }
        }
    }

    async fn store_in_turn(&self, key: &BatcherKey, mut batch: Vec<PendingCopy>, bytes: usize) {
        // A reference to an earlier ticket would delay its confirmation beyond those of later ones.
        let last = batch[batch.len() - 1].ticket.clone();
        let permit = match self.await_turn(last.accepted_at, bytes).await {
            Ok(permit) => permit,
            Err(error) => return finish_where(&mut batch, &Outcome::of_error(error), |_| true),
        };
        let now = self.node.clock.now();
        for copy in &batch {
            copy.ticket.tally.note_turn(now);
        }
        let stored = last.tally.stored();
        self.store_batch(key, batch).await;
        if let Some(permit) = permit.filter(|_| last.tally.stored() > stored) {
            permit.succeed();
        }
    }

    /// Waits until one copy of a fan-out may be encoded. Fails only if the copies before it do not advance.
    pub(crate) async fn await_turn(
        &self,
        accepted_at: Instant,
        bytes: usize,
    ) -> Result<Option<CopyPermit>, MessageError> {
        if bytes <= UNPACED_BYTES {
            return Ok(None);
        }
        let mut admission = pin!(self.node.fan_out_window.admit(bytes as u64));
        loop {
            let remaining =
                self.turn_deadline(accepted_at).saturating_duration_since(self.node.clock.now());
            let waiting = timeout(remaining, &mut admission);
            match self.node.stop.run_until_cancelled(waiting).await {
                Some(Ok(permit)) => return Ok(Some(permit)),
                Some(Err(_)) if remaining.is_zero() => return Err(LogError::Saturated.into()),
                Some(Err(_)) => (),
                None => return Err(LogError::Stopped.into()),
            }
        }
    }

    fn turn_deadline(&self, accepted_at: Instant) -> Instant {
        let since_advance = self.node.fan_out_window.since_advance();
        let advanced_at = since_advance.and_then(|since| self.node.clock.now().checked_sub(since));
        accepted_at.max(advanced_at.unwrap_or(accepted_at)) + PUBLISH_TIMEOUT
    }

    /// Repeats a proposal while its destination is unavailable or overloaded. `is_numbered` also
    /// allows that after an unknown outcome.
    ///
    /// After an unknown outcome, only a reply of the destination's state machine is certain.
    pub(super) fn propose_with_retries<T, F: Future<Output = Result<T, MessageError>>>(
        &self,
        ticket: &Ticket,
        is_numbered: bool,
        propose: impl FnMut() -> F,
    ) -> impl Future<Output = Result<T, MessageError>> {
        let retry = self.node.retry_until(BACKOFF, ticket.waiting_since() + PUBLISH_TIMEOUT);
        retry.idempotent(is_numbered).run(propose, classify)
    }
}

/// Records the outcome of the first `count` copies, and removes them.
pub(super) fn finish(batch: &mut Vec<PendingCopy>, count: usize, outcome: &Outcome) {
    for copy in batch.drain(..count) {
        copy.ticket.tally.record(outcome);
    }
}

/// Records that the first `count` copies are stored, and removes them. `positions` is empty if the
/// destination no longer knows them.
pub(super) fn finish_stored(
    batch: &mut Vec<PendingCopy>,
    count: usize,
    positions: impl Iterator<Item = Position>,
) {
    for (copy, position) in batch[..count].iter().zip(positions) {
        copy.ticket.tally.set_position(position);
    }
    finish(batch, count, &Outcome::Stored);
}

/// Records the outcome of the copies that fulfil a condition, and removes them.
pub(super) fn finish_where(
    batch: &mut Vec<PendingCopy>,
    outcome: &Outcome,
    condition: impl Fn(&PendingCopy) -> bool,
) {
    for copy in batch.extract_if(.., |copy| condition(copy)) {
        copy.ticket.tally.record(outcome);
    }
}

/// Drops the copies that were routed to another group than `current`, which has replaced it.
pub(super) fn drop_unbound(batch: &mut Vec<PendingCopy>, current: Option<GroupId>) {
    finish_where(batch, &Outcome::Unroutable, |copy| {
        current.is_none() || copy.group.is_some_and(|group| Some(group) != current)
    });
}

fn classify(error: &MessageError) -> Failure {
    tracing::debug!(%error, "cannot store a batch of published messages");
    match error {
        MessageError::Log(LogError::Overloaded | LogError::Saturated, _) => Failure::Transient,
        MessageError::Log(LogError::Corrupt { .. }, _)
        | MessageError::StorageLimit { .. }
        | MessageError::KeyLimit
        | MessageError::MemoryLimit { .. } => Failure::Permanent,
        MessageError::Log(..) => Failure::of_outage(error),
        _ => Failure::Rejected,
    }
}
