//! The background job that verifies a node's files, so that damage is found before a second replica
//! suffers it too.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, sync_channel};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use storage::Scrub;
use telemetry::metrics::Counter;
use tokio::time::sleep;

use crate::context::Context;
use crate::jobs::{Job, Jobs};

/// Maximum delay of the first pass, so that a node that restarts often is verified too. It also
/// applies after a failed pass.
const MAX_FIRST_DELAY: Duration = Duration::from_secs(60);
/// Minimum number of bytes between two pauses.
const STEP_BYTES: u64 = 256 << 10;

/// The `scrub` section of a stateful service's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubSettings {
    /// The pause between two passes, or 0 to disable the scrub.
    interval_seconds: u32,
    /// The maximum read rate of a pass.
    mib_per_second: u32,
}

impl Default for ScrubSettings {
    fn default() -> Self {
        Self { interval_seconds: 3600, mib_per_second: 8 }
    }
}

impl ScrubSettings {
    /// Returns a description of the first invalid setting.
    pub fn validate(&self) -> Result<(), String> {
        if self.mib_per_second == 0 {
            return Err("scrub.mib_per_second must be at least 1; to disable the scrub, set \
                scrub.interval_seconds to 0"
                .to_owned());
        }
        Ok(())
    }

    /// Returns the pause that keeps the reading of `unpaced_bytes` within the rate, and resets them if
    /// there is one.
    fn pause(self, unpaced_bytes: &mut u64) -> Option<Duration> {
        if *unpaced_bytes < STEP_BYTES {
            return None;
        }
        let bytes_per_second = u64::from(self.mib_per_second) << 20;
        let bytes = std::mem::take(unpaced_bytes);
        Some(Duration::from_micros(bytes * 1_000_000 / bytes_per_second))
    }
}

/// Starts the job `scrub`, and reports the damage of `target` in the metrics and in the health notice
/// `damage`.
pub fn spawn<C>(
    context: &Context<C>,
    jobs: &Jobs,
    settings: ScrubSettings,
    target: Arc<dyn Scrub>,
) {
    let metrics = &context.metrics;
    let bytes = metrics.counter("scrub_bytes", "Bytes that the background scrub has verified.");
    let passes = metrics.counter("scrub_passes", "Completed passes of the background scrub.");
    let found =
        metrics.counter("storage_damage_found", "Damaged files that a scrub or a read has found.");
    let damaged =
        metrics.gauge("storage_damaged_files", "Damaged files that are not repaired yet.");
    let measured = Arc::clone(&target);
    let checked = Arc::clone(&target);
    metrics.before_encoding(move || {
        found.catch_up(measured.damage_found());
        damaged.set_count(measured.damaged_files().len() as u64);
    });
    context.health.notice("damage", move || match checked.damaged_files().join(", ") {
        files if files.is_empty() => Ok(()),
        files => Err(format!(
            "corrupt data is not repaired yet in {files}; the repair needs free disk space and an \
             intact replica, and without a replica, `salvage` recovers the rest"
        )),
    });
    let interval = Duration::from_secs(settings.interval_seconds.into());
    if interval.is_zero() {
        return;
    }
    jobs.spawn("scrub", |job| async move {
        let mut has_passed = false;
        loop {
            sleep(if has_passed { interval } else { interval.min(MAX_FIRST_DELAY) }).await;
            let (_running, stopped) = sync_channel(0);
            let mut pacer = Pacer {
                settings,
                unpaced_bytes: 0,
                bytes: bytes.clone(),
                job: job.clone(),
                stopped,
            };
            let target = Arc::clone(&target);
            let scrub = move || target.scrub(&mut |read| pacer.pace(read));
            let pass = runtime::spawn_blocking("scrub_pass", scrub);
            has_passed = job.run(async { pass.await.map_err(io::Error::from)? }).await.is_ok();
            if has_passed {
                passes.inc();
            }
        }
    });
}

/// Limits the read rate of one pass, on its blocking thread.
struct Pacer {
    settings: ScrubSettings,
    unpaced_bytes: u64,
    bytes: Counter,
    job: Job,
    /// Disconnects when the job's task is dropped, which interrupts a pause.
    stopped: Receiver<Infallible>,
}

impl Pacer {
    /// Records a read of `read_bytes`. Returns false to end the pass.
    fn pace(&mut self, read_bytes: u64) -> bool {
        self.bytes.add(read_bytes);
        self.job.progress();
        self.unpaced_bytes += read_bytes;
        let pause = self.settings.pause(&mut self.unpaced_bytes);
        // A simulation has only one thread, and a pass cannot be resumed, so it runs without pauses.
        wait_unless_stopped(pause.filter(|_| !runtime::simulation::is_active()), &self.stopped)
    }
}

/// Blocks for `pause`. Returns false as soon as `stopped` is disconnected.
fn wait_unless_stopped(pause: Option<Duration>, stopped: &Receiver<Infallible>) -> bool {
    match pause {
        Some(pause) => stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout),
        None => stopped.try_recv() == Err(TryRecvError::Empty),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_add_up_to_configured_rate() {
        let mut unpaid = 0;
        let pauses = (0..4096).filter_map(|_| {
            unpaid += 4096;
            ScrubSettings::default().pause(&mut unpaid)
        });
        assert_eq!(pauses.sum::<Duration>(), Duration::from_secs(2));
    }

    #[tokio::test]
    async fn stop_interrupts_pause_and_ends_pass() {
        let (running, stopped) = sync_channel(0);
        assert!(wait_unless_stopped(None, &stopped));
        assert!(wait_unless_stopped(Some(Duration::from_millis(1)), &stopped));
        let pass = runtime::spawn_blocking("scrub_pass", move || {
            [Some(Duration::from_secs(3600)), None]
                .map(|pause| wait_unless_stopped(pause, &stopped))
        });
        drop(running);
        assert_eq!(pass.await.unwrap(), [false, false]);
    }
}
