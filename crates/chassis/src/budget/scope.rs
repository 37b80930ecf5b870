//! Gives the code that serves a request access to the budget, without a parameter on every call.
//!
//! The scope is in a thread-local variable while the handler or the response body is polled. Tasks
//! that a handler spawns have no scope, and the functions of this module succeed there.

use std::cell::RefCell;

use bytes::Bytes;
use tokio::time::Instant;

use super::charge::billable;
use super::{Budget, Charge, Tier};
use crate::problem::Problem;

thread_local! {
    static CURRENT: RefCell<Option<Reservation>> = const { RefCell::new(None) };
}

/// The memory that a request has reserved for its result.
#[derive(Debug)]
struct Reservation {
    charge: Charge,
    /// The sum of all reservations, including those that are too small to be charged.
    bytes: u64,
    is_read_only: bool,
    /// See [`mark_progress`].
    progressed_at: Option<Instant>,
    /// See [`crate::auth::set_missing_permission`]. It shares this scope, which every request enters.
    missing_permission: Option<String>,
}

impl Reservation {
    fn grow(&mut self, more: u64, payloads: &[Bytes], tier: fn(u64) -> Tier) -> bool {
        let bytes = self.bytes.saturating_add(more);
        let fits = self.charge.try_resize_with(billable(bytes), payloads, tier(bytes));
        if fits {
            self.bytes = bytes;
        }
        fits
    }
}

/// The budget state of one request. It is empty only while it is entered.
#[derive(Debug)]
pub(crate) struct Scope(Option<Reservation>);

impl Scope {
    pub(crate) fn new(budget: Budget) -> Self {
        let charge = Charge::new(budget);
        Self(Some(Reservation {
            charge,
            bytes: 0,
            is_read_only: false,
            progressed_at: None,
            missing_permission: None,
        }))
    }

    /// Calls `work` with this scope as the current one.
    pub(crate) fn enter<T>(&mut self, work: impl FnOnce() -> T) -> T {
        /// Leaves the scope also when `work` panics.
        struct Entered<'a>(&'a mut Scope);

        impl Drop for Entered<'_> {
            fn drop(&mut self) {
                self.0.swap();
            }
        }

        self.swap();
        let _entered = Entered(self);
        work()
    }

    fn swap(&mut self) {
        CURRENT.with_borrow_mut(|current| std::mem::swap(current, &mut self.0));
    }

    /// Releases the reservations, when the result has become a response that is charged itself.
    pub(crate) fn release(&mut self) {
        if let Some(reservation) = &mut self.0 {
            reservation.charge.try_resize(0, Tier::Small);
            reservation.bytes = 0;
        }
    }

    pub(crate) fn progressed_at(&self) -> Option<Instant> {
        self.0.as_ref()?.progressed_at
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.0.as_ref().is_some_and(|reservation| reservation.is_read_only)
    }
}

fn with_current<T>(action: impl FnOnce(&mut Reservation) -> T) -> Option<T> {
    CURRENT.with_borrow_mut(|current| current.as_mut().map(action))
}

pub(crate) fn with_missing_permission<T>(
    action: impl FnOnce(&mut Option<String>) -> T,
) -> Option<T> {
    with_current(|reservation| action(&mut reservation.missing_permission))
}

pub(super) fn budget() -> Option<Budget> {
    with_current(|reservation| reservation.charge.budget().cloned()).flatten()
}

/// Reserves `bytes` more for the result of the current request, until its response is ready.
///
/// # Errors
/// 503 `overloaded` if the budget is exhausted. The caller must not have changed anything yet.
pub fn reserve(bytes: u64) -> Result<(), Problem> {
    if try_reserve(bytes) {
        return Ok(());
    }
    budget().map_or(Ok(()), |budget| Err(budget.reject()))
}

/// Like [`reserve`], for a caller that can fall back to a smaller result. No rejection is counted.
#[must_use]
pub fn try_reserve(bytes: u64) -> bool {
    try_reserve_shared(bytes, &[])
}

/// Like [`try_reserve`], for `bytes` that include `payloads`, which other results may also hold.
/// This item is internal to Quartet.
#[doc(hidden)]
#[must_use]
pub fn try_reserve_shared(bytes: u64, payloads: &[Bytes]) -> bool {
    with_current(|reservation| reservation.grow(bytes, payloads, Tier::of)).unwrap_or(true)
}

/// Restarts the timeout of the current request, which has completed a step of long work. A deadline
/// of the client still applies. This item is internal to Quartet.
#[doc(hidden)]
pub fn mark_progress() {
    with_current(|reservation| reservation.progressed_at = Some(Instant::now()));
}

/// Like [`reserve`], for the result of a write that may have been applied. It may overdraw the budget.
///
/// # Errors
/// 504 `indeterminate` if the overdraft is exhausted as well.
pub fn reserve_for_write(bytes: u64) -> Result<(), Problem> {
    if with_current(|reservation| reservation.grow(bytes, &[], |_| Tier::Overdraft)).unwrap_or(true)
    {
        return Ok(());
    }
    budget().map_or(Ok(()), |budget| Err(budget.discard()))
}

/// The bytes that the current request has reserved so far.
#[must_use]
pub fn reserved() -> u64 {
    with_current(|reservation| reservation.bytes).unwrap_or(0)
}

/// Declares that the current request changes nothing although its method is not safe, so that a 503
/// may replace its response.
pub fn mark_read_only() {
    with_current(|reservation| reservation.is_read_only = true);
}
