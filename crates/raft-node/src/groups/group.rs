//! The handle through which a service proposes to and reads from one Raft group.

use std::any::Any;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use consensus::{Change, ChangeRefused, GroupId, Index, NodeId, Status, Term, TransferRefused};
use erased::boxed;
use storage::{Entry, EntryKind, ReadError};
use telemetry::trace;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Duration, Instant};

use crate::apply::{ApplyInput, Callback};
use crate::error::{ControlError, Failure, ProposeError, QueryError};
use crate::groups::Shared;
use crate::inbox::{
    AnnouncedCommit, CatchUpTarget, Control, Input, Leadership, PendingRead, Proposal, call,
};
use crate::proposal_steps::{EntryOutcome, ProposalSteps};
use crate::snapshots::retained::below;
use crate::state_machine::{StateMachine, lock_machine};

/// Maximum time that a call waits for a leader.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

type AnyOutput = Box<dyn Any + Send>;
type DeferredChange<M> = Box<dyn FnOnce(&mut M) -> AnyOutput + Send>;

/// A handle to a Raft group with the state machine `M`.
pub struct Group<M> {
    pub(super) id: GroupId,
    pub(super) applied: watch::Receiver<Index>,
    pub(super) announced_commit: AnnouncedCommit,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) catch_up: watch::Receiver<Option<CatchUpTarget>>,
    /// Cannot be upgraded once the group has stopped on this node.
    pub(super) machine: Weak<Mutex<M>>,
    pub(super) shared: Arc<Shared>,
}

/// The treatment of a proposal that must be retried while the local replica lags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnLag {
    Wait,
    Fail,
}

/// The result of a committed and applied command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied<R> {
    /// The command's log index.
    pub index: Index,
    /// The state machine's reply.
    pub reply: R,
}

/// Commands read from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadBack {
    /// The commands, in order.
    pub entries: Vec<Entry>,
    /// The index at which to continue. It can skip entries that are not commands.
    pub next: Index,
    /// The first index before `next` that was compacted away, if any.
    pub gap: Option<Index>,
}

impl<M> Clone for Group<M> {
    fn clone(&self) -> Self {
        Self {
            id: self.id,
            applied: self.applied.clone(),
            announced_commit: self.announced_commit.clone(),
            leadership: self.leadership.clone(),
            catch_up: self.catch_up.clone(),
            machine: self.machine.clone(),
            shared: self.shared.clone(),
        }
    }
}

impl<M: StateMachine> Group<M> {
    /// Returns the group's ID.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Returns the highest term that this node has seen. It increases whenever a leader restarts.
    #[must_use]
    pub fn term(&self) -> Term {
        self.leadership.borrow().term
    }

    /// Subscribes to leadership changes.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Proposes a command and returns once it is committed and applied on this node. A follower
    /// forwards it to the leader. Without a leader, the call waits up to 5 s for one.
    ///
    /// # Errors
    ///
    /// After [`ProposeError::Indeterminate`] the command may have been applied. After any other
    /// error it was not.
    pub async fn propose(&self, command: Bytes) -> Result<Applied<M::Reply>, ProposeError> {
        self.propose_as(command, false, OnLag::Wait).await
    }

    /// Like [`propose`](Self::propose), for a small space-reclaiming command such as an ack or a
    /// delete. A full disk accepts it while the WAL's reserve lasts.
    ///
    /// # Errors
    ///
    /// As [`propose`](Self::propose).
    pub async fn propose_freeing(&self, command: Bytes) -> Result<Applied<M::Reply>, ProposeError> {
        self.propose_as(command, true, OnLag::Wait).await
    }

    /// Like [`propose`](Self::propose), for a caller that can use another replica instead. `freeing`
    /// marks a space-reclaiming command, as in [`propose_freeing`](Self::propose_freeing).
    ///
    /// # Errors
    ///
    /// As [`propose`](Self::propose). Also returns [`ProposeError::NotLeader`] as soon as this replica
    /// turns out to [lag](Self::lag), unless the leader has already accepted the command.
    pub fn propose_unless_lagging(
        &self,
        command: Bytes,
        freeing: bool,
    ) -> impl Future<Output = Result<Applied<M::Reply>, ProposeError>> {
        self.propose_as(command, freeing, OnLag::Fail)
    }

