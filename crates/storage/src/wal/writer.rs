//! The thread that owns the log, and the queue in front of it.
//!
//! Group commit without a timer: a batch is what arrived while the last one was being synced. One
//! writer alone pays one fsync per write; a thousand writers share it.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::admission::{Admission, Purpose, encoded_len};
use super::housekeeping::{Job, JobDone, Told};
use super::log::Log;
use super::newest_marker::NewestMarker;
use super::stats::Stats;
use super::view::LogView;
use crate::config::Config;
use crate::error::{Fault, SubmitError, WriteError};
use crate::types::{Durable, IoToken, Write};

/// While the disk is full, how often to look whether space has come back.
const FULL_RETRY: Duration = Duration::from_secs(1);

/// After so long without a write the newest batch is confirmed. A moment, so that a writer who
/// waits for each write pays for one.
const QUIET: Duration = Duration::from_millis(100);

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

/// What handles, writer and housekeeping share.
pub(crate) struct Shared {
    pub(crate) view: LogView,
    pub(crate) config: Config,
    pub(crate) lsn: DurableLsn,
    queue: Mutex<Queue>,
    /// Something to do for the writer.
    wake: Condvar,
    /// The job that is under way.
    told: Told,
    durable: watch::Sender<Durable>,
    /// Apart from `durable`, for who waits for nothing else: no batch wakes them.
    failure: watch::Sender<Option<Arc<WriteError>>>,
}

struct Queue {
    submits: VecDeque<(Vec<Write>, usize)>,
    /// Of `submits` and of the batch being written.
    bytes: usize,
    token: IoToken,
    admission: Admission,
    room: Room,
    done: Option<JobDone>,
    /// Number of spares to keep; the owner of the log needs the space of the others.
    shrink_to: Option<usize>,
    stopping: bool,
    failed: bool,
    stats: Stats,
}

/// Why writes are refused right now, if they are.
struct Room {
    grow: Result<(), SubmitError>,
    free: Result<(), SubmitError>,
    upkeep: Result<(), SubmitError>,
}

impl Room {
    fn of(log: &Log) -> Self {
        Self {
            grow: log.space_for(Purpose::Grow),
            free: log.space_for(Purpose::Free),
            upkeep: log.space_for(Purpose::Upkeep),
        }
    }

    fn for_purpose(&self, purpose: Purpose) -> Result<(), SubmitError> {
        match purpose {
            Purpose::Grow => self.grow.clone(),
            Purpose::Free => self.free.clone(),
            Purpose::Upkeep => self.upkeep.clone(),
        }
    }
}

impl Shared {
    pub(crate) fn new(log: &mut Log) -> Self {
        // From here on the queue decides what is admitted; the log takes what it gets.
        let admission = std::mem::take(&mut log.admission);
        let queue = Queue {
            submits: VecDeque::new(),
            bytes: 0,
            token: IoToken(0),
            admission,
            room: Room::of(log),
            done: None,
            shrink_to: None,
            stopping: false,
            failed: false,
            stats: log.stats(),
        };
        Self {
            view: log.view(),
            config: log.config.clone(),
            lsn: DurableLsn(Arc::new(AtomicU64::new(log.active.position.lsn))),
            queue: Mutex::new(queue),
            wake: Condvar::new(),
            told: Told::default(),
            durable: watch::Sender::new(Durable::default()),
            failure: watch::Sender::new(None),
        }
    }

    /// Held for bookkeeping only. Every change under it is complete before it can panic.
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn submit(&self, writes: Vec<Write>, freeing: bool) -> Result<IoToken, SubmitError> {
        let (bytes, max) = (encoded_len(&writes), self.config.queue_bytes);
        if bytes > max {
            return Err(SubmitError::TooLarge { bytes, max });
        }
        let mut queue = self.queue();
        if queue.failed || queue.stopping {
            return Err(SubmitError::Failed);
        }
        if queue.bytes + bytes > max {
            return Err(SubmitError::QueueFull);
        }
        queue.room.for_purpose(Purpose::of(&writes, freeing))?;
        queue.admission.admit(&writes)?;
        queue.bytes += bytes;
        queue.submits.push_back((writes, bytes));
        queue.token = IoToken(queue.token.0 + 1);
        let token = queue.token;
        drop(queue);
        self.wake.notify_one();
        Ok(token)
    }

    pub(crate) fn room_for(&self, bytes: usize, freeing: bool) -> Result<(), SubmitError> {
        let (queue, max) = (self.queue(), self.config.queue_bytes);
        if queue.failed || queue.stopping {
            return Err(SubmitError::Failed);
        }
        if queue.bytes + bytes > max {
            return Err(SubmitError::QueueFull);
        }
        queue.room.for_purpose(if freeing { Purpose::Free } else { Purpose::Grow })
    }

    pub(crate) fn durable(&self) -> watch::Receiver<Durable> {
        self.durable.subscribe()
    }

    pub(crate) fn failure(&self) -> watch::Receiver<Option<Arc<WriteError>>> {
        self.failure.subscribe()
    }

    pub(crate) fn mark(&self, group: consensus::GroupId, fault: Fault) {
        self.queue().admission.mark(group, fault);
    }

    pub(crate) fn stats(&self) -> Stats {
        let queue = self.queue();
        Stats { queue_bytes: queue.bytes as u64, ..queue.stats.clone() }
    }

    /// Nothing is taken any more; whoever waits is told.
    fn fail(&self, error: Arc<WriteError>) {
        self.queue().failed = true;
        self.failure.send_modify(|failure| {
            failure.get_or_insert_with(|| Arc::clone(&error));
        });
        self.durable.send_modify(|durable| {
            durable.failed.get_or_insert(error);
        });
    }

