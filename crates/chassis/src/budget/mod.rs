//! The per-process budget for request and response bodies in memory (`limits.max_buffered_bytes`).
//!
//! The middleware charges a request body as it arrives, and a response until it has been written.
//! Handlers need to do nothing for that. A handler that loads a large result asynchronously also
//! calls [`reserve`] or holds a [`Charge`], so that it fails before it has used the memory.
//!
//! Large bodies may use only a part of the budget, so they cannot starve smaller ones.
//!
//! **Invariant:** only bytes that are in memory are charged, never a declared `Content-Length`.
//! **Invariant:** the budget causes a 503 only for a request that has had no effect.

mod charge;
pub(crate) mod response;
mod scope;
mod shared;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use api::problem::Code;
use mutex::Mutex;
use telemetry::metrics::{Counter, Registry};
use tokio::sync::Notify;

use crate::problem::Problem;

pub use charge::Charge;
pub(crate) use charge::billable;
pub(crate) use scope::{Scope, with_missing_permission};
/// This item is internal to Quartet.
#[doc(hidden)]
pub use scope::{mark_progress, try_reserve_shared};
pub use scope::{mark_read_only, reserve, reserve_for_write, reserved, try_reserve};

/// Bodies up to this size are not charged, and the limits on connections and requests bound their sum.
pub const SMALL_BYTES: u64 = 16 * 1024;

/// Bodies above this size may use only 75% of the budget.
const MEDIUM_BYTES: u64 = 256 * 1024;

/// The problem member that identifies a rejection by the budget. Its value is the budget.
pub const PROBLEM_MEMBER: &str = "max_buffered_bytes";

/// The class of a charge, which determines how much of the budget may be in use after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// 75%.
    Large,
    /// 100%.
    Medium,
    /// 150%: data that a retry cannot replace, such as the response to an applied write.
    Overdraft,
    /// 200%: small responses on HTTP/2, where one connection holds many of them.
    Small,
    /// Unlimited: traffic between nodes, which the sending node has already admitted.
    Peer,
}

impl Tier {
    /// The tier of a body of this size that the client can request or send again.
    pub(crate) fn of(bytes: u64) -> Self {
        match bytes {
            _ if bytes > MEDIUM_BYTES => Self::Large,
            _ if bytes > SMALL_BYTES => Self::Medium,
            _ => Self::Small,
        }
    }

    fn ceiling(self, limit: u64) -> u64 {
        match self {
            Self::Large => limit - limit / 4,
            Self::Medium => limit,
            Self::Overdraft => limit.saturating_add(limit / 2),
            Self::Small => limit.saturating_mul(2),
            Self::Peer => u64::MAX,
        }
    }
}

/// The budget of one process. Clones share it.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    limit: u64,
    used: AtomicU64,
    waiters: AtomicUsize,
    released: Notify,
    rejections: Counter,
    /// Reference counts of the large frames that buffers hold, by location and occurrence. A frame that
    /// is sent to many subscribers is charged once.
    frames: Mutex<HashMap<(shared::Location, usize), usize>>,
    /// The total size of those frames.
    frame_bytes: AtomicU64,
    /// One route hash for each response that overdraws the budget.
    overdrawn_routes: Mutex<Vec<u64>>,
}

impl Budget {
    /// Creates an empty charge, for a buffer of a protocol that the middleware does not serve.
    #[must_use]
    pub fn charge(&self) -> Charge {
        Charge::new(self.clone())
    }

    /// Runs `work` as if it were an HTTP handler, so that [`reserve`] and [`Charge::current`] apply.
    /// Its reservations end when it returns.
    pub async fn scoped<T>(&self, mut work: impl Future<Output = T> + Unpin) -> T {
        let mut scope = Scope::new(self.clone());
        std::future::poll_fn(|cx| scope.enter(|| std::pin::Pin::new(&mut work).poll(cx))).await
    }

    /// Creates a budget of `limit` bytes and registers its metrics.
    pub(crate) fn new(limit: u64, metrics: &Registry) -> Self {
        let rejections = metrics.counter(
            "http_server_buffer_rejections",
            "Requests rejected and responses aborted because `limits.max_buffered_bytes` was exhausted.",
        );
        let budget = Self(Arc::new(Shared {
            limit,
            used: AtomicU64::new(0),
            waiters: AtomicUsize::new(0),
            released: Notify::new(),
            rejections,
            frames: Mutex::default(),
            frame_bytes: AtomicU64::new(0),
            overdrawn_routes: Mutex::default(),
        }));
        let limit_gauge = metrics
            .gauge("http_server_buffer_limit_bytes", "Value of `limits.max_buffered_bytes`.");
        limit_gauge.set_count(limit);
        let gauge = metrics
            .gauge("http_server_buffered_bytes", "Bytes of request and response bodies in memory.");
        let observed = budget.clone();
        metrics.before_encoding(move || gauge.set_count(observed.used()));
        budget
    }

    /// The bytes that are currently charged.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.0.used.load(Ordering::Relaxed)
    }

    /// Runs background work with the budget of a request: [`reserve`] and [`Charge`] apply to it.
    pub async fn scope<T>(&self, work: impl Future<Output = T>) -> T {
        let mut scope = Scope::new(self.clone());
        let mut work = Box::pin(work);
        std::future::poll_fn(|cx| scope.enter(|| work.as_mut().poll(cx))).await
    }

    /// Returns true if a new charge of `bytes` would currently succeed.
    pub(crate) fn has_capacity(&self, bytes: u64, tier: Tier) -> bool {
        self.admits(self.used(), 0, bytes, tier)
    }

    /// A body that exceeds its tier by itself is admitted while little else is charged. Otherwise
    /// no retry could ever succeed.
    fn admits(&self, used: u64, charged: u64, more: u64, tier: Tier) -> bool {
        let limit = self.0.limit;
        used.saturating_add(more) <= tier.ceiling(limit)
            || used.saturating_sub(charged) <= limit / 8
    }

    /// Adds `more` bytes to a charge of `charged` bytes, if its tier allows that.
    fn acquire(&self, charged: u64, more: u64, tier: Tier) -> bool {
        let add = |used: u64| self.admits(used, charged, more, tier).then(|| used + more);
        self.0.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    fn release(&self, bytes: u64) {
        self.0.used.fetch_sub(bytes, Ordering::Relaxed);
        if self.0.waiters.load(Ordering::Relaxed) > 0 {
            self.0.released.notify_one();
        }
    }

    /// Returns whether a response of this route keeps the budget overdrawn. Further writes on the
    /// route are rejected before they run, because they cannot be rejected afterwards.
    pub(crate) fn is_overdrawn_by(&self, route: u64) -> bool {
        self.used() > self.0.limit && self.0.overdrawn_routes.lock().contains(&route)
    }

    /// Counts a rejection and returns its problem: 503 with `Retry-After`.
    pub(crate) fn reject(&self) -> Problem {
        self.0.rejections.inc();
        let detail = "this node has no memory left for request and response bodies \
             (`limits.max_buffered_bytes`); retry with backoff, or transfer less data per request";
        Problem::new(Code::Overloaded, detail).with(PROBLEM_MEMBER, self.0.limit)
    }

    /// Counts a rejection and returns the problem for a write whose response was discarded.
    fn discard(&self) -> Problem {
        self.0.rejections.inc();
        let detail = "the request may have been applied, but this node has no memory left for its \
             response (`limits.max_buffered_bytes`); retry with the same Idempotency-Key, or check \
             the current state";
        Problem::new(Code::Indeterminate, detail)
    }
}
