//! Group commit: the write queue, and the writer that owns the log.
//!
//! There is no timer: a batch consists of the submits that arrived during the previous fsync. A
//! single client pays one fsync per write, and concurrent clients share it.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mutex::{Condvar, Mutex};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::{Notify, watch};

use super::admission::{Admission, WriteClass, encoded_len};
use super::durable_mark::DurableMark;
use super::housekeeping::{Job, JobControl, JobDone};
use super::log::Log;
use super::newest_marker::NewestMarker;
use super::repair::Replacement;
use super::stats::Stats;
use super::view::LogView;
use crate::config::Config;
use crate::error::{Fault, SubmitError, WriteError};
use crate::file_system::FileSystem;
use crate::types::{Durable, IoToken, Write};

/// Interval between allocation attempts while the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Idle time after which the last batch is confirmed. Without a delay, a client that waits for each
/// write would pay for two fsyncs.
const CONFIRM_DELAY: Duration = Duration::from_millis(100);

/// Interval between two [sweeps](super::sweep).
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// The log sequence number (LSN) that follows the last durable batch. It never decreases, also
/// across restarts, unless the files are corrupt or were replaced by an older copy. It advances
/// before a batch is reported as durable.
#[derive(Clone, Debug)]
pub struct DurableLsn(Arc<AtomicU64>);

impl DurableLsn {
    /// The current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

/// The state that the handles, the writer and the housekeeping jobs share.
pub(crate) struct Shared {
    pub(crate) view: LogView,
    pub(crate) file_system: Arc<dyn FileSystem>,
    pub(crate) config: Config,
    pub(crate) lsn: DurableLsn,
    queue: Mutex<Queue>,
    /// Wakes a writer that runs on a thread.
    wake_thread: Condvar,
    /// Wakes a writer that runs as a task.
    pub(crate) wake_task: Notify,
    control: JobControl,
    pub(crate) durable: watch::Sender<Durable>,
    /// Separate from `durable`, so that its receivers are not woken by every batch.
    pub(crate) failure: watch::Sender<Option<Arc<WriteError>>>,
}

struct Queue {
    submits: VecDeque<Submit>,
    /// The size of `submits` and of the batch being written.
    bytes: usize,
    token: IoToken,
    admission: Admission,
    space: SpaceCheck,
    done: Option<JobDone>,
    /// Number of spares to keep; the owner of the log needs the space of the others.
    shrink_to: Option<usize>,
    replacement: Option<Replacement>,
    allows_run_tables: bool,
    /// The writer waits for work, and no submit has woken it yet.
    is_writer_waiting: bool,
    stopping: bool,
    failed: bool,
    stats: Stats,
}

impl Queue {
    /// Returns true if the writer has no work, and records that the next submit must wake it.
    fn must_wait(&mut self, log: &Log) -> bool {
        let has_input = !self.submits.is_empty() || self.done.is_some() || self.stopping;
        let has_request = self.shrink_to.is_some() || self.replacement.is_some();
        self.is_writer_waiting = !has_input && !has_request && log.staged_bytes() == 0;
        self.is_writer_waiting
    }
}

/// The writes of one call of [`Shared::submit`].
struct Submit {
    writes: Vec<Write>,
    /// Their encoded size.
    bytes: usize,
}

/// The cached result of the free-space check for each class of write.
struct SpaceCheck {
    grow: Result<(), SubmitError>,
    free: Result<(), SubmitError>,
    control: Result<(), SubmitError>,
}

impl SpaceCheck {
    fn of(log: &Log) -> Self {
        Self {
            grow: log.space_for(WriteClass::Grow),
            free: log.space_for(WriteClass::Free),
            control: log.space_for(WriteClass::Control),
        }
    }

