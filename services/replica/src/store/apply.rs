//! The apply thread: writes committed entries to the engine, so that an engine stall increases
//! apply lag but does not delay acknowledgements.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use bytes::Bytes;
use chassis::problem::chain;
use mutex::Mutex;
use replication::digest::Sum;
use replication::{Head, Index, Position};
use tokio::sync::mpsc;

use super::disk_space::DiskSpace;
use super::engine::{DecodedEntry, Engine, EngineError};
use super::verify::matches_digest;

/// Capacity of the task and result queues.
const QUEUE_MAX: usize = 64;
/// Maximum number of entries in a batch.
pub(crate) const BATCH_MAX: usize = 512;
/// Number of changes at which a batch ends. The engine holds several copies of a batch in memory.
const BATCH_CHANGES: usize = 16_384;
/// Number of recent digests kept for `GET /v1/digest?at=`.
const DIGESTS_MAX: usize = 16_384;

/// Shortens a batch to the entry with which it reaches [`BATCH_CHANGES`].
pub(crate) fn limit_changes(batch: &mut Vec<Arc<DecodedEntry>>) {
    let mut changes = 0;
    batch.retain(|entry| {
        let fits = changes < BATCH_CHANGES;
        changes += entry.mutations.len();
        fits
    });
}

/// Returns whether the duration of `task` depends on the size of the log or of one large write, and so
/// is no sign of a stall.
fn may_take_long(task: &ApplyTask) -> bool {
    let ApplyTask::Apply(batch) = task else { return matches!(task, ApplyTask::Rebuilt(_)) };
    batch.iter().any(|entry| {
        let records = entry.mutations.iter().filter_map(|(_, record)| record.as_ref());
        let bytes: usize = records.map(|record| record.value.len()).sum();
        entry.mutations.len() > BATCH_CHANGES || bytes > crate::log::parts::SPLIT_ABOVE_BYTES
    })
}

pub(crate) enum ApplyTask {
    /// Consecutive, committed entries.
    Apply(Vec<Arc<DecodedEntry>>),
    /// Syncs the applied state to disk.
    Persist,
    /// Frees disk space if it is low, and otherwise resumes normal operation.
    Reclaim,
    /// Finds expired keys.
    Expired { now_ms: u64, limit: usize },
    /// Switches to the engine of an installed snapshot.
    Switch(Arc<dyn Engine>),
    /// Switches to a rebuilt engine and replays the log up to the applied index.
    Rebuilt(Arc<dyn Engine>),
}

/// The result of a task. Results arrive in task order.
pub(crate) enum ApplyResult {
    /// A batch is applied. `mismatch` is the index at which the digest differs from the primary's.
    Applied { through: Index, mismatch: Option<Index> },
    /// The state is synced to disk.
    Persisted { through: Index },
    /// The rebuilt engine has caught up with the one that it replaced.
    Rebuilt { through: Index },
    /// The expired keys and their versions.
    Expired(Vec<(Bytes, Position)>),
    /// A reclamation has finished.
    Reclaimed,
    /// Part of the engine's state is unreadable. Its tasks are skipped until it is replaced.
    Corrupt { target: Arc<dyn Engine>, error: EngineError },
    /// The engine has failed, and the thread exits.
    Failed(EngineError),
}

/// Digests of the most recent states, shared by the apply thread and readers.
#[derive(Clone, Default)]
pub(crate) struct DigestHistory(Arc<Mutex<VecDeque<(Head, Sum)>>>);

impl DigestHistory {
    pub(crate) fn push(&self, head: Head, root: Sum) {
        let mut digests = self.0.lock();
        if digests.len() == DIGESTS_MAX {
            digests.pop_front();
        }
        digests.push_back((head, root));
    }

    /// Returns the digest of the state after the entry at `index`.
    pub(crate) fn at(&self, index: Index) -> Option<(Head, Sum)> {
        let digests = self.0.lock();
        let position = digests.partition_point(|(head, _)| head.index() < index);
        digests.get(position).filter(|(head, _)| head.index() == index).copied()
    }

    pub(crate) fn last(&self) -> Option<(Head, Sum)> {
        self.0.lock().back().copied()
    }

    /// Restarts the history at the state of `engine`.
    pub(crate) fn reset(&self, engine: &dyn Engine) {
        let mut digests = self.0.lock();
        digests.clear();
        digests.push_back((engine.applied().head, engine.root()));
    }
}

