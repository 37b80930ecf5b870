//! The budget for the messages that wait on one broker (`broker.max_backlog_memory_bytes`).
//!
//! It counts the index of every local replica of a queue, the buffers of consumers and of live links, and
//! each large outgoing payload once. A replica must apply what its group has committed, so a share always
//! grows. The budget is enforced where new messages are admitted.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use chassis::Context;
use chassis::budget::Budget;
use serde::{Deserialize, Serialize};

use super::machine;
use crate::config::Settings;

/// The default budget, as a percentage of the usable memory. The estimate of a large backlog already
/// includes the memory for its snapshots.
const DEFAULT_PERCENT: u64 = 90;

/// The budget of this broker. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct BacklogBudget {
    limit: u64,
    /// The sum of all shares.
    total: Arc<AtomicU64>,
    bodies: Budget,
}

/// The state of a budget, in bytes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct MemoryUsage {
    pub(crate) limit: u64,
    pub(crate) used_bytes: u64,
}

/// The memory of one replica or buffer, until it is dropped. The default belongs to no budget.
#[derive(Debug, Default)]
pub(crate) struct BacklogShare {
    total: Arc<AtomicU64>,
    bytes: u64,
}

impl BacklogBudget {
    /// Creates the budget, with its metrics and its notice.
    pub(crate) fn register(context: &Context<Settings>) -> Self {
        let limit = match context.config.broker.max_backlog_memory_bytes {
            0 => machine::usable_bytes().map_or(u64::MAX, |bytes| bytes / 100 * DEFAULT_PERCENT),
            configured => configured,
        };
        let budget = Self { limit, total: Arc::default(), bodies: context.budget().clone() };
        let limit_gauge = context.metrics.gauge(
            "messaging_quartet_backlog_memory_limit_bytes",
            "Memory for queued messages and link buffers from which sends to queues are rejected",
        );
        limit_gauge.set_count(limit);
        let usage_gauge = context.metrics.gauge(
            "messaging_quartet_backlog_memory_bytes",
            "Estimated memory of the queued messages and link buffers of this broker",
        );
        let observed = budget.clone();
        context.metrics.before_encoding(move || usage_gauge.set_count(observed.used_bytes()));
        let observed = budget.clone();
        context.health.transient_notice("memory", move || observed.notice());
        budget
    }

    pub(crate) fn share(&self) -> BacklogShare {
        BacklogShare { total: self.total.clone(), bytes: 0 }
    }

    /// Returns the usage if it has reached the limit.
    pub(crate) fn exhausted(&self) -> Option<MemoryUsage> {
        let used_bytes = self.used_bytes();
        (used_bytes >= self.limit).then_some(MemoryUsage { limit: self.limit, used_bytes })
    }

    fn used_bytes(&self) -> u64 {
        self.total.load(Relaxed) + self.bodies.used_by_payloads()
    }

    fn notice(&self) -> Result<(), String> {
        let Some(MemoryUsage { limit, .. }) = self.exhausted() else { return Ok(()) };
        Err(format!(
            "the backlog has reached its memory budget of {limit} bytes, so this broker's queues \
             reject sends; consume or purge messages, or raise broker.max_backlog_memory_bytes"
        ))
    }
}

impl BacklogShare {
    pub(crate) fn set(&mut self, bytes: u64) {
        let previous = std::mem::replace(&mut self.bytes, bytes);
        if bytes > previous {
            self.total.fetch_add(bytes - previous, Relaxed);
        } else if bytes < previous {
            self.total.fetch_sub(previous - bytes, Relaxed);
        }
    }
}

impl Drop for BacklogShare {
    fn drop(&mut self) {
        self.set(0);
    }
}