    fn for_class(&self, class: WriteClass) -> Result<(), SubmitError> {
        match class {
            WriteClass::Grow => self.grow.clone(),
            WriteClass::Free => self.free.clone(),
            WriteClass::Control => self.control.clone(),
        }
    }
}

impl Shared {
    pub(crate) fn new(log: &mut Log) -> Self {
        // From now on, the queue does admission control instead of the log.
        let admission = std::mem::take(&mut log.admission);
        let queue = Queue {
            submits: VecDeque::new(),
            bytes: 0,
            token: IoToken(0),
            admission,
            space: SpaceCheck::of(log),
            done: None,
            shrink_to: None,
            replacement: None,
            allows_run_tables: false,
            is_writer_waiting: false,
            stopping: false,
            failed: false,
            stats: log.counters(),
        };
        Self {
            view: log.view(),
            file_system: Arc::clone(&log.file_system),
            config: log.config.clone(),
            lsn: DurableLsn(Arc::new(AtomicU64::new(log.active.position.lsn))),
            queue: Mutex::new(queue),
            wake_thread: Condvar::new(),
            wake_task: Notify::new(),
            control: JobControl::default(),
            durable: watch::Sender::new(Durable::default()),
            failure: watch::Sender::new(None),
        }
    }

    /// Takes the writes if it accepts them.
    pub(crate) fn submit(
        &self,
        writes: &mut Vec<Write>,
        entry_class: WriteClass,
    ) -> Result<IoToken, SubmitError> {
        let bytes = encoded_len(writes);
        let max = self.config.queue_bytes;
        if bytes > max {
            return Err(SubmitError::TooLarge { bytes, max });
        }
        let mut queue = self.queue.lock();
        if queue.failed || queue.stopping {
            return Err(SubmitError::Failed);
        }
        if queue.bytes + bytes > max {
            return Err(SubmitError::QueueFull);
        }
        queue.space.for_class(WriteClass::of(writes, entry_class))?;
        queue.admission.admit(writes)?;
        queue.bytes += bytes;
        queue.submits.push_back(Submit { writes: std::mem::take(writes), bytes });
        queue.token = IoToken(queue.token.0 + 1);
        let token = queue.token;
        // A notification is a system call even if no thread waits.
        if std::mem::take(&mut queue.is_writer_waiting) {
            drop(queue);
            self.wake_writer();
        }
        Ok(token)
    }

    pub(crate) fn room_for(&self, bytes: usize, freeing: bool) -> Result<(), SubmitError> {
        let queue = self.queue.lock();
        let max = self.config.queue_bytes;
        if queue.failed || queue.stopping {
            return Err(SubmitError::Failed);
        }
        if queue.bytes + bytes > max {
            return Err(SubmitError::QueueFull);
        }
        queue.space.for_class(if freeing { WriteClass::Free } else { WriteClass::Grow })
    }

    pub(crate) fn mark(&self, group: consensus::GroupId, fault: Fault) {
        self.queue.lock().admission.mark(group, fault);
    }

    pub(crate) fn stats(&self) -> Stats {
        let queue = self.queue.lock();
        let counters = Stats { queue_bytes: queue.bytes as u64, ..queue.stats.clone() };
        drop(queue);
        counters.with_segments(&self.view.state())
    }

    /// Rejects further submits and notifies all waiters.
    fn fail(&self, error: Arc<WriteError>) {
        self.queue.lock().failed = true;
        self.queue.lock().replacement = None;
        self.failure.send_modify(|failure| {
            failure.get_or_insert_with(|| Arc::clone(&error));
        });
        self.durable.send_modify(|durable| {
            durable.failed.get_or_insert(error);
        });
    }

    /// Makes the writer flush the queue and exit.
    pub(crate) fn stop(&self) {
        self.queue.lock().stopping = true;
        self.control.cancel.store(true, Ordering::Relaxed);
        self.wake_writer();
    }