/// The number of the write that the apply thread is executing, or 0. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ApplyActivity(Arc<AtomicU64>);

impl ApplyActivity {
    pub(crate) fn current_write(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|number| *number != 0)
    }
}

/// Handle to the apply thread. Dropping it joins the thread, which releases the engine. Drop the
/// result receiver first, because the thread may be blocked on it.
pub(crate) struct ApplyThread {
    pub(crate) activity: ApplyActivity,
    tasks: Option<SyncSender<ApplyTask>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Drop for ApplyThread {
    fn drop(&mut self) {
        self.tasks = None;
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("apply thread panicked");
        }
    }
}

impl ApplyThread {
    /// Starts the thread. `replay` re-reads entries that the engine lost on a full disk.
    pub(crate) fn start(
        engine: Arc<dyn Engine>,
        digests: DigestHistory,
        disk: DiskSpace,
        replay: Replay,
    ) -> std::io::Result<(Self, mpsc::Receiver<ApplyResult>)> {
        let (tasks, inbox) = sync_channel(QUEUE_MAX);
        let (results, result) = mpsc::channel(QUEUE_MAX);
        digests.reset(&*engine);
        let through = engine.applied().head.index();
        let mut worker = ApplyWorker {
            engine,
            digests,
            results,
            disk,
            replay,
            through,
            persisted: Index::ZERO,
            is_corrupt: false,
        };
        let activity = ApplyActivity::default();
        let reported = activity.clone();
        let run = move || {
            worker.run(&inbox, &reported);
            worker.finish();
        };
        let thread = runtime::spawn_thread("apply", run)?;
        Ok((Self { activity, tasks: Some(tasks), thread: Some(thread) }, result))
    }

    /// Queues a task, or returns it if the queue is full.
    pub(crate) fn try_send(&self, task: ApplyTask) -> Result<(), ApplyTask> {
        let Some(tasks) = &self.tasks else { return Err(task) };
        tasks.try_send(task).map_err(|error| match error {
            TrySendError::Full(task) | TrySendError::Disconnected(task) => task,
        })
    }
}

/// Reads one chunk of the entries after the first index, up to and including the second.
pub(crate) type Replay =
    Box<dyn Fn(Index, Index) -> Result<Vec<Arc<DecodedEntry>>, Box<dyn std::error::Error>> + Send>;

struct ApplyWorker {
    engine: Arc<dyn Engine>,
    digests: DigestHistory,
    results: mpsc::Sender<ApplyResult>,
    disk: DiskSpace,
    replay: Replay,
    /// The last applied index, even if the engine has since lost entries.
    through: Index,
    /// The last applied index that is synced to disk.
    persisted: Index,
    is_corrupt: bool,
}

impl ApplyWorker {
    fn run(&mut self, inbox: &Receiver<ApplyTask>, activity: &ApplyActivity) {
        for (task, number) in inbox.iter().zip(1..) {
            if let ApplyTask::Switch(engine) | ApplyTask::Rebuilt(engine) = &task {
                self.digests.reset(&**engine);
                self.engine = Arc::clone(engine);
                self.is_corrupt = false;
                let at = engine.applied().head.index();
                let is_behind = matches!(task, ApplyTask::Rebuilt(_)) && at < self.through;
                self.through = if is_behind { self.through } else { at };
                self.persisted = at;
            }
            if !may_take_long(&task) {
                activity.0.store(number, Ordering::Relaxed);
            }
            let Some(result) = self.perform(&task) else { return };
            activity.0.store(0, Ordering::Relaxed);
            let failed = matches!(result, ApplyResult::Failed(_));
            if self.results.blocking_send(result).is_err() || failed {
                return;
            }
        }
    }

    /// Writes a last checkpoint, because a reader may keep the engine open until the process exits.
    fn finish(&self) {
        if !self.is_corrupt
            && let Err(error) = self.engine.persist()
        {
            tracing::warn!(
                error = chain(&error),
                "cannot write a checkpoint; the next start replays the log"
            );
        }
    }

