//! Keeps the async runtime running while a read waits for the engine.
//!
//! Most reads take microseconds, so they run on the runtime's workers. But fjall blocks all reads
//! during the five fsyncs that end a flush or a compaction. On a slow disk that takes seconds, in
//! which a blocked worker would send no heartbeats and no lease renewals, and the replicas would
//! replace a working primary.
//!
//! While the disk is slow, a read therefore first hands its worker's other tasks to another thread.
//! On a fast disk, waking that thread would cost more than the read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Whether the disk is slow. Clones share it.
#[derive(Clone, Default)]
pub(super) struct SlowDisk(Arc<AtomicBool>);

impl SlowDisk {
    pub(super) fn set(&self, is_slow: bool) {
        self.0.store(is_slow, Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Runs `read`, which may wait for the fsyncs of another thread.
    pub(super) fn read<T>(&self, read: impl FnOnce() -> T) -> T {
        if self.is_set() && can_hand_over_tasks() {
            tokio::task::block_in_place(read)
        } else {
            read()
        }
    }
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
    #[expect(clippy::disallowed_methods, reason = "the test controls its runtime's only worker")]
    fn read_that_waits_for_flush_on_slow_disk_does_not_block_other_tasks() {
        let reads: [(&str, Read); 7] = [
            ("get", |store, _| drop(store.get(b"k").unwrap())),
            ("snapshot", |store, _| drop(store.snapshot().unwrap())),
            ("table_bytes", |store, _| _ = store.table_bytes()),
            ("transient_bytes", |store, _| _ = store.transient_bytes()),
            ("tables", |store, _| drop(store.tables())),
            ("snapshot get", |_, snapshot| drop(snapshot.get(&Bytes::from("k")).unwrap())),
            ("snapshot records", |_, snapshot| _ = snapshot.records(Bound::Unbounded).count()),
        ];
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(dir.path(), "g").unwrap());
        store.set_disk_slow(true);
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
