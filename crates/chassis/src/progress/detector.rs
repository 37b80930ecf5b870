//! Turns the results of a periodic probe into stalls, with hysteresis.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Cause, Progress};
use crate::probe_waits::{Awaited, MONITOR_INTERVAL};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive timers that make up one timeout. A pause of the process, however long,
/// expires only one of them.
const STEPS: u32 = 10;
/// Consecutive probes within half of the timeout that end a disk stall. Other stalls need one,
/// because their probes already involve the peers' failure detectors.
const FAST_DISK_PASSES: u32 = 3;
/// Consecutive probes within the timeout that end any stall, so that a slow node also rejoins.
const SLOW_PASSES: u32 = 10;
/// Election timeouts after which the quorum counts as lost. An election takes up to two.
const QUORUM_ELECTIONS: u32 = 4;
const MIN_QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The recent results of one probe, which decide when a stall starts and ends.
///
/// A stall starts when no probe has passed for the timeout. It ends only after several passes in a row,
/// because a node that rejoins and stalls again disconnects its clients each time.
struct ProbeHistory {
    timeout: Duration,
    /// The value of `fast_passes` that ends a stall.
    fast_passes_needed: u32,
    /// The time that failed probes have taken since the last pass.
    failing_for: Duration,
    /// Consecutive passes since the last error or overdue probe.
    passes: u32,
    /// Consecutive passes that took less than half of the timeout.
    fast_passes: u32,
}

impl ProbeHistory {
    fn new(cause: Cause, timeout: Duration) -> Self {
        Self {
            timeout,
            fast_passes_needed: if cause == Cause::Disk { FAST_DISK_PASSES } else { 1 },
            failing_for: Duration::ZERO,
            passes: 0,
            fast_passes: 0,
        }
    }

    /// Returns true if the running probe, together with the errors before it, has used up the timeout.
    fn is_overdue(&self, waited: Duration) -> bool {
        self.failing_for + waited >= self.timeout
    }

    fn record_overdue(&mut self) {
        self.passes = 0;
    }

    fn record_pass(&mut self, waited: Duration) {
        self.failing_for = Duration::ZERO;
        self.passes = self.passes.saturating_add(1);
        if waited < self.timeout / 2 {
            self.fast_passes = self.fast_passes.saturating_add(1);
        } else {
            self.fast_passes = 0;
        }
    }

    fn record_error(&mut self, waited: Duration) {
        // A probe that fails quickly is followed by a pause, which also counts as failing.
        self.failing_for += waited.max(PROBE_INTERVAL);
        self.passes = 0;
        self.fast_passes = 0;
    }

    fn has_failed_too_long(&self) -> bool {
        self.failing_for > self.timeout
    }

    fn has_recovered(&self) -> bool {
        self.fast_passes >= self.fast_passes_needed || self.passes >= SLOW_PASSES
    }
}

impl Progress {
    /// Runs `probe` once a second, forever, and reports a stall when none has passed for `timeout`.
    /// A probe is never cancelled, so at most one is in flight. The quorum is probed more often while a
    /// gateway monitors the node.
    pub async fn watch<F: Future<Output = Result<(), String>>>(
        self,
        cause: Cause,
        timeout: Duration,
        mut probe: impl FnMut() -> F,
    ) {
        let source = self.0.next_source.fetch_add(1, Ordering::Relaxed);
        self.set(cause, source, Ok(()));
        let mut history = ProbeHistory::new(cause, timeout);
        let step = timeout / STEPS;
        let pending = &self.0.health.pending_probes;
        let awaited = if cause == Cause::Disk { Awaited::Disk } else { Awaited::Quorum };
        loop {
            pending.start(source, awaited);
            let mut attempt = pin!(probe());
            // Counted in timer steps and not read from a clock, so that a pause of the process adds
            // only one step.
            let mut waited = Duration::ZERO;
            let outcome = loop {
                if let Ok(outcome) = tokio::time::timeout(step, attempt.as_mut()).await {
                    break outcome;
                }
                waited += step;
                // A hung probe may never return, so the stall must start while it runs.
                if history.is_overdue(waited) {
                    history.record_overdue();
                    self.set(cause, source, Err(timeout_reason(cause, timeout)));
                }
            };
            pending.finish(source);
            let is_frequent = cause == Cause::Quorum && outcome.is_ok() && pending.is_monitored();
            let interval = if is_frequent { MONITOR_INTERVAL } else { PROBE_INTERVAL };
            // Between the two thresholds the state stays as it is, so that it does not flap.
            match outcome {
                Ok(()) => {
                    history.record_pass(waited);
                    if history.has_recovered() {
                        self.set(cause, source, Ok(()));
                    }
                }
                Err(reason) => {
                    history.record_error(waited);
                    if history.has_failed_too_long() {
                        self.set(cause, source, Err(reason));
                    }
                }
            }
            tokio::time::sleep(interval.saturating_sub(waited)).await;
        }
    }