    /// Returns `None` if the driver has stopped.
    fn perform(&mut self, task: &ApplyTask) -> Option<ApplyResult> {
        while !self.is_corrupt {
            let result = match task {
                ApplyTask::Apply(entries) => self.apply(entries),
                ApplyTask::Persist | ApplyTask::Switch(_) => self.persist(),
                ApplyTask::Rebuilt(_) => self.rebuild(),
                ApplyTask::Reclaim => self.reclaim(),
                ApplyTask::Expired { now_ms, limit } => {
                    self.engine.expired(*now_ms, *limit).map(ApplyResult::Expired)
                }
            };
            match result {
                Ok(ApplyResult::Applied { through, mismatch }) => {
                    self.through = through;
                    return Some(ApplyResult::Applied { through, mismatch });
                }
                Ok(ApplyResult::Persisted { through }) => {
                    self.persisted = through;
                    return Some(ApplyResult::Persisted { through });
                }
                Ok(result) => return Some(result),
                Err(error) if self.is_out_of_space(&error) => {
                    if !self.wait_for_space(error) {
                        return None;
                    }
                }
                Err(error) if self.is_corruption(&error) => {
                    self.is_corrupt = true;
                    let target = Arc::clone(&self.engine);
                    self.results.blocking_send(ApplyResult::Corrupt { target, error }).ok()?;
                }
                Err(error) => return Some(ApplyResult::Failed(error)),
            }
        }
        Some(self.skip(task))
    }

    /// If fjall's worker hits corruption, fjall reports only that it is poisoned, so scan the
    /// state.
    fn is_corruption(&self, error: &EngineError) -> bool {
        error.is_corruption()
            || (error.is_poisoned() && matches!(matches_digest(&*self.engine), Ok(false)))
    }

    /// Skips a task for a corrupt engine; the log keeps the entries. The digest stays frozen, so
    /// the state cannot pass a comparison.
    fn skip(&mut self, task: &ApplyTask) -> ApplyResult {
        match task {
            ApplyTask::Apply(entries) => {
                let root = self.digests.last().map_or_else(Sum::default, |(_, root)| root);
                for entry in entries {
                    self.digests.push(entry.head, root);
                    self.through = entry.head.index();
                }
                ApplyResult::Applied { through: self.through, mismatch: None }
            }
            ApplyTask::Expired { .. } => ApplyResult::Expired(Vec::new()),
            ApplyTask::Reclaim => ApplyResult::Reclaimed,
            ApplyTask::Persist | ApplyTask::Switch(_) | ApplyTask::Rebuilt(_) => {
                ApplyResult::Persisted { through: self.persisted }
            }
        }
    }

    fn is_out_of_space(&self, error: &EngineError) -> bool {
        self.disk.refresh();
        // The worker does not report why it failed, and space may have been freed since.
        error.is_disk_full() || (error.is_poisoned() && self.disk.was_low())
    }

    /// Waits for free space, then restores the entries that the engine lost. Returns false if the
    /// driver has stopped.
    fn wait_for_space(&self, error: EngineError) -> bool {
        const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(200);
        tracing::error!(error = %chain(&error), "storage engine is out of disk space; waiting for free space");
        self.disk.stall(&chain(&error));
        while !self.results.is_closed() {
            std::thread::park_timeout(SPACE_POLL_INTERVAL);
            if !self.disk.is_enough_to_reopen() {
                continue;
            }
            match self.catch_up() {
                Ok(true) => {
                    self.engine.resume();
                    self.disk.resume();
                    tracing::info!("storage engine resumed");
                    return true;
                }
                Ok(false) => (),
                Err(error) => tracing::warn!(error, "storage engine cannot resume yet"),
            }
        }
        false
    }

    /// Reopens the engine and replays the lost entries. Returns false while a reader still uses it.
    fn catch_up(&self) -> Result<bool, String> {
        if !self.engine.reopen().map_err(|error| chain(&error))? {
            return Ok(false);
        }
        loop {
            let applied = self.engine.applied().head.index();
            if self.through <= applied {
                return Ok(true);
            }
            for batch in self.read_applied(applied)?.chunks(BATCH_MAX) {
                self.engine.apply(batch).map_err(|error| chain(&error))?;
            }
        }
    }

    /// Reads one chunk of the previously applied entries after `applied`.
    fn read_applied(&self, applied: Index) -> Result<Vec<Arc<DecodedEntry>>, String> {
        let entries = (self.replay)(applied, self.through).map_err(|error| chain(&*error))?;
        if entries.is_empty() {
            Err(format!("log entry {} has been compacted", applied.next()))
        } else {
            Ok(entries)
        }
    }