    pub(crate) fn keep_free(&self, bytes: u64) {
        self.control.keep_free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Takes effect with the next batch.
    pub(crate) fn allow_run_tables(&self, is_allowed: bool) {
        self.queue.lock().allows_run_tables = is_allowed;
    }

    pub(crate) fn shrink_to(&self, spares: usize) {
        self.queue.lock().shrink_to = Some(spares);
        self.wake_writer();
    }

    pub(crate) fn replace(&self, replacement: Replacement) {
        let mut queue = self.queue.lock();
        queue.replacement = (!queue.failed).then_some(replacement);
        self.wake_writer();
    }

    /// Runs a housekeeping job and passes its result to the writer.
    pub(crate) fn run_job(&self, job: Job) {
        let done = job.run(&self.control);
        self.queue.lock().done = Some(done);
        self.wake_writer();
    }

    fn wake_writer(&self) {
        self.wake_thread.notify_one();
        self.wake_task.notify_one();
    }
}

pub(crate) struct Writer {
    shared: Arc<Shared>,
    log: Log,
    newest: NewestMarker,
    mark: DurableMark,
    jobs: Sender<Job>,
    /// The time of the last allocation attempt on a full disk.
    retried: Instant,
    /// The start of the last sweep.
    swept: Instant,
}

/// Fails the log if its thread panics, so that no caller waits forever, even outside a node.
pub(crate) struct PanicGuard {
    shared: Arc<Shared>,
    dir: PathBuf,
}

impl PanicGuard {
    pub(crate) fn new(shared: &Arc<Shared>, dir: &Path) -> Self {
        Self { shared: Arc::clone(shared), dir: dir.to_owned() }
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let source = std::io::Error::other("a write-ahead log thread panicked");
            let path = std::mem::take(&mut self.dir);
            self.shared.fail(Arc::new(WriteError { action: "write the log in", path, source }));
        }
    }
}

/// The work that the writer took from the queue.
pub(crate) struct Input {
    submits: VecDeque<Vec<Write>>,
    bytes: usize,
    done: Option<JobDone>,
    stopping: bool,
    /// True if the wait for work timed out.
    is_idle: bool,
}

impl Writer {
    /// Creates the writer, and the queue of the jobs for [`Shared::run_job`].
    pub(crate) fn new(log: Log, shared: Arc<Shared>) -> (Self, Receiver<Job>) {
        // The log issues one job at a time, so the queue is never full.
        let (jobs, receiver) = mpsc::channel(1);
        let newest = NewestMarker::open(&log);
        let mark = DurableMark::default();
        (Self { shared, log, newest, mark, jobs, retried: now(), swept: now() }, receiver)
    }

    /// Runs until the handles are gone or the log fails. Blocks while it has no work.
    pub(crate) fn run(mut self) {
        while let Some(max_wait) = self.start_round() {
            let is_idle = self.wait(max_wait);
            let input = self.take(is_idle);
            if self.finish_round(input).is_none() {
                return;
            }
        }
    }

    /// Does the periodic work and issues the next job. Returns the longest time for which the writer
    /// may then wait, or `None` if the log has failed.
    pub(crate) fn start_round(&mut self) -> Option<Duration> {
        self.maintain().map_err(|error| self.shared.fail(error)).ok()?;
        Some(match (self.log.is_confirmed(), self.log.is_full()) {
            (false, _) => CONFIRM_DELAY,
            (true, true) => DISK_FULL_RETRY_INTERVAL,
            (true, false) => SWEEP_INTERVAL.saturating_sub(self.swept.elapsed()),
        })
    }

    /// Writes one batch. Returns `None` if it was the last one, or if the log has failed.
    pub(crate) fn finish_round(&mut self, input: Input) -> Option<()> {
        let is_last = input.stopping && input.submits.is_empty();
        let mut written = self.handle(input);
        if is_last {
            written = written.and_then(|()| self.log.confirm());
        }
        written.map_err(|error| self.shared.fail(error)).ok()?;
        (!is_last).then_some(())
    }

    fn maintain(&mut self) -> Result<(), Arc<WriteError>> {
        self.retry_allocation()?;
        if self.swept.elapsed() >= SWEEP_INTERVAL {
            self.swept = now();
            self.log.start_sweep();
        }
        self.log.seal_damaged_segment()?;
        self.dispatch_job()
    }

    /// Blocks until there is work. Returns true if `max_wait` passed first.
    fn wait(&self, max_wait: Duration) -> bool {
        let queue = self.shared.queue.lock();
        let must_wait = |queue: &mut Queue| queue.must_wait(&self.log);
        let (_queue, timeout) =
            self.shared.wake_thread.wait_timeout_while(queue, max_wait, must_wait);
        timeout.timed_out()
    }

