//! The driver: the event loop that connects the replication core to the log, the engine, peers and
//! clients.
//!
//! **Invariant:** one task owns all state here; other tasks send [`Input`]s and read the [`View`]
//! that it publishes.
//! **Invariant:** everything that is visible in a view is durable in the log.

mod appended;
mod backpressure;
mod conflict;
mod core;
mod deletions;
mod disk_latency;
mod disk_space;
mod dry_run;
mod edits;
mod eviction;
mod full_disk;
mod input;
mod maintenance;
mod members;
mod messages;
mod misses;
mod open;
mod pause;
mod primary;
mod quarantine;
mod read_time;
mod replica;
mod retention;
mod roles;
mod shared_entry;
mod size_limit;
mod slots;
mod spanning;
#[cfg(test)]
mod tests;
mod turn;
mod wait_queues;
mod waiters;

use std::collections::VecDeque;
use std::future::ready;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use chassis::clock::Clock;
use chassis::problem::chain;
use replication::command::UnknownCommand;
use replication::wire::FromReplica;
use replication::{Effect, Entry, Epochs, Head, Index, IoToken};
use storage::{Durable, SubmitError, WriteError as LogWriteError};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::blocking_write::BlockingWrite;
use crate::config::{Role, Settings};
use crate::features::{ElementMarker, FeatureGate};
use crate::key_watchers::KeyWatchers;
use crate::log::discarded::Discarded;
use crate::log::growth_file::StoredPoint;
use crate::log::pins::{LogPin, LogPins};
use crate::log::tail_cache::TailCache;
use crate::log::{self, GROUP, Log};
use crate::membership::Membership;
use crate::pubsub::Bus;
use crate::recent_reads::RecentReads;
use crate::store::apply::{
    ApplyActivity, ApplyResult, ApplyTask, ApplyThread, BATCH_MAX, DigestHistory, limit_changes,
};
use crate::store::disk_space::DiskSpace;
use crate::store::elements;
use crate::store::engine::generations::Generations;
use crate::store::engine::{DecodedEntry, Engine, EngineError};
use crate::store::tail::Tail;
use crate::time::GroupTime;
use crate::view::{KeyStatistics, NodeStatus, Quarantine, View, ViewSignals, position_at};
use crate::write::{AckOutcome, LogRejection};

use self::core::Core;
use self::disk_space::Reclamation;
pub(crate) use self::eviction::EvictionRequest;
pub(crate) use self::input::{Connection, Input, JoinContext, Proposal, StreamSession};
use self::maintenance::Maintenance;
pub(crate) use self::members::{ChangeState, MemberChange, MemberInput};
pub(crate) use self::open::{DriverHandle, open};
use self::pause::Pause;
pub(crate) use self::pause::{PauseRequest, PauseStatus, PausedWrites};
use self::primary::PrimaryState;
use self::replica::ReplicaState;
pub(crate) use self::roles::{RoleChange, Switchover};
pub(crate) use self::size_limit::is_over_limit;
use self::slots::SlotTables;
pub(crate) use self::slots::{SlotCommand, claim_key};
use self::wait_queues::WaitQueues;

type Result<T, E = DriverError> = std::result::Result<T, E>;

/// Capacity of the input and proposal queues. A full proposal queue rejects writes.
const INBOX_MAX: usize = 4096;
/// Maximum number of inputs, and of proposals, that one iteration receives.
const BURST_MAX: usize = 512;
/// Size at which a turn is full. Well below the capacity of the WAL's queue.
const BURST_BYTES: usize = 2 * 1024 * 1024;
/// Time after which the rest of a burst waits for the next iteration. Scripts can take long.
const BURST_TIME: Duration = Duration::from_millis(50);
/// Minimum interval between apply batches, unless a batch is full.
const APPLY_INTERVAL: Duration = Duration::from_millis(10);