    /// Replays the entries that a rebuilt engine lacks.
    fn rebuild(&self) -> Result<ApplyResult, EngineError> {
        loop {
            let applied = self.engine.applied().head.index();
            if self.through <= applied {
                self.engine.persist()?;
                return Ok(ApplyResult::Rebuilt { through: applied });
            }
            for batch in self.read_applied(applied).map_err(EngineError::Replay)?.chunks(BATCH_MAX)
            {
                self.apply(batch)?;
            }
        }
    }

    fn apply(&self, entries: &[Arc<DecodedEntry>]) -> Result<ApplyResult, EngineError> {
        let roots = self.engine.apply(entries)?;
        let mut mismatch = None;
        for (entry, root) in entries.iter().zip(roots) {
            if let Some((at, expected)) = entry.check
                && self.digests.at(at).is_some_and(|(_, ours)| ours != expected)
            {
                mismatch = mismatch.or(Some(at));
            }
            self.digests.push(entry.head, root);
        }
        let through = entries.last().map_or(Index::ZERO, |entry| entry.head.index());
        Ok(ApplyResult::Applied { through, mismatch })
    }

    fn reclaim(&self) -> Result<ApplyResult, EngineError> {
        if self.disk.is_low() {
            self.engine.reclaim()?
        } else {
            self.engine.resume_compaction()?
        }
        Ok(ApplyResult::Reclaimed)
    }

    fn persist(&self) -> Result<ApplyResult, EngineError> {
        let through = self.engine.applied().head.index();
        self.engine.persist()?;
        Ok(ApplyResult::Persisted { through })
    }
}

#[cfg(test)]
mod tests {
    use replication::Epoch;
    use replication::command::{Change, Command, Space};

    use super::*;
    use crate::store::engine::memory::Memory;

    /// Two writes. The second claims that the digest at index 1 was `claimed`.
    fn entries(claimed: Sum) -> Vec<Arc<DecodedEntry>> {
        let mut head = Head::genesis("g");
        let mut step = |check| {
            let key = Space::User.key(b"a");
            let change =
                Change::Put { key, value: Bytes::new(), content_type: None, expires_at_ms: None };
            let command = Command::Write { changes: vec![change] };
            let entry = head.extend(Epoch(1), command.encode());
            head = entry.head();
            Arc::new(DecodedEntry { head, mutations: command.mutations(entry.position), check })
        };
        vec![step(None), step(Some((Index(1), claimed)))]
    }

    fn applied(claimed: Sum) -> Option<Index> {
        let disk = DiskSpace::new(std::env::temp_dir(), 0);
        let replay: Replay = Box::new(|_, _| Ok(Vec::new()));
        let (apply, mut result) =
            ApplyThread::start(Arc::new(Memory::new("g")), DigestHistory::default(), disk, replay)
                .unwrap();
        assert!(apply.try_send(ApplyTask::Apply(entries(claimed))).is_ok());
        match result.blocking_recv() {
            Some(ApplyResult::Applied { through: Index(2), mismatch }) => mismatch,
            _ => panic!("both entries are applied"),
        }
    }

    #[test]
    fn digest_mismatch_with_primary_is_reported() {
        let other = Memory::new("g");
        let expected = other.apply(&entries(Sum(0))[..1]).unwrap()[0];
        assert_eq!(applied(expected), None);
        assert_eq!(applied(expected.plus(Sum(1))), Some(Index(1)));
    }

    #[test]
    fn batch_ends_with_entry_that_reaches_change_limit() {
        let len_after_limit = |changes: &[usize]| {
            let entry = |count: &usize| {
                let mutations = vec![(Bytes::new(), None); *count];
                Arc::new(DecodedEntry { head: Head::genesis("test"), mutations, check: None })
            };
            let mut batch = changes.iter().map(entry).collect();
            limit_changes(&mut batch);
            batch.len()
        };
        assert_eq!(len_after_limit(&[1, 0, BATCH_CHANGES - 2, 1]), 4);
        assert_eq!(len_after_limit(&[1, BATCH_CHANGES - 1, 0, 1]), 2);
        assert_eq!(len_after_limit(&[2 * BATCH_CHANGES, 1]), 1);
    }
}
