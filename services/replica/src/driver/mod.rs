//! The owner task: the one place where the replication core meets log, engine, peers and writers.
//!
//! **Invariant:** everything here is owned by one task; others send [`Input`]s and read the
//! [`View`] that it publishes.
//! **Invariant:** what is visible in a view is durable in the log.

mod conflict;
mod core;
mod disk_space;
mod input;
mod maintenance;
mod primary;
mod quarantine;
mod replica;
mod retention;
mod roles;
mod slots;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use chassis::clock::Clock;
use replication::command::{Command, UnknownCommand};
use replication::wire::FromReplica;
use replication::{Effect, Entry, Epochs, Head, Index, IoToken, Position};
use storage::{Durable, SubmitError, WriteError as LogWriteError};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::config::{Config, Role};
use crate::log::discarded::Discarded;
use crate::log::lag_history::Marks;
use crate::log::pins::{Hold, Holds};
use crate::log::tail_cache::Recent;
use crate::log::{self, GROUP, Log};
use crate::store::apply::{Apply, BATCH_MAX, Digests, Done, Task};
use crate::store::disk_space::Room;
use crate::store::engine::generations::Generations;
use crate::store::engine::{Engine, EngineError, Step};
use crate::store::overlay::Tail;
use crate::time::GroupTime;
use crate::view::{Doubt, Side, Urgent, View};

pub(crate) use self::core::Core;
use self::disk_space::Reclamation;
pub(crate) use self::input::{Connection, Input, Installed, Joined, Placing, Session};
use self::maintenance::Upkeep;
use self::primary::{Leading, refusal};
use self::replica::Following;
pub(crate) use self::roles::{HandOver, RoleChange};
pub(crate) use self::slots::{Order, Slots, owned_slots, table_key};

/// Inputs that may wait for the owner before callers are told to back off.
pub(crate) const INBOX_MAX: usize = 4096;
/// Inputs taken at once: their entries become one write to the log.
const BURST_MAX: usize = 512;
/// Bytes of entries after which a burst goes to the log. Well below what the log queues.
const BURST_BYTES: usize = 2 * 1024 * 1024;
/// The shortest time between two batches for the engine, unless one is full.
const FEED_PAUSE: Duration = Duration::from_millis(10);

/// Why the process must end. A restart recovers everything acknowledged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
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

/// What the owner begins with.
pub(crate) struct Parts {
    pub(crate) config: Arc<Config>,
    pub(crate) node: String,
    pub(crate) clock: Clock,
    pub(crate) time: GroupTime,
    pub(crate) holds: Holds,
    pub(crate) core: Core,
    pub(crate) log: Log,
    pub(crate) to_writes: mpsc::Sender<Placing>,
    pub(crate) writes: mpsc::Receiver<Placing>,
    pub(crate) tail: Tail,
    /// With several groups.
    pub(crate) slots: Option<Slots>,
    pub(crate) recent: Recent,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) generations: Generations,
    pub(crate) done: mpsc::Receiver<Done>,
    pub(crate) apply: Apply,
    pub(crate) digests: Digests,
    pub(crate) marks: Marks,
    pub(crate) room: Room,
    pub(crate) discarded: Discarded,
    /// Whether this node was the primary when it was last heard of.
    pub(crate) led: bool,
    /// It was not known to have the right state when it ended.
    pub(crate) doubt: Option<Doubt>,
    pub(crate) urgent: watch::Sender<Urgent>,
}