    /// Sets the time that a quorum probe takes on a healthy node, which is not reported to gateways.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn expect_quorum_wait(&self, wait: Duration) {
        self.0.health.pending_probes.expect_quorum_wait(wait);
    }

    /// [Watches](Self::watch) a probe that resolves when the node is in contact with a majority.
    /// An ordinary election is not a stall.
    pub async fn watch_quorum<F: Future<Output = ()>>(
        self,
        election_timeout: Duration,
        mut contact: impl FnMut() -> F,
    ) {
        let timeout = (election_timeout * QUORUM_ELECTIONS).max(MIN_QUORUM_TIMEOUT);
        let probe = move || futures_util::FutureExt::map(contact(), Ok);
        self.watch(Cause::Quorum, timeout, probe).await;
    }
}

fn timeout_reason(cause: Cause, timeout: Duration) -> String {
    let seconds = timeout.as_secs();
    match cause {
        Cause::Disk => format!("the disk is stalled: a write did not complete within {seconds} s"),
        Cause::Quorum | Cause::Replaced => {
            format!("this node has not been in sync with a quorum of members for {seconds} s")
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Runs one probe per character: a digit is its duration in seconds, and `e` is an error.
    /// Returns the state after each: `S` for stalled.
    async fn states(script: &str) -> String {
        let progress = Progress::default();
        let mut states = String::new();
        let mut script = script.chars();
        let watch = progress.clone().watch(Cause::Disk, TIMEOUT, || {
            states.push(if progress.stall().is_some() { 'S' } else { '.' });
            let next = script.next();
            async move {
                let Some(next) = next else { return std::future::pending().await };
                let seconds = next.to_digit(10).ok_or("I/O error")?;
                tokio::time::sleep(Duration::from_secs(seconds.into())).await;
                Ok(())
            }
        });
        tokio::time::timeout(TIMEOUT * 100, watch).await.unwrap_err();
        states.split_off(1)
    }

    #[tokio::test(start_paused = true)]
    async fn slow_probes_and_brief_errors_are_not_stalls() {
        assert_eq!(states("04440eee0e0").await, "...........");
    }

    #[tokio::test(start_paused = true)]
    async fn hang_or_lasting_error_is_stall_until_several_probes_pass() {
        assert_eq!(states("09000").await, ".SSS.");
        assert_eq!(states("eeeeee00e000").await, ".....SSSSSS.");
    }

    #[tokio::test(start_paused = true)]
    async fn latency_around_timeout_does_not_flap() {
        assert_eq!(states("646446006").await, "SSSSSSSSS");
        assert_eq!(states("64444444444").await, "SSSSSSSSS..");
    }

    #[tokio::test(start_paused = true)]
    async fn paused_process_is_not_stalled() {
        let progress = Progress::default();
        let mut watch = pin!(progress.clone().watch(Cause::Disk, TIMEOUT, std::future::pending));
        for _ in 0..3 {
            watch.as_mut().now_or_never();
            tokio::time::sleep(TIMEOUT * 10).await;
        }
        assert_eq!(progress.stall(), None);
        tokio::time::timeout(TIMEOUT, watch).await.unwrap_err();
        assert!(progress.is_stalled_by(Cause::Disk));
    }
}