    async fn propose_as(
        &self,
        mut command: Bytes,
        freeing: bool,
        on_lag: OnLag,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        self.check_len(&command)?;
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            match self.propose_once(command.clone(), freeing, None, None).await {
                // The command was not applied, so it is safe to retry.
                Err(ProposeError::NotLeader { leader }) => {
                    // Boxed to keep the rarely used timers out of this future.
                    if Box::pin(self.wait_for_leader(deadline)).await.is_none() {
                        return Err(if self.has_stopped() {
                            ProposeError::Stopped
                        } else {
                            ProposeError::NotLeader { leader }
                        });
                    }
                    if on_lag == OnLag::Fail && self.lag().is_some() {
                        let leader = self.leadership.borrow().leader;
                        return Err(ProposeError::NotLeader { leader });
                    }
                    // This node may be the new leader, and the command's timestamp is as old as
                    // the wait.
                    command = self.shared.config.adopt.adopt(command);
                }
                outcome => return outcome,
            }
        }
    }

    fn check_len(&self, command: &Bytes) -> Result<(), ProposeError> {
        let len = command.len();
        let max = self.shared.config.max_command_bytes;
        if len > max { Err(ProposeError::TooLarge { len, max }) } else { Ok(()) }
    }

    /// Like [`propose`](Self::propose), but only while this node is the leader of `term`. The
    /// command is never forwarded, and the call does not wait for a leader.
    ///
    /// Use it for commands that depend on leader-local state, such as message leases. Entries are
    /// ordered by term, so a deposed leader's command cannot follow those of its successor.
    /// `freeing` marks a space-reclaiming command, as in
    /// [`propose_freeing`](Self::propose_freeing).
    ///
    /// # Errors
    ///
    /// As [`propose`](Self::propose). Also returns [`ProposeError::NotLeader`] if this node now
    /// leads in another term, or if a successor overwrote the entry.
    pub async fn propose_leading(
        &self,
        term: Term,
        command: Bytes,
        freeing: bool,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        self.check_len(&command)?;
        self.propose_once(command, freeing, Some(term), None).await
    }

    /// Like [`propose_leading`](Self::propose_leading), but appends the command only if the log ends
    /// at `after`. This is a compare-and-swap on the whole state machine.
    ///
    /// # Errors
    ///
    /// As [`propose_leading`](Self::propose_leading). Also returns [`ProposeError::NotLeader`] if
    /// another entry follows `after`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub async fn propose_after(
        &self,
        term: Term,
        after: Index,
        command: Bytes,
        freeing: bool,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        self.check_len(&command)?;
        self.propose_once(command, freeing, Some(term), Some(after)).await
    }

    /// Returns this node's term as leader, once a quorum has confirmed its leadership and it has
    /// applied all entries of earlier terms. Returns `None` if it is not the leader or loses
    /// leadership meanwhile.
    ///
    /// Costs one [`barrier`](Self::barrier): a round trip without disk I/O, for up to 5 s.
    /// Leadership may be lost right afterwards, so dependent writes must use
    /// [`propose_leading`](Self::propose_leading).
    pub async fn leading(&self) -> Option<Term> {
        let before = *self.leadership.borrow();
        if !before.is_here {
            return None;
        }
        self.barrier_once(Instant::now() + LEADER_TIMEOUT).await.ok()?;
        (*self.leadership.borrow() == before).then_some(before.term)
    }

    /// Checks that every member supports the command version `needed`.
    ///
    /// # Errors
    ///
    /// Returns the error with which a proposal of that version would fail.
    pub fn require_version(&self, needed: u32) -> Result<(), ProposeError> {
        self.shared.versions.require(needed)
    }

    async fn propose_once(
        &self,
        command: Bytes,
        freeing: bool,
        leading: Option<Term>,
        after: Option<Index>,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        self.shared.versions.check(&command)?;
        let (reply, outcome) = oneshot::channel();
        let since = Instant::now();
        let mut context = None;
        let mut steps = None;
        if trace::is_recorded() {
            // The spans of other tasks and nodes would outlive the discarded trace of an idle request.
            context = trace::current().filter(|_| !trace::is_idle());
            steps = ProposalSteps::start(since.into_std());
        }
        let input = Input::Propose(Proposal {
            group: self.id,
            command,
            reply,
            since,
            freeing,
            leading,
            after,
            trace: context,
            dispatch: steps.as_ref().map(|steps| Arc::clone(&steps.dispatch)),
        });
        self.shared.driver.try_send(input).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ProposeError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => ProposeError::Stopped,
        })?;
        // Once the driver has the proposal, a dropped reply means that the outcome is unknown.
        let applied = outcome.await.map_err(|_| ProposeError::Indeterminate)??;
        if let Some(steps) = &mut steps {
            steps.outcome = EntryOutcome::Committed;
        }
        let reply = applied.reply.downcast::<M::Reply>();
        Ok(Applied { index: applied.index, reply: *reply.expect("the group was started with M") })
    }

    /// Returns true if the group has stopped on this node. It may still run on others.
    fn has_stopped(&self) -> bool {
        self.leadership.has_changed().is_err()
    }

    /// Waits for a leader. Returns `None` after `deadline`, or if the group has stopped on this
    /// node.
    #[boxed]
    async fn wait_for_leader(&self, deadline: Instant) -> Option<()> {
        /// Minimum delay, because the known leader may just have failed.
        const RETRY_DELAY: Duration = Duration::from_millis(20);
        let mut leadership = self.leadership.clone();
        tokio::time::sleep(RETRY_DELAY).await;
        // A known but unreachable leader must not cause endless retries.
        if Instant::now() >= deadline {
            return None;
        }
        let elected = leadership.wait_for(|current| current.leader.is_some());
        match tokio::time::timeout_at(deadline, elected).await {
            Ok(Ok(_)) => Some(()),
            // The group has stopped, or the deadline has passed.
            Ok(Err(_)) | Err(_) => None,
        }
    }

    /// Read barrier (ReadIndex). Waits until this node has applied every write that any member
    /// acknowledged before the call, so that subsequent reads are linearizable.
    ///
    /// # Errors
    ///
    /// Fails if there is no leader for 5 s, or if the group is not running on this node.
    pub async fn barrier(&self) -> Result<(), QueryError> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            match self.barrier_once(deadline).await {
                Err(QueryError::NotLeader { leader }) => {
                    let error = QueryError::NotLeader { leader };
                    self.wait_for_leader(deadline).await.ok_or(error)?;
                }
                outcome => return outcome,
            }
        }
    }

    #[boxed]
    async fn barrier_once(&self, deadline: Instant) -> Result<(), QueryError> {
        let (done, outcome) = oneshot::channel();
        let input = Input::Read(PendingRead { group: self.id, done });
        self.shared.driver.send(input).await.map_err(|_| QueryError::Stopped)?;
        let timed_out = || Ok(Err(QueryError::NotLeader { leader: None }));
        let outcome = tokio::time::timeout_at(deadline, outcome).await;
        outcome.unwrap_or_else(|_| timed_out()).map_err(|_| QueryError::Stopped)?
    }

    /// Runs a linearizable read after a [`barrier`](Self::barrier). `read` blocks the apply task,
    /// so it should be short and clone large values out.
    ///
    /// # Errors
    ///
    /// As [`barrier`](Self::barrier).
    pub async fn query<R: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, QueryError> {
        self.barrier().await?;
        self.local(|machine| read(machine)).await
    }

    /// Runs `change` on the state machine without a barrier. It may modify only unreplicated state.
    /// If the state machine is locked, `change` runs on the apply task, so that no thread blocks.
    ///
    /// # Errors
    ///
    /// Fails if the group is not running on this node.
    pub async fn local<R: Send + 'static>(
        &self,
        change: impl FnOnce(&mut M) -> R + Send + 'static,
    ) -> Result<R, QueryError> {
        let machine = self.machine.upgrade().ok_or(QueryError::Stopped)?;
        if let Ok(mut machine) = machine.try_lock() {
            return Ok(change(&mut machine));
        }
        let change = Box::new(move |machine: &mut M| Box::new(change(machine)) as AnyOutput);
        let output = self.on_apply_task(machine, change).await?;
        Ok(*output.downcast().expect("the change returns an R"))
    }

    /// The slow path of [`Self::local`]. It does not depend on the caller's types.
    #[boxed]
    async fn on_apply_task(
        &self,
        machine: Arc<Mutex<M>>,
        change: DeferredChange<M>,
    ) -> Result<AnyOutput, QueryError> {
        let (reply, result) = oneshot::channel();
        let callback: Callback = Box::new(move || {
            // The caller may have been cancelled.
            let _ = reply.send(change(&mut lock_machine(&machine)));
        });
        let input = ApplyInput::Callback { group: self.id, from: Index::ZERO, callback };
        self.shared.apply.send(input).await.map_err(|_| QueryError::Stopped)?;
        result.await.map_err(|_| QueryError::Stopped)
    }

    /// Resolves when the group stops on this node, because it was removed or because its log or
    /// state machine is unusable. Never resolves during a graceful shutdown.
    pub fn ended(&self) -> impl Future<Output = Failure> + Send + 'static {
        let id = self.id;
        let mut leadership = self.leadership.clone();
        let driver = self.shared.driver.downgrade();
        async move {
            while leadership.changed().await.is_ok() {}
            // If the driver has exited, all groups stop with it, and this group has not failed.
            if driver.upgrade().is_none_or(|driver| driver.is_closed()) {
                std::future::pending::<()>().await;
            }
            Failure::Group(id)
        }
    }

    /// Returns the group's current Raft status.
    ///
    /// # Errors
    ///
    /// Fails if the group is not running on this node.
    pub async fn status(&self) -> Result<Status, ControlError> {
        self.control(Control::Status).await
    }

    /// Starts a membership change, but only while this node is the leader of `term`. The caller's
    /// decision rests on what it observed in that term, and may be wrong in any later one.
    ///
    /// The change is complete when [`status`](Self::status) shows it committed and not joint.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader of `term`, or if the change is invalid.
    pub async fn change(
        &self,
        term: Term,
        changes: Vec<Change>,
    ) -> Result<Result<Index, ChangeRefused>, ControlError> {
        self.control(|done| Control::Change(term, changes, done)).await
    }

    /// Starts a leadership transfer to `to`.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, or if `to` is not a reachable voter.
    pub async fn transfer(&self, to: NodeId) -> Result<Result<(), TransferRefused>, ControlError> {
        self.control(|done| Control::Transfer(to, done)).await
    }

    /// Transfers leadership to the best successor, if this node is the leader. Call it before
    /// shutdown.
    pub async fn resign(&self) {
        let input = Input::Control(self.id, Control::Resign);
        // Without a driver, this node leads nothing.
        let _ = self.shared.driver.send(input).await;
    }

    /// Makes this node the only member of a group that has permanently lost its majority: see
    /// [`Raft::force_sole_voter`](consensus::Raft::force_sole_voter). The change is durable when a
    /// later [`barrier`](Self::barrier) succeeds.
    ///
    /// # Errors
    ///
    /// Fails if the group does not run on this node.
    pub async fn force_sole_voter(&self, min_generation: u64) -> Result<(), ControlError> {
        self.control(|done| Control::Force(min_generation, None, done)).await
    }

    /// Like [`force_sole_voter`](Self::force_sole_voter), and applies `command` before any later
    /// proposal. The caller must make sure that all nodes can apply it.
    ///
    /// # Errors
    ///
    /// Fails if the group does not run on this node.
    pub async fn force_sole_voter_with(
        &self,
        min_generation: u64,
        command: Bytes,
    ) -> Result<(), ControlError> {
        self.control(|done| Control::Force(min_generation, Some(command), done)).await
    }

    async fn control<T>(
        &self,
        control: impl FnOnce(oneshot::Sender<T>) -> Control,
    ) -> Result<T, ControlError> {
        let request = |done| Input::Control(self.id, control(done));
        call(&self.shared.driver, request).await.ok_or(ControlError::Stopped)
    }

    /// Reads commands starting at `from`, up to `max_bytes` but at least one if any exists. Recent
    /// entries come from the cache, older ones from disk on a blocking thread.
    ///
    /// # Errors
    ///
    /// Fails if the log is corrupt. The error names the file and offset.
    pub async fn read(&self, from: Index, max_bytes: usize) -> Result<ReadBack, ReadError> {
        let mut result = ReadBack { entries: Vec::new(), next: from, gap: None };
        loop {
            let found = self.read_all(result.next, max_bytes).await?;
            if found.is_empty() {
                return Ok(result);
            }
            for entry in found {
                if entry.index != result.next {
                    result.gap.get_or_insert(result.next);
                }
                result.next = entry.index.next();
                // Skip no-op and membership entries.
                if entry.kind == EntryKind::Command {
                    result.entries.push(entry);
                }
            }
            if !result.entries.is_empty() {
                return Ok(result);
            }
        }
    }

    /// Reads the commands at `indexes` and returns them in ascending order. Compacted entries and
    /// entries that are not commands are omitted. The caller must bound the memory of the result.
    ///
    /// # Errors
    ///
    /// As [`read`](Self::read).
    pub async fn read_at(&self, indexes: &[Index]) -> Result<Vec<Entry>, ReadError> {
        let mut sorted = indexes.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        let mut ranges: Vec<RangeInclusive<Index>> = Vec::new();
        for index in sorted {
            match ranges.last_mut() {
                Some(last) if last.end().next() == index => *last = *last.start()..=index,
                _ => ranges.push(index..=index),
            }
        }
        let wal = self.shared.wal.clone();
        let group = self.id;
        let read = move || wal.read_ranges(group, &ranges, usize::MAX);
        let mut entries = runtime::spawn_blocking("read_log", read)
            .await
            .expect("the read task neither panics nor outlives the runtime")?;
        entries.retain(|entry| entry.kind == EntryKind::Command);
        Ok(entries)
    }

    /// Returns the [retained](StateMachine::retained) entries that the local log lacks. Any such
    /// entry means that the replica is corrupt, so a new leader checks this after
    /// [`leading`](Self::leading). Blocks the apply task for as long as `retained` takes.
    ///
    /// # Errors
    ///
    /// Fails if the group is not running on this node.
    pub async fn missing(&self) -> Result<Vec<RangeInclusive<Index>>, QueryError> {
        // Read first: the state machine may advance before `retained` runs.
        let applied = *self.applied().borrow();
        let retained = self.local(|machine| machine.retained()).await?;
        Ok(self.shared.wal.missing(self.id, &below(retained, applied)))
    }

    /// Returns true while retained entries are being backfilled. Reads and proposals on this node
    /// wait until then.
    #[must_use]
    pub fn is_filling(&self) -> bool {
        self.shared.wal.is_filling(self.id)
    }

    #[boxed]
    async fn read_all(&self, from: Index, max_bytes: usize) -> Result<Vec<Entry>, ReadError> {
        if let Some(entries) = self.shared.wal.cached(self.id, from, max_bytes) {
            return Ok(entries);
        }
        let wal = self.shared.wal.clone();
        let group = self.id;
        runtime::spawn_blocking("read_log", move || wal.read(group, from, max_bytes))
            .await
            .expect("the read task neither panics nor outlives the runtime")
    }

    /// Subscribes to the highest applied index.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<Index> {
        self.applied.clone()
    }
}