/// The owner.
pub(crate) struct Driver {
    config: Arc<Config>,
    node: String,
    clock: Clock,
    time: GroupTime,
    holds: Holds,
    core: Core,
    log: Log,
    durable: watch::Receiver<Durable>,
    inbox: mpsc::Receiver<Input>,
    writes: mpsc::Receiver<Placing>,
    tail: Tail,
    slots: Option<Slots>,
    recent: Recent,
    engine: Arc<dyn Engine>,
    generations: Generations,
    /// Before `apply`, whose end waits for a thread that may wait for this one's.
    done: mpsc::Receiver<Done>,
    apply: Apply,
    digests: Digests,
    room: Room,
    discarded: Discarded,
    /// Writes to the log on their way: its token, the core's.
    tokens: VecDeque<(storage::IoToken, IoToken)>,
    /// The last entry the log has taken.
    logged: Head,
    /// Handed to the engine; carried out by it.
    sent: Index,
    applied: Index,
    /// When the engine got its last batch.
    fed: Instant,
    /// There is more for it, after a pause.
    feeds_later: bool,
    leading: Leading,
    following: Following,
    roles: roles::Roles,
    upkeep: Upkeep,
    reclamation: Reclamation,
    epochs: Arc<Epochs>,
    fault: Option<Arc<str>>,
    conflict: Option<conflict::Conflict>,
    doubt: Option<Doubt>,
    /// The engine is damaged and nobody has what it lacks: it is read as it is, and takes nothing more.
    is_stuck: bool,
    /// Another state is being brought up from the log, which is kept for it.
    rebuilding: Option<Hold>,
    resyncs: api::replica::Resyncs,
    published: watch::Sender<Arc<View>>,
    urgent: watch::Sender<Urgent>,
}

impl Driver {
    /// An owner, the way to it and what it publishes.
    pub(crate) fn new(mut parts: Parts) -> (Self, mpsc::Sender<Input>, watch::Receiver<Arc<View>>) {
        let (to_inbox, inbox) = mpsc::channel(INBOX_MAX);
        let applied = parts.engine.applied().head.index();
        let epochs = Arc::new(parts.core.epochs().clone());
        let view = first_view(&mut parts, Arc::clone(&epochs));
        let (published, view) = watch::channel(Arc::new(view));
        let mut driver = Self {
            durable: parts.log.wal().durable(),
            inbox,
            tokens: VecDeque::new(),
            logged: parts.core.head(),
            sent: applied,
            applied,
            fed: Instant::now(),
            feeds_later: false,
            leading: Leading::new(&parts.config, &parts.node),
            following: Following::default(),
            roles: roles::Roles::default(),
            upkeep: Upkeep::new(parts.core.head().index(), &parts.log, parts.marks),
            reclamation: Reclamation::default(),
            epochs,
            fault: None,
            conflict: None,
            doubt: parts.doubt,
            is_stuck: false,
            rebuilding: None,
            resyncs: api::replica::Resyncs::default(),
            published,
            urgent: parts.urgent,
            config: parts.config,
            node: parts.node,
            clock: parts.clock,
            time: parts.time,
            holds: parts.holds,
            core: parts.core,
            log: parts.log,
            writes: parts.writes,
            tail: parts.tail,
            slots: parts.slots,
            recent: parts.recent,
            engine: parts.engine,
            generations: parts.generations,
            apply: parts.apply,
            done: parts.done,
            digests: parts.digests,
            room: parts.room,
            discarded: parts.discarded,
        };
        // Opening the engine has synced it.
        driver.upkeep.persisted = applied;
        driver.publish();
        (driver, to_inbox, view)
    }

