//! Turns the results of a periodic probe into stalls, with hysteresis.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Cause, Progress};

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

impl Progress {
    /// Runs `probe` once a second, forever, and reports a stall when none has passed for `timeout`.
    /// A probe is never cancelled, so at most one is in flight.
    pub async fn watch<F: Future<Output = Result<(), String>>>(
        self,
        cause: Cause,
        timeout: Duration,
        mut probe: impl FnMut() -> F,
    ) {
        let source = self.0.next_source.fetch_add(1, Ordering::Relaxed);
        self.set(cause, source, Ok(()));
        let fast_needed = if cause == Cause::Disk { FAST_DISK_PASSES } else { 1 };
        let (mut failing, mut passes, mut fast_passes) = (Duration::ZERO, 0_u32, 0_u32);
        let step = timeout / STEPS;
        loop {
            let (mut attempt, mut waited) = (pin!(probe()), Duration::ZERO);
            let outcome = loop {
                if let Ok(outcome) = tokio::time::timeout(step, attempt.as_mut()).await {
                    break outcome;
                }
                waited += step;
                if failing + waited >= timeout {
                    passes = 0;
                    self.set(cause, source, Err(timeout_reason(cause, timeout)));
                }
            };
            if outcome.is_ok() {
                failing = Duration::ZERO;
                passes = passes.saturating_add(1);
                fast_passes = if waited < timeout / 2 { fast_passes.saturating_add(1) } else { 0 };
            } else {
                failing += waited.max(PROBE_INTERVAL);
                (passes, fast_passes) = (0, 0);
            }
            if failing > timeout || fast_passes >= fast_needed || passes >= SLOW_PASSES {
                self.set(cause, source, outcome);
            }
            tokio::time::sleep(PROBE_INTERVAL.saturating_sub(waited)).await;
        }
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
        let (progress, mut states) = (Progress::default(), String::new());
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
