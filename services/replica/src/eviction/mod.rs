//! Evicts keys by `store.eviction_policy` while the data exceeds `store.evict_above_bytes`.
//!
//! The primary selects keys on a blocking thread, and logs ordinary deletions. Only one round is in
//! progress, because the engine's size lacks the deletions until it applies them.
//!
//! The elements of a deleted collection stay until the sweep has removed them. They must not cause
//! further evictions meanwhile, so a round then uses the size that the sweep has last measured.

mod cursor;
mod ranking;
mod sample;
mod selector;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::problem::chain;
use replication::{Epoch, Index, Position};
use tokio::sync::oneshot;
use tokio::time::sleep;

use self::ranking::Ranking;
use self::selector::{Candidate, Selector};
use crate::config::{EvictionPolicy, Role};
use crate::driver::{EvictionRequest, Proposal};
use crate::replica::ReplicaHandle;
use crate::replica::read::ReadError;
use crate::store::background;
use crate::store::engine::{Engine, EngineError};
use crate::write::WriteError;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time for which `volatile-ttl` spares a key after a read.
const RECENT_READ_MS: u64 = 60_000;
/// Time in which the new primary of a full LRU or LFU cache learns which keys are hot.
const GRACE_MS: u64 = 5000;
/// The margin is the limit divided by this. The first scan starts that far below the limit, and the data
/// may exceed the limit by as much during [`GRACE_MS`].
const MARGIN_DIVISOR: u64 = 10;
/// Limits of one entry: the keys of a client's batch, and the records that the driver must read.
const ENTRY_KEYS: usize = api::replica::MAX_BATCH_OPERATIONS;
const ENTRY_RECORD_BYTES: usize = 4 << 20;
/// Maximum number of entries in the driver's queue, where clients wait behind them.
const QUEUED_ENTRIES_MAX: usize = 32;

/// Runs on every node that has a limit, and evicts while the node is the primary.
pub(crate) async fn run(replica: ReplicaHandle, limit_bytes: u64) {
    loop {
        let view = replica.view();
        let evictor = Evictor {
            replica: &replica,
            policy: replica.shared.config.store.eviction_policy,
            limit_bytes,
            epoch: view.epoch,
            // The previous primary may have logged evictions.
            evicted_through: view.head.index(),
            grace_end_ms: None,
            stamps: VecDeque::new(),
            recent_since: 0,
            selector: Selector::default(),
        };
        drop(view);
        evictor.run().await;
        sleep(POLL_INTERVAL).await;
    }
}

/// The time of the next step.
enum NextStep {
    Immediately,
    AfterInterval,
}

/// The state of eviction during one epoch.
struct Evictor<'a> {
    replica: &'a ReplicaHandle,
    policy: EvictionPolicy,
    limit_bytes: u64,
    epoch: Epoch,
    /// The last entry of the latest round.
    evicted_through: Index,
    /// `None` until the size of the data is known.
    grace_end_ms: Option<u64>,
    /// One local time per second of the last [`RECENT_READ_MS`], with the stamp of a read at that time.
    stamps: VecDeque<(u64, u64)>,
    /// The stamp from which a read counts as recent.
    recent_since: u64,
    selector: Selector,
}