    /// Runs until told to stop, or until the log or the engine fails.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> Result<(), Failure> {
        let mut ticks = tokio::time::interval(maintenance::TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut burst = Vec::with_capacity(BURST_MAX);
        let mut placing = Vec::with_capacity(BURST_MAX);
        // A primary begins its epoch before anything else.
        self.carry_out(&stop).await?;
        loop {
            let is_free = self.is_disk_free();
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                _ = self.durable.changed() => (),
                received = self.writes.recv_many(&mut placing, BURST_MAX), if is_free => {
                    if received == 0 {
                        return Ok(());
                    }
                    // Requests that are there already come along.
                    tokio::task::yield_now().await;
                    while placing.len() < BURST_MAX && let Ok(next) = self.writes.try_recv() {
                        placing.push(next);
                    }
                }
                received = self.inbox.recv_many(&mut burst, BURST_MAX) => {
                    if received == 0 {
                        return Ok(());
                    }
                }
                done = self.done.recv() => self.on_done(done.ok_or(Failure::EngineGone)?)?,
                () = sleep_until(self.fed + FEED_PAUSE), if self.feeds_later => (),
                _ = ticks.tick() => self.tick()?,
            }
            self.take_the_rest(&mut burst)?;
            for input in burst.drain(..) {
                self.handle(input)?;
            }
            self.ask_replicas();
            let now_ms = self.time.now_ms();
            for next in placing.drain(..) {
                self.place(next, now_ms)?;
                if self.leading.unlogged_bytes >= BURST_BYTES {
                    self.carry_out(&stop).await?;
                }
            }
            self.carry_out(&stop).await?;
            self.change_roles(&stop).await?;
            // Readers may look into the engine: what it has must be in the view that they came with.
            self.publish();
            self.leading.send_answers();
            self.feed_engine();
            self.send_report();
        }
    }

    /// What else has come by now belongs to the same turn: each ends with a view, which wakes others.
    fn take_the_rest(&mut self, burst: &mut Vec<Input>) -> Result<(), Failure> {
        self.on_durable()?;
        while let Ok(done) = self.done.try_recv() {
            self.on_done(done)?;
        }
        while burst.len() < BURST_MAX
            && let Ok(input) = self.inbox.try_recv()
        {
            burst.push(input);
        }
        Ok(())
    }

    /// Whether writes may go to the log now. A replica only refuses them.
    fn is_disk_free(&self) -> bool {
        self.tokens.is_empty() || !self.core.is_primary()
    }

    fn handle(&mut self, input: Input) -> Result<(), Failure> {
        match input {
            Input::Join { hello, reply } => self.handle_join(&hello, reply),
            Input::Stream { member, from, reply } => self.handle_stream(member, from, reply),
            Input::Report { member, session, confirmed, applied } => {
                self.handle_report(member, session, confirmed, applied);
            }
            Input::Followed { member, session, round } => {
                if let Some(primary) = self.core.primary() {
                    primary.followed(member, session, round);
                }
            }
            Input::Leads(reader) => self.leading.asking.push(reader),
            Input::StreamEnded { member, session } => self.handle_stream_ended(member, session),
            Input::Connect { connection, reply } => self.handle_connect(connection, reply),
            Input::FromPrimary { connection, message } => {
                self.handle_from_primary(connection, message);
            }
            Input::Installed { connection, installed } => {
                return self.handle_installed(connection, *installed);
            }
            Input::Disconnected { connection } => self.following.disconnected(connection),
            Input::Found { of, doubt } => self.handle_found(&of, doubt),
            Input::Damaged { of } => return self.replace_damaged(&of).map(drop),
            Input::Rebuilt { installed, hold } => return self.handle_rebuilt(*installed, hold),
            Input::Role(change) => self.roles.changes.push(change),
        }
        Ok(())
    }

    fn on_durable(&mut self) -> Result<(), Failure> {
        let Durable { token, failed } = self.durable.borrow_and_update().clone();
        if let Some(error) = failed {
            return Err(Failure::Log(error));
        }
        while let Some((_, ours)) = self.tokens.pop_front_if(|(theirs, _)| *theirs <= token) {
            self.core.persisted(ours);
        }
        Ok(())
    }

    /// Carries out what the core asks for, until it asks for nothing.
    async fn carry_out(&mut self, stop: &CancellationToken) -> Result<(), Failure> {
        loop {
            let effects = self.core.take_effects();
            if effects.is_empty() {
                self.leading.unlogged_bytes = 0;
                self.leading.barrier = None;
                return Ok(());
            }
            for effect in effects {
                self.perform(effect, stop).await?;
            }
        }
    }

    async fn perform(&mut self, effect: Effect, stop: &CancellationToken) -> Result<(), Failure> {
        match effect {
            Effect::KeepEpoch { token, epoch } => {
                let write = log::hard_state(epoch, self.core.commit(), self.core.is_primary());
                let theirs = self.submit_patiently(vec![write], stop).await?;
                self.tokens.push_back((theirs, token));
            }
            Effect::Append { token, entries } if self.core.is_primary() => {
                match self.core.primary().is_some_and(|primary| primary.is_open()) {
                    true => self.append(token, &entries)?,
                    false => self.begin(token, &entries, stop).await?,
                }
            }
            Effect::Append { token, entries } => {
                let theirs = self.submit_patiently(vec![log::append(&entries)], stop).await?;
                self.tokens.push_back((theirs, token));
                for entry in &entries {
                    self.push_entry(entry)?;
                }
                self.note(&entries);
            }
            Effect::Truncate { token, last } => {
                self.keep_discarded(last.index(), |_| true)?;
                let write = storage::Write::Truncate { group: GROUP, from: last.index().next() };
                let theirs = self.submit_patiently(vec![write], stop).await?;
                self.tokens.push_back((theirs, token));
                self.logged = last;
                self.forget_after(last.index());
            }
            // The engine is fed from the core's commit index after every turn.
            Effect::Commit { .. } => (),
            Effect::Acked { ticket, acked_by } => self.leading.answer(ticket, acked_by),
            Effect::Lost { ticket } => self.leading.lost(ticket),
            Effect::Leads { ticket } => self.leading.leads(ticket),
            Effect::Follows { round } => {
                self.following.tell(&FromReplica::Follows { round });
            }
            Effect::Promised { epoch, word } => self.roles.promised(epoch, word),
            Effect::Filled => {
                tracing::info!("member has caught up and counts toward election majorities");
                let filled = storage::Write::Filled { group: GROUP };
                self.submit_patiently(vec![filled], stop).await?;
            }
            Effect::Report => self.following.report_due = true,
            Effect::Install { at } => self.following.install(at),
            Effect::Leave => self.following.leave(),
            Effect::Halt(fault) => self.on_halt(&fault),
        }
        Ok(())
    }

    fn on_halt(&mut self, fault: &replication::Fault) {
        tracing::error!(%fault, "replication halted; operator action required");
        self.fault = Some(fault.to_string().into());
        self.following.leave();
    }

    /// Everything after `last` never happened.
    fn forget_after(&mut self, last: Index) {
        self.tail.truncate(last);
        if let Some(slots) = &mut self.slots {
            slots.truncate(last);
        }
    }

    /// Decodes a logged entry and keeps its effect until the engine has it.
    fn push_entry(&mut self, entry: &Entry) -> Result<(), Failure> {
        let step = decode(entry)?;
        if let Some(slots) = &mut self.slots {
            slots.note(&step);
        }
        self.tail.push(step, entry.command.len());
        Ok(())
    }

    /// The log has taken these.
    fn note(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        self.logged = last.head();
        let bytes = entries.iter().map(|entry| entry.command.len()).sum();
        let now_ms = self.time.local_ms();
        self.upkeep.appended(last.position.index, bytes, now_ms, &self.config.store);
    }

    /// One batch at a time, and not too often: what is committed meanwhile makes the next one larger, and
    /// so cheaper. Readers have it from the overlay.
    fn feed_engine(&mut self) {
        self.feeds_later = false;
        let through = self.core.commit().min(self.core.durable());
        if self.applied < self.sent || through <= self.sent {
            return;
        }
        let now = Instant::now();
        let is_full = through.0 - self.sent.0 >= BATCH_MAX as u64;
        self.feeds_later = !is_full && now < self.fed + FEED_PAUSE;
        if self.feeds_later {
            return;
        }
        let steps = self.tail.between(self.sent, through, BATCH_MAX);
        let Some(last) = steps.last().map(|step| step.head.index()) else { return };
        // Full: go on when the engine has answered.
        if self.apply.try_send(Task::Apply(steps)).is_ok() {
            (self.sent, self.fed) = (last, now);
        }
    }

    fn on_done(&mut self, done: Done) -> Result<(), Failure> {
        match done {
            // Readers have what it lacks from the overlay.
            Done::Applied { .. } if self.is_stuck => (),
            Done::Applied { through, mismatch } => {
                self.on_applied(through);
                if let Some(at) = mismatch.filter(|_| self.doubt.is_none()) {
                    self.begin_to_doubt(Doubt::Differs(at));
                }
            }
            Done::Rebuilt { through } => self.on_rebuilt(through),
            Done::Persisted { through } => {
                (self.upkeep.persisted, self.upkeep.is_persisting) = (through, false);
            }
            Done::Expired(keys) => self.expire(keys),
            Done::Reclaimed => self.reclamation.finished(),
            Done::Damaged { of, error } => {
                tracing::error!(
                    error = crate::chain(&error),
                    "part of the stored state is unreadable"
                );
                if !self.replace_damaged(&of)? {
                    self.get_stuck();
                }
            }
            Done::Failed(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn on_applied(&mut self, through: Index) {
        self.applied = self.applied.max(through);
        self.tail.applied(through);
        self.go_on_expiring();
    }

    fn publish(&mut self) {
        self.following.visible(self.core.durable());
        if *self.epochs != *self.core.epochs() {
            self.epochs = Arc::new(self.core.epochs().clone());
        }
        let (durable, commit) = (self.core.durable(), self.core.commit());
        let is_filling = self.core.is_filling();
        let view = View {
            role: role(&self.core),
            slots: self.slots.as_mut().map(|slots| slots.visible(durable, commit)),
            epoch: self.core.epoch(),
            head: self.core.head(),
            first_hash: self.tail.head_at(Index(1)).map(|head| head.hash),
            first: self.upkeep.first,
            visible: visible(self.core.durable(), &self.epochs),
            is_filling,
            commit: self.core.commit(),
            epochs: Arc::clone(&self.epochs),
            engine: Arc::clone(&self.engine),
            overlay: self.tail.overlay(),
            fault: self.fault.clone().or_else(|| self.conflict_reason()),
            doubt: self.doubt,
            side: self.side(),
            resyncs: self.resyncs,
        };
        let urgent = Urgent::of(&view);
        self.published.send_replace(Arc::new(view));
        self.urgent.send_if_modified(|known| std::mem::replace(known, urgent) != urgent);
    }

    /// Waits for WAL capacity. On a full disk a follower uses the WAL's reserve: it must append what
    /// its primary has accepted to reach the deletes that follow.
    async fn submit_patiently(
        &mut self,
        writes: Vec<storage::Write>,
        stop: &CancellationToken,
    ) -> Result<storage::IoToken, Failure> {
        loop {
            match self.log.wal().submit_freeing(writes.clone()) {
                Err(SubmitError::QueueFull | SubmitError::DiskFull) if !stop.is_cancelled() => {
                    self.wait_for_log().await?;
                }
                submitted => return Ok(submitted?),
            }
        }
    }

    async fn wait_for_log(&mut self) -> Result<(), Failure> {
        /// Nobody tells when a disk has room again.
        const LOOK_AGAIN: Duration = Duration::from_millis(200);
        let _ = tokio::time::timeout(LOOK_AGAIN, self.durable.changed()).await;
        self.on_durable()?;
        if !self.log.wal().stats().disk_full {
            return Ok(());
        }
        // No tick runs during this wait, and only a compaction of the log can end it.
        while let Ok(done) = self.done.try_recv() {
            self.on_done(done)?;
        }
        self.manage_disk_space()
    }
}

/// What an entry does, decoded.
pub(crate) fn decode(entry: &Entry) -> Result<Step, UnknownCommand> {
    let command = Command::decode(entry.position, &entry.command)?;
    let check = match command {
        Command::Digest { at, root } => Some((at, root)),
        _ => None,
    };
    Ok(Step { head: entry.head(), mutations: command.mutations(entry.position), check })
}

/// The position of `index` in a history with these epochs.
pub(crate) fn visible(index: Index, epochs: &Epochs) -> Position {
    Position { epoch: epochs.at(index).unwrap_or_default(), index }
}

const fn role(core: &Core) -> Role {
    if core.is_primary() { Role::Primary } else { Role::Replica }
}

/// What is published before the owner's first turn.
fn first_view(parts: &mut Parts, epochs: Arc<Epochs>) -> View {
    View {
        role: role(&parts.core),
        slots: parts.slots.as_mut().map(|slots| slots.visible(Index::ZERO, Index::ZERO)),
        epoch: parts.core.epoch(),
        head: parts.core.head(),
        first_hash: None,
        first: Index::ZERO,
        visible: visible(parts.core.durable(), &epochs),
        is_filling: parts.core.is_filling(),
        commit: parts.core.commit(),
        epochs,
        engine: Arc::clone(&parts.engine),
        overlay: parts.tail.overlay(),
        fault: None,
        doubt: parts.doubt,
        side: Side::Replica {
            primary: None,
            connected: false,
            freshness: None,
            primary_last: None,
        },
        resyncs: api::replica::Resyncs::default(),
    }
}
