//! A resizable share of the budget.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::shared::SharedPayloads;
use super::{Budget, SMALL_BYTES, Tier, scope};
use crate::payload::is_large;
use crate::problem::Problem;

/// The longest wait of [`Charge::wait_for`].
const MAX_WAIT: Duration = Duration::from_secs(2);

/// Poll interval of a waiter. A wakeup can go to a stream that is not being polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Bytes that count against the budget until this value is dropped.
#[derive(Debug)]
pub struct Charge {
    /// `None` outside a request, where nothing is charged.
    budget: Option<Budget>,
    /// The size of the buffer without its shared payloads.
    bytes: u64,
    shared: Option<Box<SharedPayloads>>,
}

impl Charge {
    /// Creates an empty charge against the budget of the request that is being served, if any.
    #[must_use]
    pub fn current() -> Self {
        Self { budget: scope::budget(), bytes: 0, shared: None }
    }

    pub(crate) fn new(budget: Budget) -> Self {
        Self { budget: Some(budget), bytes: 0, shared: None }
    }

    pub(super) fn budget(&self) -> Option<&Budget> {
        self.budget.as_ref()
    }

    /// Sets the charge to the size of a buffer. A buffer of at most [`SMALL_BYTES`] is free.
    ///
    /// # Errors
    /// 503 `overloaded` if the budget is exhausted. The charge is then unchanged.
    pub fn resize(&mut self, bytes: u64) -> Result<(), Problem> {
        self.resize_in(billable(bytes), Tier::of(bytes))
    }

    /// Sets the charge to the size of a short-lived buffer, such as that of a disk read. It may
    /// overdraw the budget, so that small results can be read while large bodies are rejected.
    pub fn try_overdraw(&mut self, bytes: u64) -> bool {
        self.try_resize(billable(bytes), Tier::Overdraft)
    }

    /// Like [`Self::try_overdraw`], but waits up to 2 seconds for other charges to be released.
    ///
    /// # Errors
    /// 503 `overloaded` if the budget stays exhausted.
    pub async fn wait_for(&mut self, bytes: u64) -> Result<(), Problem> {
        if self.try_overdraw(bytes) { Ok(()) } else { Box::pin(self.wait(bytes)).await }
    }

    async fn wait(&mut self, bytes: u64) -> Result<(), Problem> {
        let Some(budget) = self.budget.clone() else { return Ok(()) };
        let _waiter = Waiter::new(&budget);
        let deadline = Instant::now() + MAX_WAIT;
        while !self.try_overdraw(bytes) {
            if Instant::now() >= deadline {
                return Err(budget.reject());
            }
            let _ = timeout(POLL_INTERVAL, budget.0.released.notified()).await;
        }
        Ok(())
    }

    pub(crate) fn resize_in(&mut self, bytes: u64, tier: Tier) -> Result<(), Problem> {
        match (self.try_resize(bytes, tier), &self.budget) {
            (false, Some(budget)) => Err(budget.reject()),
            _ => Ok(()),
        }
    }

    /// Declares a payload that the following sizes include, and that other buffers may also hold. It is
    /// charged once for all of them, until [`Self::unshare`] or a size of 0. This item is internal to Quartet.
    #[doc(hidden)]
    pub fn share(&mut self, payload: &Bytes) {
        self.share_in(payload, Tier::of(self.bytes + self.shared_bytes() + payload.len() as u64));
    }

    /// A payload that is small or does not fit is left to the next resize.
    pub(crate) fn share_in(&mut self, payload: &Bytes, tier: Tier) {
        if is_large(payload.len())
            && let Some(budget) = &self.budget
        {
            self.shared.get_or_insert_default().add(budget, payload, tier);
        }
    }

    /// Declares that a payload has left the buffer. This item is internal to Quartet.
    #[doc(hidden)]
    pub fn unshare(&mut self, payload: &Bytes) {
        if let (Some(budget), Some(shared)) = (&self.budget, &mut self.shared) {
            shared.remove(budget, payload);
        }
    }

