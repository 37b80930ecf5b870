//! Runs the writer and the housekeeping jobs as two tasks, because a simulation has only one thread.
//!
//! Each batch and each job waits for the simulated disk first. Submits accumulate meanwhile, as they
//! do during an fsync, and a power cut loses them.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use mutex::Mutex;
use runtime::Spawn as _;
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::housekeeping::Job;
use super::writer::{Input, PanicGuard, Shared, Writer};

/// Waits for the duration of one disk operation.
type DiskDelay = Arc<dyn Fn() -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// The tasks of one log. Dropping this flushes the queue and closes the log.
pub(super) struct Tasks {
    shared: Arc<Shared>,
    slot: WriterSlot,
    stop: CancellationToken,
}

/// Holds the writer between the steps of its task, so that [`Tasks`] can finish its work without
/// waiting for that task. It is empty once the log has failed or is closed.
#[derive(Clone)]
struct WriterSlot(Arc<Mutex<Option<Box<WriterState>>>>);

struct WriterState {
    writer: Writer,
    /// The batch that waits for the disk.
    batch: Option<Input>,
}

impl Tasks {
    pub(super) fn start(
        disk_delay: DiskDelay,
        shared: &Arc<Shared>,
        writer: Writer,
        jobs: Receiver<Job>,
        dir: &Path,
    ) -> Self {
        let state = Box::new(WriterState { writer, batch: None });
        let slot = WriterSlot(Arc::new(Mutex::new(Some(state))));
        let stop = CancellationToken::new();
        // The node's tracker must not wait for these tasks, because the log may outlive its other work.
        let tracker = TaskTracker::new();

        let guard = PanicGuard::new(shared, dir);
        let batches = write_batches(Arc::clone(&disk_delay), Arc::clone(shared), slot.clone());
        tracker.spawn_until("wal_writer", stop.clone(), async move {
            let _guard = guard;
            batches.await;
        });

        let guard = PanicGuard::new(shared, dir);
        let housekeeping = run_jobs(disk_delay, Arc::clone(shared), jobs, stop.clone());
        tracker.spawn_until("wal_housekeeper", stop.clone(), async move {
            let _guard = guard;
            housekeeping.await;
        });
        Self { shared: Arc::clone(shared), slot, stop }
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.shared.stop();
        self.stop.cancel();
        if let Some(mut state) = self.slot.take()
            && state.write_batch().is_some()
        {
            // This does not wait, because the log is stopping.
            state.writer.run();
        }
    }
}

impl WriterSlot {
    fn take(&self) -> Option<Box<WriterState>> {
        self.0.lock().take()
    }

    /// Runs one step of the writer. If the step panics or returns `None`, the writer is dropped.
    fn step<T>(&self, step: impl FnOnce(&mut WriterState) -> Option<T>) -> Option<T> {
        let mut state = self.take()?;
        let output = step(&mut state)?;
        *self.0.lock() = Some(state);
        Some(output)
    }
}

/// A writer whose task was dropped belongs to a machine that has stopped, so it must write no more.
impl Drop for WriterSlot {
    fn drop(&mut self) {
        self.take();
    }
}

impl WriterState {
    /// Writes the waiting batch, if there is one. Returns `None` if the writer has finished.
    fn write_batch(&mut self) -> Option<()> {
        self.batch.take().map_or(Some(()), |batch| self.writer.finish_round(batch))
    }
}

/// The counterpart of [`Writer::run`]. Returns when the writer has finished.
async fn write_batches(disk_delay: DiskDelay, shared: Arc<Shared>, slot: WriterSlot) -> Option<()> {
    loop {
        let max_wait = slot.step(|state| state.writer.start_round())?;
        let work = async {
            while slot.step(|state| Some(state.writer.must_wait())) == Some(true) {
                shared.wake_task.notified().await;
            }
        };
        let is_idle = timeout(max_wait, work).await.is_err();
        slot.step(|state| {
            state.batch = Some(state.writer.take(is_idle));
            Some(())
        })?;
        disk_delay().await;
        slot.step(WriterState::write_batch)?;
    }
}

async fn run_jobs(
    disk_delay: DiskDelay,
    shared: Arc<Shared>,
    mut jobs: Receiver<Job>,
    stop: CancellationToken,
) {
    while let Some(job) = jobs.recv().await {
        disk_delay().await;
        // A cancelled task may be polled once more, when another log already owns the directory.
        if stop.is_cancelled() {
            return;
        }
        shared.run_job(job);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use bytes::Bytes;
    use consensus::{Entry, GroupId, Index, Term};
    use tokio::task::yield_now;

    use super::*;
    use crate::wal::recovery::OnLoss;
    use crate::wal::{Log, OpenLog, Workers};
    use crate::{Config, IoToken, RealFileSystem, Wal, Write};

    const GROUP: GroupId = GroupId(1);

    fn config() -> Config {
        Config { segment_bytes: 64 << 10, queue_bytes: 16 << 10, ..Config::default() }
    }

    fn open_with_tasks(dir: &Path, disk_delay: DiskDelay) -> Wal {
        let (mut log, _, loss) =
            Log::open_with(Arc::new(RealFileSystem), dir, config(), OnLoss::Fail).unwrap();
        let shared = Arc::new(Shared::new(&mut log));
        let (writer, jobs) = Writer::new(log, Arc::clone(&shared));
        let workers = Workers::Tasks(Tasks::start(disk_delay, &shared, writer, jobs, dir));
        Wal { open: Arc::new(OpenLog { shared, loss, _workers: workers }) }
    }

    fn append(wal: &Wal, index: u64) -> IoToken {
        let entries = vec![Entry::command(Term(1), Index(index), Bytes::from_static(b"x"))];
        wal.submit(vec![Write::Append { group: GROUP, entries }]).unwrap()
    }

    #[tokio::test]
    async fn queued_submits_share_one_batch() {
        let dir = tempfile::tempdir().unwrap();
        let wal = open_with_tasks(dir.path(), Arc::new(|| Box::pin(yield_now())));
        for batch in 1..=3 {
            append(&wal, 2 * batch - 1);
            wal.wait_durable(append(&wal, 2 * batch)).await.unwrap();
            assert_eq!(wal.stats().batches, batch);
        }
    }

    #[tokio::test]
    async fn drop_on_stalled_disk_flushes_queue_and_unlocks_directory() {
        let dir = tempfile::tempdir().unwrap();
        let wal = open_with_tasks(dir.path(), Arc::new(|| Box::pin(pending())));
        append(&wal, 1);
        // The writer takes the first submit, and waits for the disk.
        yield_now().await;
        append(&wal, 2);
        assert_eq!(wal.durable().borrow().token, IoToken(0));
        drop(wal);
        let (wal, _) = Wal::open(Arc::new(RealFileSystem), dir.path(), config()).unwrap();
        assert_eq!(wal.group(GROUP).unwrap().last, Index(2));
    }
}