    /// Returns true if there is no work. The next work then notifies [`Shared::wake_task`].
    pub(crate) fn must_wait(&self) -> bool {
        self.shared.queue.lock().must_wait(&self.log)
    }

    /// Takes up to one batch from the queue. `is_idle` is true if the wait for work timed out.
    pub(crate) fn take(&mut self, is_idle: bool) -> Input {
        let mut queue = self.shared.queue.lock();
        queue.is_writer_waiting = false;
        self.log.allow_run_tables(queue.allows_run_tables);
        if let Some(spares) = queue.shrink_to.take() {
            self.log.release_spares(spares);
        }
        if let Some(replacement) = queue.replacement.take() {
            self.log.housekeeping.replacement = Some(replacement);
        }
        let mut input = Input {
            submits: VecDeque::new(),
            bytes: 0,
            done: queue.done.take(),
            stopping: queue.stopping,
            is_idle,
        };
        while input.bytes < self.shared.config.batch_bytes
            && let Some(Submit { writes, bytes }) = queue.submits.pop_front()
        {
            input.bytes += bytes;
            input.submits.push_back(writes);
        }
        input
    }

    fn handle(&mut self, input: Input) -> Result<(), Arc<WriteError>> {
        if let Some(done) = input.done {
            self.log.finish_job(done)?;
            for (group, fault) in self.log.housekeeping.faults.drain(..) {
                self.shared.mark(group, fault);
            }
        }
        for writes in input.submits {
            self.log.stage_admitted(writes);
        }
        if self.log.staged_bytes() > 0 {
            let start = now();
            let token = self.log.flush()?;
            self.log.stats.last_fsync = start.elapsed();
            self.mark.advance(&*self.log.file_system, &self.log.dir, self.log.active.position.lsn);
            self.publish(token, input.bytes)
        } else {
            if input.is_idle {
                self.log.confirm()?;
            }
            // An empty submit is durable immediately.
            let token = self.log.flush()?;
            self.publish(token, input.bytes)
        }
    }

    fn publish(&mut self, token: IoToken, written: usize) -> Result<(), Arc<WriteError>> {
        self.newest.update(&self.log);
        self.shared.lsn.0.store(self.log.active.position.lsn, Ordering::Release);
        // A caller that sees the token must also see the capacity that this batch has left.
        let space = SpaceCheck::of(&self.log);
        let mut queue = self.shared.queue.lock();
        queue.bytes -= written;
        queue.space = space;
        drop(queue);
        self.shared.durable.send_if_modified(|durable| {
            let newer = durable.token < token;
            durable.token = token;
            newer
        });
        self.log.replenish_spares(&self.shared.control)?;
        self.shared.control.hurry.store(self.log.needs_spare_urgently(), Ordering::Relaxed);
        // `replenish_spares` may have added a spare.
        let space = SpaceCheck::of(&self.log);
        let stats = self.log.counters();
        let mut queue = self.shared.queue.lock();
        queue.space = space;
        queue.stats = stats;
        Ok(())
    }

    fn retry_allocation(&mut self) -> Result<(), Arc<WriteError>> {
        if self.log.is_full() && self.retried.elapsed() >= DISK_FULL_RETRY_INTERVAL {
            self.retried = now();
            self.log.retry_space();
            self.log.seal_dead_segment()?;
        }
        Ok(())
    }

    fn dispatch_job(&mut self) -> Result<(), Arc<WriteError>> {
        if let Some(job) = self.log.next_job()
            && self.jobs.try_send(job).is_err()
        {
            // Only a panic stops the housekeeping thread before the writer.
            let source = std::io::Error::other("the housekeeping thread has stopped");
            let path = self.log.dir().to_owned();
            return Err(self.log.fail(WriteError { action: "clean up", path, source }));
        }
        Ok(())
    }
}

#[expect(clippy::disallowed_methods, reason = "times fsyncs, sweeps and allocation retries")]
fn now() -> Instant {
    Instant::now()
}
