//! The disk probe. It syncs a file of its own, so it also covers an idle node and the files outside
//! the WAL. The WAL may be on another device, so the probe also checks that its queue moves.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::io::Errno;
use storage::{Stats, Wal};

use super::{Cause, Progress};
use crate::in_place_file;
use crate::probe_waits::{Awaited, MONITOR_INTERVAL};

/// The probe's file in the data directory. It is never read.
const FILE: &str = "disk-probe";
const MIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Probes that one WAL batch may outlast. It takes several fsyncs if it starts a segment.
const PROBES_PER_BATCH: u32 = 3;
/// The errors of a broken or missing file system. Others, such as a lack of space or of file
/// descriptors, do not keep the WAL from accepting deletes.
const FAULTS: [Errno; 7] =
    [Errno::IO, Errno::ROFS, Errno::NOENT, Errno::NODEV, Errno::NXIO, Errno::STALE, Errno::NOTCONN];

impl Progress {
    /// [Watches](Self::watch) the disk of `data_dir` and `wal`, with a timeout of 5 s.
    pub async fn watch_disk(self, data_dir: PathBuf, wal: Wal) {
        self.watch_disk_within(MIN_TIMEOUT, data_dir, wal).await;
    }

    /// Like [`watch_disk`](Self::watch_disk), with `timeout` if that is longer.
    pub async fn watch_disk_within(self, timeout: Duration, data_dir: PathBuf, wal: Wal) {
        let batches = self.clone().time_batches(wal.clone());
        let mut queue = QueueObserver::default();
        let probe = move || {
            let path = data_dir.join(FILE);
            let queue_check = queue.observe(&wal.stats());
            async move {
                let written =
                    runtime::spawn_blocking("disk_probe_write", move || probe_file(&path)).await;
                // The task itself fails only when the node stops.
                if let Ok(Err(reason)) = written {
                    return Err(reason);
                }
                queue_check
            }
        };
        tokio::join!(self.watch(Cause::Disk, timeout.max(MIN_TIMEOUT), probe), batches);
    }

    /// Reports the WAL's current batch to gateways as a pending probe.
    async fn time_batches(self, wal: Wal) {
        let source = self.0.next_source.fetch_add(1, Ordering::Relaxed);
        let pending = &self.0.health.pending_probes;
        let mut timed_batch = None;
        loop {
            let stats = if pending.is_monitored() { wal.stats() } else { Stats::default() };
            let batch = (stats.queue_bytes > 0).then_some(stats.batches);
            if batch.is_none() {
                pending.finish(source);
            } else if batch != timed_batch {
                pending.start(source, Awaited::Disk);
            }
            timed_batch = batch;
            tokio::time::sleep(MONITOR_INTERVAL).await;
        }
    }
}

fn probe_file(path: &Path) -> Result<(), String> {
    match in_place_file::overwrite(path, b"\n").and_then(|file| file.sync_data()) {
        Err(error) if Errno::from_io_error(&error).is_some_and(|errno| FAULTS.contains(&errno)) => {
            Err(format!("cannot write to the data directory: {error}"))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Counts the consecutive probes that found writes queued behind the same batch.
#[derive(Default)]
struct QueueObserver {
    batches: u64,
    probes: u32,
}

impl QueueObserver {
    fn observe(&mut self, stats: &Stats) -> Result<(), String> {
        let is_waiting = stats.queue_bytes > 0 && stats.batches == self.batches;
        self.batches = stats.batches;
        self.probes = if is_waiting { self.probes.saturating_add(1) } else { 0 };
        if self.probes >= PROBES_PER_BATCH {
            return Err("the disk is stalled: a write to the WAL does not complete".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_directory_fails_probe_and_full_disk_does_not() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(probe_file(&dir.path().join(FILE)), Ok(()));
        assert!(probe_file(&dir.path().join("gone").join(FILE)).is_err());
        assert_eq!(probe_file(Path::new("/dev/full")), Ok(()));
    }

    #[test]
    fn only_queue_that_does_not_move_fails_probe() {
        let mut queue = QueueObserver::default();
        let mut passes = |batches, queue_bytes| {
            queue.observe(&Stats { batches, queue_bytes, ..Stats::default() }).is_ok()
        };
        assert!((0..10).all(|_| passes(0, 0)), "idle");
        assert!((1..=10).all(|batches| passes(batches, 100)), "busy");
        assert!(!(0..PROBES_PER_BATCH).all(|_| passes(10, 100)), "hung");
        assert!(passes(11, 100));
    }
}