/// A fatal error. A restart recovers every acknowledged write.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DriverError {
    #[error("cannot write to the WAL")]
    Log(#[source] Arc<LogWriteError>),
    #[error("the WAL rejected an entry")]
    Submit(#[from] SubmitError),
    #[error("the storage engine failed")]
    Engine(#[from] EngineError),
    #[error("cannot apply a log entry")]
    Command(#[from] UnknownCommand),
    #[error("the apply thread has stopped")]
    EngineGone,
    #[error("cannot save the writes that the new primary does not have")]
    Discarded(#[source] std::io::Error),
}

pub(crate) struct Driver {
    config: Arc<Settings>,
    node: String,
    clock: Clock,
    pub(crate) time: GroupTime,
    pub(crate) pins: LogPins,
    core: Core,
    pub(crate) log: Log,
    durable: watch::Receiver<Durable>,
    inbox: mpsc::Receiver<Input>,
    writes: mpsc::Receiver<Proposal>,
    /// Received from `writes`, and not evaluated yet.
    proposals: VecDeque<Proposal>,
    backpressure: backpressure::Backpressure,
    misses: misses::Misses,
    pause: Pause,
    read_time: read_time::ReadTime,
    pub(crate) pause_status: Arc<mutex::Mutex<PauseStatus>>,
    tail: Tail,
    turn: turn::Turn,
    put_counters: appended::PutCounters,
    waiters: WaitQueues<BlockingWrite>,
    pub(crate) bus: Arc<Bus>,
    messages: messages::PendingMessages,
    slots: Option<SlotTables>,
    members: members::MemberState,
    pub(crate) membership: Membership,
    pub(crate) tail_cache: TailCache,
    pub(crate) key_watchers: KeyWatchers,
    engine: Arc<dyn Engine>,
    pub(crate) generations: Generations,
    /// Must be dropped before `apply`, which joins a thread that may be blocked on this channel.
    apply_results: mpsc::Receiver<ApplyResult>,
    apply: ApplyThread,
    pub(crate) digests: DigestHistory,
    pub(crate) disk: DiskSpace,
    pub(crate) discarded: Discarded,
    /// WAL writes in flight: the WAL's token and the core's.
    tokens: VecDeque<(storage::IoToken, IoToken)>,
    /// The last entry that the WAL has accepted.
    logged: Head,
    /// The last index that was sent to the apply thread.
    sent: Index,
    applied: Index,
    /// Time of the last apply batch.
    last_batch_at: Instant,
    /// Committed entries are waiting for [`APPLY_INTERVAL`] to pass.
    is_batch_delayed: bool,
    as_primary: PrimaryState,
    as_replica: ReplicaState,
    roles: roles::RoleTransitions,
    maintenance: Maintenance,
    /// The compaction points for the next process.
    pub(crate) stored_growth: watch::Sender<Vec<StoredPoint>>,
    reclamation: Reclamation,
    pub(crate) recent_reads: Arc<RecentReads>,
    /// Wakes the sweep.
    pub(crate) sweep_due: Arc<Notify>,
    key_statistics: KeyStatistics,
    element_marker: ElementMarker,
    pub(crate) features: FeatureGate,
    edits: edits::EditState,
    epochs: Arc<Epochs>,
    fault: Option<Arc<str>>,
    conflict: Option<conflict::Conflict>,
    quarantine: Option<Quarantine>,
    /// The engine is corrupt and cannot be rebuilt. It still serves reads but applies nothing.
    is_unrecoverable: bool,
    /// Retains the log while a rebuilt engine replays it.
    rebuilding: Option<LogPin>,
    resyncs: api::replica::Resyncs,
    published: watch::Sender<Arc<View>>,
    signals: watch::Sender<ViewSignals>,
    status: watch::Sender<NodeStatus>,
}

/// The reason for an iteration.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wakeup {
    Proposals,
    Event,
}

/// Moves `timer` to `deadline`, and returns whether there is one.
fn set_timer(timer: Pin<&mut Sleep>, deadline: Option<Instant>) -> bool {
    let Some(deadline) = deadline else { return false };
    if timer.deadline() != deadline {
        timer.reset(deadline);
    }
    true
}

impl Driver {
    pub(crate) fn apply_activity(&self) -> ApplyActivity {
        self.apply.activity.clone()
    }

    /// Runs until `stop` is cancelled, or until the log or the engine fails.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> Result<()> {
        // A node that stops also closes the driver's channels, and the loop may see either event first.
        self.handle_events(stop).await?;
        self.withdraw_turn(LogRejection::NotPrimary);
        self.as_primary.send_replies();
        self.save_growth();
        Ok(())
    }

    async fn handle_events(&mut self, stop: CancellationToken) -> Result<()> {
        let mut ticks = tokio::time::interval(maintenance::TICK_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut burst = Vec::with_capacity(BURST_MAX);
        // A primary starts its epoch first.
        self.execute_effects(&stop).await?;
        // These futures outlive an iteration, so that they are registered once. Registering a timer can
        // also wake another thread.
        let mut stopped = pin!(stop.cancelled());
        let mut batch_timer = pin!(sleep_until(self.last_batch_at));
        let mut waiter_timer = pin!(sleep_until(self.last_batch_at));
        loop {
            let is_accepting = self.accepts_proposals();
            let is_idle = self.proposals.is_empty() && !self.has_waiter_to_serve();
            let next_batch_at = self.is_batch_delayed.then(|| self.last_batch_at + APPLY_INTERVAL);
            let has_batch_timer = set_timer(batch_timer.as_mut(), next_batch_at);
            let has_waiter_timer = set_timer(waiter_timer.as_mut(), self.waiters.next_deadline());
            let mut wakeup = Wakeup::Event;
            tokio::select! {
                () = &mut stopped => return Ok(()),
                _ = self.durable.changed() => (),
                () = ready(()), if is_accepting && !is_idle => wakeup = Wakeup::Proposals,
                received = self.writes.recv(), if is_accepting && is_idle => {
                    let Some(proposal) = received else { return Ok(()) };
                    self.proposals.push_back(proposal);
                    wakeup = Wakeup::Proposals;
                }
                received = self.inbox.recv_many(&mut burst, BURST_MAX) => {
                    if received == 0 {
                        return Ok(());
                    }
                }
                result = self.apply_results.recv() => self.on_apply_result(result.ok_or(DriverError::EngineGone)?)?,
                () = self.pause.wait_for_write() => (),
                () = &mut batch_timer, if has_batch_timer => (),
                () = &mut waiter_timer, if has_waiter_timer => (),
                _ = ticks.tick() => self.tick()?,
            }
            self.iterate(wakeup, &mut burst, &stop).await?;
            if !self.proposals.is_empty() || self.waiters.has_candidates() {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Handles `inputs` and all other ready events, and evaluates proposals.
    async fn iterate(
        &mut self,
        wakeup: Wakeup,
        inputs: &mut Vec<Input>,
        stop: &CancellationToken,
    ) -> Result<()> {
        let has_events = self.drain_ready_events(inputs)? || wakeup == Wakeup::Event;
        for input in inputs.drain(..) {
            self.handle(input)?;
        }
        self.start_leadership_check();
        self.propose_burst()?;
        if !has_events && self.keeps_turn_open() {
            // Nothing that a reader or a replica can see has changed.
            return Ok(());
        }
        self.end_waits();
        self.execute_effects(stop).await?;
        self.commit_members();
        self.change_roles(stop).await?;
        // Publish before applying: the engine must not get ahead of the latest view.
        self.publish();
        self.release_messages();
        self.seal_bus();
        self.as_primary.send_replies();
        self.send_apply_batch();
        self.send_report();
        Ok(())
    }

    /// Evaluates proposals until none is left or accepted, or [`BURST_TIME`] has passed. The waiters
    /// that one has woken run before the next.
    fn propose_burst(&mut self) -> Result<()> {
        self.end_pause()?;
        self.report_backpressure();
        self.receive_proposals(BURST_MAX);
        let mut end = None;
        while self.accepts_proposals() {
            let has_waiter = self.has_waiter_to_serve();
            if !has_waiter && self.proposals.is_empty() {
                break;
            }
            let now = self.clock.now();
            if now > *end.get_or_insert_with(|| now + BURST_TIME) {
                break;
            }
            if has_waiter {
                self.serve_waiter();
            } else if let Some(next) = self.proposals.pop_front() {
                // A key that has expired for one proposal must not be live for the next.
                self.propose(next, self.time.ms_at(now))?;
            }
        }
        self.report_backpressure();
        Ok(())
    }

    fn receive_proposals(&mut self, limit: usize) {
        while self.proposals.len() < limit
            && let Ok(proposal) = self.writes.try_recv()
        {
            self.proposals.push_back(proposal);
        }
    }

    /// Adds all other ready events to this iteration, because each published view wakes other
    /// tasks. Returns whether there were any.
    fn drain_ready_events(&mut self, burst: &mut Vec<Input>) -> Result<bool> {
        let in_flight = self.tokens.len();
        self.on_durable()?;
        let mut has_results = self.tokens.len() < in_flight;
        while let Ok(result) = self.apply_results.try_recv() {
            self.on_apply_result(result)?;
            has_results = true;
        }
        while burst.len() < BURST_MAX
            && let Ok(input) = self.inbox.try_recv()
        {
            burst.push(input);
        }
        Ok(has_results || !burst.is_empty())
    }

    /// Returns whether to evaluate proposals. Otherwise they wait. A replica only rejects them.
    fn accepts_proposals(&mut self) -> bool {
        if !self.core.is_primary() {
            return true;
        }
        self.core.is_open_primary()
            && !self.pause.is_active()
            && !self.is_turn_full()
            && !self.waits_for_tail()
    }

    fn handle(&mut self, input: Input) -> Result<()> {
        match input {
            Input::Join { hello, reply } => drop(reply.send(self.join(&hello))),
            Input::Stream { member, from, reply } => self.handle_stream(member, from, reply),
            Input::Report { member, session, confirmed, applied } => {
                self.handle_report(member, session, confirmed, applied);
            }
            Input::Followed { member, session, round } => {
                if let Some(primary) = self.core.primary() {
                    primary.followed(member, session, round);
                }
            }
            Input::CheckLeadership(reader) => self.as_primary.pending_checks.push(reader),
            Input::StreamEnded { member, session } => self.handle_stream_ended(member, session),
            Input::Connect { connection, reply } => self.handle_connect(connection, reply),
            Input::FromPrimary { connection, message } => {
                self.handle_from_primary(connection, message);
            }
            Input::Installed { connection, installed } => {
                return self.handle_installed(connection, *installed);
            }
            Input::Disconnected { connection } => self.as_replica.disconnected(connection),
            Input::Verdict { target, quarantine } => self.handle_verdict(&target, quarantine),
            Input::Corrupt { target } => return self.replace_corrupt(&target).map(drop),
            Input::Rebuilt { installed, log_pin } => {
                return self.handle_rebuilt(*installed, log_pin);
            }
            Input::UnreadableLog { through } => return self.compact_unreadable(through),
            Input::Members(input) => self.handle_member_input(input),
            Input::Role(change) => self.roles.changes.push(change),
        }
        Ok(())
    }

    fn on_durable(&mut self) -> Result<()> {
        let Durable { token, failed } = self.durable.borrow_and_update().clone();
        if let Some(error) = failed {
            return Err(DriverError::Log(error));
        }
        while let Some((_, core_token)) =
            self.tokens.pop_front_if(|(wal_token, _)| *wal_token <= token)
        {
            self.core.persisted(core_token);
        }
        Ok(())
    }

    /// Ends the turn if it is due, and executes the core's effects until there are none left.
    async fn execute_effects(&mut self, stop: &CancellationToken) -> Result<()> {
        self.submit_parts()?;
        loop {
            let ends_turn = !self.keeps_turn_open();
            if ends_turn {
                self.end_turn();
            }
            let effects = match &mut self.core {
                Core::Primary(primary) if !ends_turn => primary.take_effects_except_append(),
                other => other.take_effects(),
            };
            let is_done = effects.is_empty();
            for effect in effects {
                self.perform(effect, stop).await?;
            }
            if ends_turn {
                self.as_primary.start_turn();
            }
            if is_done {
                return Ok(());
            }
        }
    }

    async fn perform(&mut self, effect: Effect, stop: &CancellationToken) -> Result<()> {
        if let Effect::Append { entries, .. } = &effect
            && entries.iter().any(log::requires_release_0_4)
        {
            self.element_marker.set_release_0_4();
        }
        match effect {
            Effect::KeepEpoch { token, epoch } => {
                let write = log::hard_state(epoch, self.core.commit(), self.core.is_primary());
                let wal_token = self.submit_when_ready(vec![write], stop).await?;
                self.tokens.push_back((wal_token, token));
            }
            Effect::Append { token, entries }
                if self.core.is_open_primary() && !self.is_log_inside_write() =>
            {
                self.append(token, &entries)?
            }
            // A replica's entries, and one that starts an epoch or abandons a write, cannot be rejected.
            Effect::Append { token, entries } => {
                let wal_token = self.submit_when_ready(vec![log::append(&entries)], stop).await?;
                if !self.core.is_primary() {
                    for entry in entries.iter() {
                        self.push_entry(entry)?;
                    }
                }
                self.on_appended(wal_token, token, &entries);
            }
            Effect::Truncate { token, last } => {
                self.save_discarded(last.index(), |_| true)?;
                let write = storage::Write::Truncate { group: GROUP, from: last.index().next() };
                let wal_token = self.submit_when_ready(vec![write], stop).await?;
                self.tokens.push_back((wal_token, token));
                self.logged = last;
                self.truncate_tail(last.index());
            }
            // `commit_members` and `send_apply_batch` read the commit index after every iteration.
            Effect::Commit { .. } => (),
            Effect::Acked { ticket, acked_by } => {
                self.as_primary.queue_reply(ticket, AckOutcome::By(acked_by))
            }
            Effect::Lost { ticket } => self.as_primary.on_lost(ticket),
            Effect::Leads { ticket } => self.as_primary.on_confirmed(ticket),
            Effect::Follows { round } => {
                self.as_replica.send(&FromReplica::Follows { round });
            }
            Effect::Promised { epoch, word: promise } => self.roles.promised(epoch, promise),
            Effect::Filled => {
                tracing::info!("member has caught up and counts toward election majorities");
                let filled = storage::Write::Filled { group: GROUP };
                self.submit_when_ready(vec![filled], stop).await?;
            }
            Effect::Report => self.as_replica.report_due = true,
            Effect::Install { at } => self.as_replica.install(at),
            Effect::Leave => self.as_replica.disconnect(),
            Effect::Halt(fault) => self.on_halt(&fault),
        }
        Ok(())
    }

    fn on_halt(&mut self, fault: &replication::Fault) {
        tracing::error!(%fault, "replication halted; operator action required");
        self.fault = Some(fault.to_string().into());
        self.as_replica.disconnect();
    }

    /// Drops the in-memory state of the entries after `last`.
    fn truncate_tail(&mut self, last: Index) {
        self.pause.cancel();
        self.tail.truncate(last);
        self.messages.truncate(last);
        self.truncate_members(last);
        if let Some(slots) = &mut self.slots {
            slots.truncate(last);
        }
    }

    /// Decodes a logged entry and adds it to the tail.
    fn push_entry(&mut self, entry: &Entry) -> Result<()> {
        let mut decoded = self.tail.decode(entry)?;
        self.resolve_edits(&mut decoded);
        if let Some(slots) = &mut self.slots {
            slots.record(&decoded);
        }
        self.record_members(&decoded);
        self.mark_elements_of(&decoded);
        self.push_to_tail(decoded, entry.command.len());
        Ok(())
    }

    /// Excludes older releases before a stream can send them `entry`.
    fn mark_elements_of(&self, entry: &DecodedEntry) {
        if !self.element_marker.is_set() && elements::are_changed_by(entry) {
            self.element_marker.set();
        }
    }

    /// Makes an installed snapshot the current generation.
    fn make_current(&self, name: &str, engine: &dyn Engine) -> Result<()> {
        if elements::are_stored_in(engine)? {
            self.element_marker.set();
        }
        Ok(self.generations.make_current(name)?)
    }

    /// Records that the WAL has accepted `entries`.
    fn on_appended(&mut self, wal_token: storage::IoToken, token: IoToken, entries: &[Entry]) {
        self.tokens.push_back((wal_token, token));
        if self.core.is_primary() {
            self.tail_cache.push(entries);
        }
        let Some(last) = entries.last() else { return };
        self.logged = last.head();
        let bytes = entries.iter().map(|entry| entry.command.len()).sum();
        let now_ms = self.time.local_ms();
        self.maintenance.appended(last.position.index, bytes, now_ms, &self.config.store);
    }

    /// Sends committed entries to the apply thread. One batch at a time and a minimum interval make
    /// batches larger and so cheaper. Meanwhile, readers find the entries in the tail.
    fn send_apply_batch(&mut self) {
        self.is_batch_delayed = false;
        let through = self.tail.parts.boundary(self.core.commit().min(self.core.durable()));
        if self.applied < self.sent || through <= self.sent {
            return;
        }
        let now = Instant::now();
        let is_full = through.0 - self.sent.0 >= BATCH_MAX as u64;
        self.is_batch_delayed = !is_full && now < self.last_batch_at + APPLY_INTERVAL;
        if self.is_batch_delayed {
            return;
        }
        let mut batch = self.tail.between(self.sent, through, BATCH_MAX);
        limit_changes(&mut batch);
        let Some(last) = batch.last().map(|decoded| decoded.head.index()) else { return };
        // If the queue is full, the next result triggers another attempt.
        if self.apply.try_send(ApplyTask::Apply(batch)).is_ok() {
            self.sent = last;
            self.last_batch_at = now;
        }
    }

    fn on_apply_result(&mut self, result: ApplyResult) -> Result<()> {
        match result {
            // Keep the skipped entries in the tail for readers.
            ApplyResult::Applied { .. } if self.is_unrecoverable => (),
            ApplyResult::Applied { through, mismatch } => {
                self.on_applied(through);
                if let Some(at) = mismatch.filter(|_| self.quarantine.is_none()) {
                    self.start_quarantine(Quarantine::Suspected(at));
                }
            }
            ApplyResult::Rebuilt { through } => self.on_rebuilt(through),
            ApplyResult::Persisted { through } => {
                self.maintenance.persisted = through;
                self.maintenance.is_persisting = false;
            }
            ApplyResult::Expired(keys) => self.expire(keys),
            ApplyResult::Reclaimed => self.reclamation.finished(),
            ApplyResult::Corrupt { target, error } => {
                tracing::error!(error = chain(&error), "part of the stored state is unreadable");
                if !self.replace_corrupt(&target)? {
                    self.mark_unrecoverable();
                }
            }
            ApplyResult::Failed(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn on_applied(&mut self, through: Index) {
        self.applied = self.applied.max(through);
        self.tail.applied(through);
        self.continue_expiry();
    }

    fn publish(&mut self) {
        self.retry_edits();
        self.recent_reads.advance(self.core.head().index());
        self.put_counters.enter(self.core.epoch());
        self.as_replica.lag.visible(self.core.durable());
        if *self.epochs != *self.core.epochs() {
            self.epochs = Arc::new(self.core.epochs().clone());
        }
        let (head, durable) = if self.core.is_open_primary() {
            // A strong read waits for the commit of what is visible, which must not be half of a write.
            (self.logged, self.tail.parts.boundary(self.core.durable()))
        } else {
            (self.core.head(), self.core.durable())
        };
        // Readers of committed entries must find each write complete or abandoned.
        let commit = self.tail.parts.boundary(self.core.commit());
        let view = View {
            role: if self.core.is_primary() { Role::Primary } else { Role::Replica },
            slots: self.slots.as_mut().map(|slots| slots.visible(durable, commit)),
            epoch: self.core.epoch(),
            head,
            first_hash: self.tail.head_at(Index(1)).map(|head| head.hash),
            first: self.maintenance.first,
            visible: position_at(durable, &self.epochs),
            read_time_limit_ms: self.read_time_limit(durable),
            is_filling: self.core.is_filling(),
            commit,
            epochs: Arc::clone(&self.epochs),
            engine: Arc::clone(&self.engine),
            unapplied: self.tail.unapplied(),
            is_backlogged: self.is_backlogged(),
            fault: self.fault.clone().or_else(|| self.conflict_reason()),
            quarantine: self.effective_quarantine(),
            role_state: self.role_state(),
            resyncs: self.resyncs,
            key_statistics: self.key_statistics,
        };
        let signals = ViewSignals::of(&view);
        let status = NodeStatus::of(&view);
        let visible = view.visible;
        let previous = self.published.send_replace(Arc::new(view));
        self.key_watchers.advance(previous.visible, visible, &self.tail);
        self.signals.send_if_modified(|current| std::mem::replace(current, signals) != signals);
        self.status.send_if_modified(|current| std::mem::replace(current, status) != status);
    }

    /// Waits for WAL capacity. On a full disk a follower uses the WAL's reserve: it must append what
    /// its primary has accepted to reach the deletes that follow.
    async fn submit_when_ready(
        &mut self,
        mut writes: Vec<storage::Write>,
        stop: &CancellationToken,
    ) -> Result<storage::IoToken> {
        loop {
            match self.log.wal().try_submit_freeing(&mut writes) {
                Err(SubmitError::QueueFull | SubmitError::DiskFull) if !stop.is_cancelled() => {
                    self.wait_for_log().await?;
                }
                submitted => return Ok(submitted?),
            }
        }
    }

    async fn wait_for_log(&mut self) -> Result<()> {
        const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(200);
        let _ = tokio::time::timeout(CAPACITY_POLL_INTERVAL, self.durable.changed()).await;
        self.on_durable()?;
        if !self.log.wal().stats().disk_full {
            return Ok(());
        }
        // No tick runs during this wait, and only a compaction of the log can end it.
        while let Ok(result) = self.apply_results.try_recv() {
            self.on_apply_result(result)?;
        }
        self.manage_disk_space()
    }
}
