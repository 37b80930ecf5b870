//! Makes writes wait while they outrun eviction.
//!
//! One large value displaces many small keys, so a single client can write faster than the primary
//! evicts. Only growth causes a wait: a store that starts far above its limit serves writes as usual.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::ReplicaHandle;
use crate::config::Role;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The data may grow by the limit divided by this, but at least by [`MIN_MARGIN_BYTES`].
const MARGIN_DIVISOR: u64 = 4;
const MIN_MARGIN_BYTES: u64 = 4 << 20;
/// After a wait of this many polls, which take a second, the data may grow by [`STEP_BYTES`].
const MAX_WAIT_POLLS: u32 = 50;
const STEP_BYTES: u64 = 1 << 20;

struct Pacer {
    limit_bytes: u64,
    /// The size above which writes wait.
    ceiling_bytes: u64,
    waited_polls: u32,
}

impl Pacer {
    const fn new(limit_bytes: u64) -> Self {
        Self { limit_bytes, ceiling_bytes: u64::MAX, waited_polls: 0 }
    }

    /// Returns whether writes must wait. `used_bytes` is `None` while this node can evict nothing.
    fn poll(&mut self, used_bytes: Option<u64>) -> bool {
        let Some(used_bytes) = used_bytes else {
            *self = Self::new(self.limit_bytes);
            return false;
        };
        let margin_bytes = (self.limit_bytes / MARGIN_DIVISOR).max(MIN_MARGIN_BYTES);
        let with_margin = used_bytes.max(self.limit_bytes).saturating_add(margin_bytes);
        self.ceiling_bytes = self.ceiling_bytes.min(with_margin);
        if self.waited_polls >= MAX_WAIT_POLLS {
            self.ceiling_bytes = self.ceiling_bytes.max(used_bytes + STEP_BYTES);
        }
        let must_wait = used_bytes > self.ceiling_bytes;
        self.waited_polls = if must_wait { self.waited_polls + 1 } else { 0 };
        must_wait
    }
}

/// Runs on every node that evicts. It is a task of its own, because a round of eviction can take long.
pub(crate) async fn run(replica: ReplicaHandle, limit_bytes: u64) {
    let mut pacer = Pacer::new(limit_bytes);
    loop {
        let must_wait = pacer.poll(reducible_bytes(&replica));
        replica.shared.is_eviction_behind.store(must_wait, Relaxed);
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the size of the data, if this node can evict any of it.
fn reducible_bytes(replica: &ReplicaHandle) -> Option<u64> {
    let view = replica.view();
    let (_, counts) = view.engine.key_counts()?;
    let can_evict = replica.shared.config.store.eviction_policy.evicts_keys_without_ttl()
        || counts.databases.iter().any(|database| database.expiring > 0);
    (view.role == Role::Primary && can_evict).then(|| counts.bytes())
}

impl ReplicaHandle {
    pub(super) fn is_eviction_behind(&self) -> bool {
        self.shared.is_eviction_behind.load(Relaxed)
    }

    /// Waits until eviction has caught up, but leaves a write half of its time until `deadline`.
    pub(super) async fn wait_for_eviction(&self, deadline: Instant) {
        let clock = &self.shared.clock;
        let started = clock.now();
        let end = started + deadline.saturating_duration_since(started) / 2;
        while self.is_eviction_behind() && clock.now() + POLL_INTERVAL < end {
            sleep(POLL_INTERVAL / 2).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn waits<const N: usize>(pacer: &mut Pacer, sizes_mib: [u64; N]) -> [bool; N] {
        sizes_mib.map(|size| pacer.poll(Some(size * MIB)))
    }

    #[test]
    fn only_growth_beyond_margin_makes_writes_wait() {
        let mut pacer = Pacer::new(100 * MIB);
        assert_eq!(waits(&mut pacer, [900, 500, 526]), [false, false, true]);
        assert_eq!(waits(&mut pacer, [10, 125, 126, 120]), [false, false, true, false]);
        assert!(!pacer.poll(None));
        assert_eq!(waits(&mut pacer, [300]), [false]);
    }

    #[test]
    fn wait_ends_although_eviction_makes_no_progress() {
        let mut pacer = Pacer::new(100 * MIB);
        pacer.poll(Some(0));
        for _ in 0..MAX_WAIT_POLLS {
            assert!(pacer.poll(Some(200 * MIB)));
        }
        assert_eq!(waits(&mut pacer, [200, 201, 202]), [false, false, true]);
    }
}