impl Evictor<'_> {
    async fn run(mut self) {
        while self.is_primary() {
            self.record_stamp();
            match self.step().await {
                Ok(NextStep::Immediately) => (),
                Ok(NextStep::AfterInterval) => {
                    sleep(POLL_INTERVAL).await;
                    if !self.policy.is_lru() {
                        self.selector.tick();
                    }
                }
                Err(error) => {
                    tracing::warn!(error = chain(&error), "cannot select keys to evict; retrying");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    fn is_primary(&self) -> bool {
        let view = self.replica.view();
        view.role == Role::Primary && view.epoch == self.epoch && view.quarantine.is_none()
    }

    fn record_stamp(&mut self) {
        let now_ms = self.replica.local_ms();
        if self.stamps.back().is_none_or(|(at_ms, _)| now_ms >= at_ms + 1000) {
            self.stamps.push_back((now_ms, self.replica.shared.recent_reads.now()));
        }
        while let Some((_, stamp)) =
            self.stamps.pop_front_if(|(at_ms, _)| *at_ms + RECENT_READ_MS <= now_ms)
        {
            self.recent_since = stamp;
        }
    }

    /// Continues the scan for candidates, or evicts one round of them.
    async fn step(&mut self) -> Result<NextStep, ReadError> {
        let Some(used_bytes) = self.used_bytes() else { return Ok(NextStep::AfterInterval) };
        let is_nearly_full = used_bytes > self.limit_bytes - self.limit_bytes / MARGIN_DIVISOR;
        let grace_ms = if is_nearly_full && self.policy.ranks_by_use() { GRACE_MS } else { 0 };
        let now_ms = self.replica.local_ms();
        let mut excess_bytes = used_bytes.saturating_sub(self.limit_bytes);
        if now_ms < *self.grace_end_ms.get_or_insert(now_ms + grace_ms) {
            excess_bytes = excess_bytes.saturating_sub(self.limit_bytes / MARGIN_DIVISOR);
        }
        let has_work = excess_bytes > 0 || (is_nearly_full && !self.selector.is_warm);
        if !has_work {
            return Ok(NextStep::AfterInterval);
        }
        if self.selector.has_candidates() {
            self.evict(excess_bytes).await
        } else {
            self.refill(excess_bytes.saturating_mul(100) / self.limit_bytes).await
        }
    }

    /// Returns the size that counts toward the limit. It is `None` while it is unknown or lacks the
    /// latest round, and if the policy can evict no key.
    fn used_bytes(&self) -> Option<u64> {
        let view = self.replica.view();
        // The log may have lost the entries to a full disk.
        let evicted_through = self.evicted_through.min(view.head.index());
        let (applied, counts) = view.engine.key_counts()?;
        let can_evict = self.policy.evicts_keys_without_ttl()
            || counts.databases.iter().any(|database| database.expiring > 0);
        if applied < evicted_through || !can_evict {
            return None;
        }
        let Some(unused) = view.engine.unused_elements() else { return Some(counts.bytes()) };
        let unswept_bytes = unused.excluded_bytes(counts.bytes(), evicted_through)?;
        // A pass of the sweep may have finished since the first count.
        let (_, newer_counts) = view.engine.key_counts()?;
        Some(newer_counts.bytes().min(counts.bytes() - unswept_bytes))
    }

    async fn refill(&mut self, excess_percent: u64) -> Result<NextStep, ReadError> {
        let step = self.with_selector(move |selector, engine, ranking| {
            selector.refill(engine, ranking, excess_percent)
        });
        let is_finished = step.await?;
        let has_found_nothing = is_finished && !self.selector.has_candidates();
        Ok(if has_found_nothing { NextStep::AfterInterval } else { NextStep::Immediately })
    }

    async fn evict(&mut self, excess_bytes: u64) -> Result<NextStep, ReadError> {
        let step = self.with_selector(move |selector, engine, ranking| {
            selector.select(engine, ranking, excess_bytes)
        });
        let selection = step.await?;
        let is_small = selection.keys.len() < ENTRY_KEYS;
        if let Err(error) = self.log(selection.keys).await {
            // A later scan finds the keys again.
            tracing::debug!(error = chain(&error), "cannot log evictions; retrying");
            return Ok(NextStep::AfterInterval);
        }
        let deadline = self.replica.deadline_or_default(None);
        self.replica.wait_applied(self.evicted_through, deadline).await;
        let keeps_up = selection.covers_excess && is_small;
        Ok(if keeps_up { NextStep::AfterInterval } else { NextStep::Immediately })
    }

    /// Runs `work` on a blocking thread. The selector moves there and back, and an error resets it.
    async fn with_selector<T, F>(&mut self, work: F) -> Result<T, ReadError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Selector, &dyn Engine, &Ranking) -> Result<T, EngineError>,
        F: Send + 'static,
    {
        let ranking = Ranking {
            policy: self.policy,
            reads: Arc::clone(&self.replica.shared.recent_reads),
            recent_since: self.recent_since,
            now_ms: self.replica.now_ms(),
        };
        let mut selector = std::mem::take(&mut self.selector);
        let engine = Arc::clone(&self.replica.view().engine);
        let scanned = Arc::clone(&engine);
        let result = background::scan("select_evictions", move || {
            let output = work(&mut selector, &*scanned, &ranking)?;
            Ok((selector, output))
        });
        let (selector, output) =
            result.await.map_err(|error| self.replica.read_error(&engine, error))?;
        self.selector = selector;
        Ok(output)
    }

    /// Proposes the deletions, and waits until the driver has appended them.
    async fn log(&mut self, mut candidates: Vec<Candidate>) -> Result<(), WriteError> {
        candidates.reverse();
        let mut replies = VecDeque::new();
        loop {
            while replies.len() < QUEUED_ENTRIES_MAX && !candidates.is_empty() {
                let (reply, receiver) = oneshot::channel();
                let request = EvictionRequest { keys: take_entry(&mut candidates), reply };
                let sent = self.replica.shared.writes.send(Proposal::Evict(request)).await;
                sent.map_err(|_| WriteError::NoPrimary)?;
                replies.push_back(receiver);
            }
            let Some(receiver) = replies.pop_front() else { return Ok(()) };
            self.evicted_through = receiver.await.unwrap_or(Err(WriteError::NoPrimary))?;
        }
    }
}

/// Removes the keys of one entry from the end of `candidates`.
fn take_entry(candidates: &mut Vec<Candidate>) -> Vec<(Bytes, Position)> {
    let mut keys = Vec::new();
    let mut record_bytes = 0;
    while keys.len() < ENTRY_KEYS
        && record_bytes < ENTRY_RECORD_BYTES
        && let Some(candidate) = candidates.pop()
    {
        record_bytes += candidate.record_bytes;
        keys.push((candidate.key, candidate.version));
    }
    keys
}