    /// Returns the size of the payloads that are charged as shared. This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn shared_bytes(&self) -> u64 {
        self.shared.as_ref().map_or(0, |shared| shared.bytes())
    }

    /// Shares `payloads` and resizes the charge, or else leaves it unchanged.
    pub(crate) fn try_resize_with(&mut self, bytes: u64, payloads: &[Bytes], tier: Tier) -> bool {
        let count = self.shared.as_ref().map_or(0, |shared| shared.count());
        for payload in payloads {
            self.share_in(payload, tier);
        }
        let fits = self.try_resize(bytes, tier);
        if !fits && let (Some(budget), Some(shared)) = (&self.budget, &mut self.shared) {
            shared.truncate(budget, count);
        }
        fits
    }

    pub(crate) fn try_resize(&mut self, mut bytes: u64, tier: Tier) -> bool {
        let Some(budget) = &self.budget else { return true };
        let mut charged = self.bytes;
        if let Some(mut shared) = self.shared.take_if(|_| bytes == 0) {
            shared.truncate(budget, 0);
        } else if let Some(shared) = &self.shared {
            charged += shared.bytes();
            bytes = billable(bytes.saturating_sub(shared.bytes()));
        }
        if bytes > self.bytes && !budget.acquire(charged, bytes - self.bytes, tier) {
            return false;
        }
        if bytes < self.bytes {
            budget.release(self.bytes - bytes);
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.try_resize(0, Tier::Small);
    }
}

/// The bytes that are charged for a buffer of this size.
pub(crate) fn billable(bytes: u64) -> u64 {
    if bytes > SMALL_BYTES { bytes } else { 0 }
}

/// Counts a task that wants a wakeup when bytes are released.
struct Waiter<'a>(&'a Budget);

impl<'a> Waiter<'a> {
    fn new(budget: &'a Budget) -> Self {
        budget.0.waiters.fetch_add(1, Ordering::Relaxed);
        Self(budget)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let Self(budget) = self;
        budget.0.waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use api::problem::Code;
    use telemetry::metrics::Registry;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn charge(budget: &Budget, bytes: u64) -> Option<Charge> {
        let mut charge = Charge::new(budget.clone());
        charge.resize(bytes).ok().map(|()| charge)
    }

    #[test]
    fn large_bodies_leave_quarter_of_budget_to_smaller_ones() {
        let budget = Budget::new(4 * MIB, &Registry::default());
        let large = charge(&budget, 3 * MIB).unwrap();
        assert!(charge(&budget, MIB / 2).is_none());
        let medium: Vec<_> = (0..9).filter_map(|_| charge(&budget, MIB / 4)).collect();
        assert_eq!((medium.len(), budget.used()), (4, 4 * MIB));
        assert!(charge(&budget, SMALL_BYTES).is_some());
        drop((large, medium));
        assert_eq!((budget.used(), budget.0.rejections.get()), (0, 6));
    }

    #[test]
    fn shared_payload_is_charged_once_until_last_buffer_releases_it() {
        let budget = Budget::new(2 * MIB, &Registry::default());
        let payload = Bytes::from(vec![0; MIB as usize]);
        let mut charges = [(); 10].map(|()| budget.charge());
        for charge in &mut charges {
            charge.share(&payload);
            assert!(charge.resize(MIB + 100).is_ok());
        }
        assert_eq!(budget.used(), MIB);
        let other = [payload.clone(), vec![1; MIB as usize].into()];
        let _unrelated = charge(&budget, MIB / 2).unwrap();
        let mut rejected = budget.charge();
        assert!(!rejected.try_resize_with(2 * MIB, &other, Tier::Large));
        charges[0].unshare(&payload);
        assert_eq!(budget.used_by_payloads(), MIB);
        drop(charges);
        assert_eq!(budget.used(), MIB / 2);
    }

    #[test]
    fn body_larger_than_budget_is_admitted_alone() {
        let budget = Budget::new(MIB, &Registry::default());
        let mut first = charge(&budget, 2 * MIB).unwrap();
        assert!(first.resize(3 * MIB).is_ok());
        assert!(charge(&budget, 2 * MIB).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn waiter_succeeds_after_release_and_fails_without_one() {
        let budget = Budget::new(MIB, &Registry::default());
        let holder = charge(&budget, MIB);
        let mut waiter = Charge::new(budget.clone());
        assert_eq!(waiter.wait_for(MIB).await.unwrap_err().code(), Code::Overloaded);
        let (waited, ()) = tokio::join!(waiter.wait_for(MIB), async { drop(holder) });
        assert!(waited.is_ok());
        assert_eq!(budget.used(), MIB);
    }
}
