//! Keeps partly received messages from exhausting the memory budget.
//!
//! A large message arrives in many frames, and frees its memory only after the last one. If many such
//! messages filled the budget, each would wait for the others. A few connections therefore hold a
//! permit, with which their message overdraws the budget. The connection layer then charges only their
//! current frame, which fits into the part of the budget that large buffers cannot use. While memory is
//! short, a holder whose message does not grow is disconnected, and its permit passes to the next one.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use chassis::budget::{Budget, Charge};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// The growth of a message that counts as progress. A smaller message needs no permit.
const STEP_BYTES: usize = 64 << 10;
const MAX_PERMITS: u64 = 32;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of checks without progress, while memory is short, after which a holder is disconnected.
const MAX_IDLE_CHECKS: u32 = 5;

/// The permits of a listener.
pub(crate) struct AssemblyPermits {
    semaphore: Arc<Semaphore>,
    budget: Budget,
    /// The use of the budget above which memory is short. Large buffers are rejected from 75% on.
    shortage_bytes: u64,
}

impl AssemblyPermits {
    /// Creates as many permits as messages of the maximum size fit into 1/8 of the budget.
    pub(crate) fn new(budget: Budget, budget_bytes: u64, max_message_bytes: u64) -> Self {
        let count = (budget_bytes / 8 / max_message_bytes.max(1)).clamp(1, MAX_PERMITS);
        let semaphore = Arc::new(Semaphore::new(usize::try_from(count).unwrap_or(1)));
        Self { semaphore, budget, shortage_bytes: budget_bytes / 3 * 2 }
    }
}

/// The claim of one connection to a permit.
#[derive(Default)]
pub(crate) struct AssemblyClaim {
    /// The size of the partly received messages, rounded down to [`STEP_BYTES`].
    bytes: usize,
    state: ClaimState,
}

#[derive(Default)]
enum ClaimState {
    #[default]
    Unneeded,
    Waiting(BoxFuture<'static, Result<OwnedSemaphorePermit, AcquireError>>),
    Granted(Box<Grant>),
}

struct Grant {
    _permit: OwnedSemaphorePermit,
    charge: Charge,
    charged_bytes: usize,
    checks: Interval,
    idle_checks: u32,
}

impl Grant {
    fn new(permit: OwnedSemaphorePermit, budget: &Budget) -> Self {
        let mut checks = interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { _permit: permit, charge: budget.charge(), charged_bytes: 0, checks, idle_checks: 0 }
    }

    fn record_growth(&mut self, bytes: usize) {
        self.idle_checks = 0;
        if self.charge.try_overdraw(bytes as u64) {
            self.charged_bytes = bytes;
        }
    }
}

impl AssemblyClaim {
    /// Records the size of the connection's partly received messages after a frame.
    pub(crate) fn update(&mut self, incomplete_bytes: usize, permits: &AssemblyPermits) {
        let bytes = incomplete_bytes / STEP_BYTES * STEP_BYTES;
        let previous = std::mem::replace(&mut self.bytes, bytes);
        if bytes < previous {
            self.state = ClaimState::Unneeded;
        }
        match &mut self.state {
            ClaimState::Unneeded if bytes > 0 => {
                let acquiring = Arc::clone(&permits.semaphore).acquire_owned();
                self.state = ClaimState::Waiting(acquiring.boxed());
            }
            ClaimState::Granted(grant) if bytes > previous => grant.record_growth(bytes),
            _ => (),
        }
    }

    /// Returns the bytes that the connection layer must not charge again.
    pub(crate) fn charged_bytes(&self) -> usize {
        match &self.state {
            ClaimState::Granted(grant) => grant.charged_bytes,
            _ => 0,
        }
    }

    /// Takes a permit that has become available. It is ready when the connection must be closed.
    pub(crate) fn poll_timeout(
        &mut self,
        cx: &mut Context<'_>,
        permits: &AssemblyPermits,
    ) -> Poll<()> {
        if let ClaimState::Waiting(acquiring) = &mut self.state
            && let Poll::Ready(acquired) = acquiring.poll_unpin(cx)
        {
            let permit = acquired.expect("the semaphore is never closed");
            let mut grant = Box::new(Grant::new(permit, &permits.budget));
            grant.record_growth(self.bytes);
            self.state = ClaimState::Granted(grant);
        }
        let ClaimState::Granted(grant) = &mut self.state else { return Poll::Pending };
        while grant.checks.poll_tick(cx).is_ready() {
            grant.idle_checks += u32::from(permits.budget.used() > permits.shortage_bytes);
        }
        if grant.idle_checks >= MAX_IDLE_CHECKS { Poll::Ready(()) } else { Poll::Pending }
    }
}