    /// Lets the writer finish what is queued and end.
    pub(crate) fn stop(&self) {
        self.queue().stopping = true;
        self.told.cancel.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    pub(crate) fn keep_free(&self, bytes: u64) {
        self.told.keep_free_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn shrink_to(&self, spares: usize) {
        self.queue().shrink_to = Some(spares);
        self.wake.notify_one();
    }

    fn job_done(&self, done: JobDone) {
        self.queue().done = Some(done);
        self.wake.notify_one();
    }
}

/// The owner of the log.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    log: Log,
    newest: NewestMarker,
    jobs: SyncSender<Job>,
    /// When space was last looked for on a full disk.
    retried: Instant,
}

/// Held by a thread of the log: if it panics, the log has failed, and nobody waits for it for ever.
pub(crate) struct Alarm {
    pub(crate) shared: Arc<Shared>,
    pub(crate) dir: PathBuf,
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let source = std::io::Error::other("a write-ahead log thread panicked");
            let path = std::mem::take(&mut self.dir);
            self.shared.fail(Arc::new(WriteError { action: "write the log in", path, source }));
        }
    }
}

/// What the writer found in the queue.
struct Input {
    submits: VecDeque<Vec<Write>>,
    bytes: usize,
    done: Option<JobDone>,
    stopping: bool,
    /// Nothing has come for a while.
    quiet: bool,
}

impl Writer {
    /// With the queue of jobs for a second thread: see [`work`].
    pub(crate) fn new(log: Log, shared: Arc<Shared>) -> (Self, Receiver<Job>) {
        // One job at a time is named, so the sender never waits.
        let (jobs, receiver) = sync_channel(1);
        let newest = NewestMarker::open(&log);
        (Self { shared, log, newest, jobs, retried: now() }, receiver)
    }

    /// Runs until the handles are gone or the log fails.
    pub(crate) fn run(mut self) {
        loop {
            if let Err(error) = self.look_for_space().and_then(|()| self.give_work()) {
                return self.fail(error);
            }
            let input = self.take();
            let stop = input.stopping && input.submits.is_empty();
            if let Err(error) = self.handle(input) {
                return self.fail(error);
            }
            if stop {
                if let Err(error) = self.log.confirm() {
                    self.fail(error);
                }
                return;
            }
        }
    }

    /// Waits for something to do.
    fn take(&mut self) -> Input {
        let patience = match (self.log.is_confirmed(), self.log.is_full()) {
            (false, _) => Some(QUIET),
            (true, true) => Some(FULL_RETRY),
            (true, false) => None,
        };
        let mut quiet = false;
        let mut queue = self.shared.queue();
        loop {
            let idle = queue.submits.is_empty() && queue.done.is_none() && !queue.stopping;
            if !idle || queue.shrink_to.is_some() || self.log.staged_bytes() > 0 {
                break;
            }
            let Some(patience) = patience else {
                queue = self.shared.wake.wait(queue).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let waited = self.shared.wake.wait_timeout(queue, patience);
            let (guard, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            queue = guard;
            quiet = timeout.timed_out();
            if quiet {
                break;
            }
        }
        if let Some(spares) = queue.shrink_to.take() {
            self.log.release_spares(spares);
        }
        let mut taken = Input {
            submits: VecDeque::new(),
            bytes: 0,
            done: queue.done.take(),
            stopping: queue.stopping,
            quiet,
        };
        while taken.bytes < self.shared.config.batch_bytes
            && let Some((writes, bytes)) = queue.submits.pop_front()
        {
            taken.bytes += bytes;
            taken.submits.push_back(writes);
        }
        taken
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
            let begin = now();
            let token = self.log.flush()?;
            self.log.stats.last_fsync = begin.elapsed();
            self.publish(token, input.bytes);
        } else {
            if input.quiet {
                self.log.confirm()?;
            }
            // A submit of nothing is durable at once.
            let token = self.log.flush()?;
            self.publish(token, input.bytes);
        }
        Ok(())
    }

    fn publish(&mut self, token: IoToken, written: usize) {
        self.newest.update(&self.log);
        self.shared.lsn.0.store(self.log.active.position.lsn, Ordering::Release);
        self.shared.durable.send_if_modified(|durable| {
            let newer = durable.token < token;
            durable.token = token;
            newer
        });
        self.shared.told.hurry.store(self.log.is_in_hurry(), Ordering::Relaxed);
        let room = Room::of(&self.log);
        let stats = self.log.stats();
        let mut queue = self.shared.queue();
        queue.bytes -= written;
        queue.room = room;
        queue.stats = stats;
    }

    fn look_for_space(&mut self) -> Result<(), Arc<WriteError>> {
        if self.log.is_full() && self.retried.elapsed() >= FULL_RETRY {
            self.retried = now();
            self.log.retry_space();
            self.log.seal_dead_segment()?;
        }
        Ok(())
    }

    fn give_work(&mut self) -> Result<(), Arc<WriteError>> {
        if let Some(job) = self.log.next_job()
            && self.jobs.try_send(job).is_err()
        {
            // The other thread is gone, which only a panic in it explains.
            let source = std::io::Error::other("the housekeeping thread has stopped");
            let path = self.log.dir().to_owned();
            return Err(self.log.fail(WriteError { action: "clean up", path, source }));
        }
        Ok(())
    }

    fn fail(&self, error: Arc<WriteError>) {
        self.shared.fail(error);
    }
}

#[expect(clippy::disallowed_methods, reason = "how long a sync took, and when to look for space")]
fn now() -> Instant {
    Instant::now()
}

/// Does the log's housekeeping until the writer is gone.
pub(crate) fn work(shared: &Shared, jobs: &Receiver<Job>) {
    while let Ok(job) = jobs.recv() {
        shared.job_done(job.run(&shared.told));
    }
}
