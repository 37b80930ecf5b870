//! Bounds the memory of uncommitted messages.
//!
//! A transaction frees its memory only at its end, which the broker must first read. Backpressure would
//! therefore deadlock it, so a message that does not fit fails instead.
//!
//! **Invariant:** all transactions together use at most half of the memory budget. The connections can
//! therefore always read on, and the holders of [assembly permits](crate::assembly) see no shortage.

use std::sync::Arc;

use amqp::{Exception, ReplyCode};
use chassis::budget::{Budget, Charge};
use mutex::Mutex;
use telemetry::metrics::Gauge;

use crate::errors::precondition_failed;

/// The size up to which a transaction may use the last quarter of the memory for transactions.
const SMALL_BYTES: u64 = 256 << 10;

/// The memory for the transactions of a listener.
pub(crate) struct TransactionMemory {
    /// The value of `limits.max_buffered_bytes`.
    budget_bytes: u64,
    usage: Mutex<Usage>,
}

struct Usage {
    bytes: u64,
    /// One charge for all transactions, because a small one would be free.
    charge: Charge,
    gauge: Gauge,
}

impl Usage {
    /// Returns false if the memory budget does not allow this growth.
    fn try_set(&mut self, bytes: u64) -> bool {
        let fits = self.charge.try_overdraw(bytes);
        if fits {
            self.bytes = bytes;
            self.gauge.set_count(bytes);
        }
        fits
    }
}

impl TransactionMemory {
    pub(crate) fn new(budget: &Budget, budget_bytes: u64, gauge: Gauge) -> Arc<Self> {
        let usage = Mutex::new(Usage { bytes: 0, charge: budget.charge(), gauge });
        Arc::new(Self { budget_bytes, usage })
    }

    pub(crate) fn share(self: &Arc<Self>) -> TransactionShare {
        TransactionShare { memory: Arc::clone(self), bytes: 0 }
    }
}

/// The memory of one transaction, which is released on drop.
pub(crate) struct TransactionShare {
    memory: Arc<TransactionMemory>,
    bytes: u64,
}

impl TransactionShare {
    /// Fails with 406 if the transaction is too large, and with 506 if a retry can succeed.
    pub(crate) fn grow(&mut self, more_bytes: usize) -> Result<(), Exception> {
        let budget_bytes = self.memory.budget_bytes;
        let bytes = self.bytes + more_bytes as u64;
        let limit = budget_bytes / 4;
        if bytes > limit {
            return Err(precondition_failed(format!(
                "the transaction exceeds its limit of {limit} bytes, which is a quarter of \
                 limits.max_buffered_bytes; commit more often, or raise that setting"
            )));
        }
        let total_limit = if bytes > SMALL_BYTES { budget_bytes / 8 * 3 } else { budget_bytes / 2 };
        let mut usage = self.memory.usage.lock();
        let total = usage.bytes + more_bytes as u64;
        if total > total_limit || !usage.try_set(total) {
            let detail = "the broker has no memory left for uncommitted messages; retry the \
                 transaction later, or raise limits.max_buffered_bytes";
            return Err(Exception::new(ReplyCode::ResourceError, detail));
        }
        self.bytes = bytes;
        Ok(())
    }

    pub(crate) fn shrink(&mut self, fewer_bytes: usize) {
        self.release(fewer_bytes as u64);
    }

    pub(crate) fn clear(&mut self) {
        self.release(self.bytes);
    }

    fn release(&mut self, bytes: u64) {
        self.bytes -= bytes;
        let mut usage = self.memory.usage.lock();
        let total = usage.bytes - bytes;
        usage.try_set(total);
    }
}

impl Drop for TransactionShare {
    fn drop(&mut self) {
        self.clear();
    }
}
