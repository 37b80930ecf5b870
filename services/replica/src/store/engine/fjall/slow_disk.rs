//! Keeps the async runtime running while a read waits for the engine.
//!
//! Most reads take microseconds, so they run on the runtime's workers. But a worker that waits for the
//! disk sends no heartbeats and no lease renewals, and the replicas could replace a working primary.
//! A miss therefore first hands its worker's other tasks to another thread.
//!
//! Some reads cannot tell in advance whether they will wait, and waking that thread would usually cost
//! more than the read. They hand over while fsyncs are slow, and after a slow read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};

use super::page_cache::{ReadAt, read_if_cached, read_unless_uncached};

/// A read of this duration has probably waited for the disk.
const SLOW_READ: Duration = Duration::from_millis(1);
const HANDOVERS_AFTER_SLOW_READ: u32 = 16;

/// Whether the disk is slow. Clones share it.
#[derive(Clone, Default)]
pub(super) struct SlowDisk(Arc<Signals>);

#[derive(Default)]
struct Signals {
    has_slow_fsyncs: AtomicBool,
    handovers_left: AtomicU32,
}

impl SlowDisk {
    pub(super) fn set(&self, is_slow: bool) {
        self.0.has_slow_fsyncs.store(is_slow, Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.has_slow_fsyncs.load(Relaxed)
    }

    fn expects_waits(&self) -> bool {
        self.is_set() || self.0.handovers_left.load(Relaxed) > 0
    }

    /// Runs `read` with a way to read files that fails instead of waiting for the disk.
    pub(super) fn read_from_memory<T>(&self, read: impl FnOnce(ReadAt) -> T) -> T {
        if self.expects_waits() {
            return read(read_if_cached);
        }
        self.observe(|| read(read_unless_uncached))
    }

    /// Runs `read`, which may wait for the disk or for the fsyncs of another thread.
    pub(super) fn read<T>(&self, read: impl FnOnce() -> T) -> T {
        if self.expects_waits() { self.wait(read) } else { self.observe(read) }
    }

    /// Runs `read`, which is expected to wait.
    pub(super) fn wait<T>(&self, read: impl FnOnce() -> T) -> T {
        if can_hand_over_tasks() {
            tokio::task::block_in_place(|| self.observe(read))
        } else {
            read()
        }
    }

    fn observe<T>(&self, read: impl FnOnce() -> T) -> T {
        let (result, duration) = timed(read);
        let handovers = self.0.handovers_left.load(Relaxed);
        if duration >= SLOW_READ && can_hand_over_tasks() {
            self.0.handovers_left.store(HANDOVERS_AFTER_SLOW_READ, Relaxed);
        } else if handovers > 0 {
            self.0.handovers_left.store(handovers - 1, Relaxed);
        }
        result
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the duration affects the cost of reads, not results"
)]
pub(super) fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let start = Instant::now();
    let result = work();
    (result, start.elapsed())
}

fn can_hand_over_tasks() -> bool {
    Handle::try_current()
        .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;
    use std::sync::mpsc::sync_channel;

    use bytes::Bytes;
    use fjall::AbstractTree as _;

    use super::super::Store;
    use super::*;
    use crate::store::engine::{Engine as _, Snapshot};

    type Read = fn(&Store, &dyn Snapshot);

    #[test]
    fn reads_and_snapshots_do_not_wait_for_checkpoint() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let opened = store.writer().unwrap();
        let _checkpoint = opened.table.lock_writer();
        let _manifest = opened.keyspace.tree.get_version_history_lock();
        assert_eq!(store.get(b"k").unwrap(), None);
        assert_eq!(store.snapshot().unwrap().get(&Bytes::from("k2")).unwrap(), None);
        assert_eq!(store.snapshot().unwrap().records(Bound::Unbounded).count(), 0);
        assert_eq!(store.table_bytes(), 0);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn first_miss_does_not_block_other_tasks() {
        let reading = runtime::spawn("read", async {
            let (release, released) = sync_channel(1);
            let _other = runtime::spawn("release", async move { release.send(()) });
            SlowDisk::default().wait(|| released.recv_timeout(testkit::TIMEOUT))
        });
        reading.await.unwrap().unwrap();
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test controls its runtime's only worker")]
    fn read_that_waits_for_flush_on_slow_disk_does_not_block_other_tasks() {
        let reads: [(&str, Read); 3] = [
            ("transient_bytes", |store, _| _ = store.transient_bytes()),
            ("tables", |store, _| drop(store.tables())),
            ("snapshot records", |_, snapshot| _ = snapshot.records(Bound::Unbounded).count()),
        ];
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(dir.path(), "g").unwrap());
        store.set_disk_slow(true);
        // Scans need the lock only while the journal has batches.
        store.load(Vec::new()).unwrap();
        store.persist_to_journal().unwrap();
        let opened = store.writer().unwrap();
        for (name, read) in reads {
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
            let (event, events) = sync_channel(1);
            let snapshot = store.snapshot().unwrap();
            // fjall holds this lock while it syncs its manifest.
            let flush = opened.keyspace.tree.get_version_history_lock();
            let reader = Arc::clone(&store);
            let started = event.clone();
            let reading = runtime.spawn(async move {
                started.send(()).unwrap();
                read(&reader, &*snapshot);
            });
            events.recv().unwrap();
            runtime.spawn(async move { event.send(()) });
            let heartbeat = events.recv_timeout(testkit::TIMEOUT);
            let has_waited = !reading.is_finished();
            drop(flush);
            runtime.block_on(reading).unwrap();
            assert!(heartbeat.is_ok(), "{name} blocks the runtime");
            assert!(has_waited, "{name} does not need the lock");
        }
    }
}
