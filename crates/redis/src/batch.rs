//! Runs pipelined commands together, so that they share one log entry or one leadership check.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replication::command::Change;

use crate::access::{Context, Role};
use crate::commands::{Call, Kind, resumed_xread, scan};
use crate::deadline::{Deadline, Thread, needs_own_thread};
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, NoStore, ReadBudget, Store};
use crate::pubsub::{Message, PubSubUpdate};
use crate::reply::Reply;
use crate::script::ScriptCall;
use crate::shared::Shared;
use crate::slow_log::SlowCommand;
use crate::wait::{Awaited, Wait};
use crate::watch::WatchedKey;

/// A run starts no further command after this time, or with this many bytes of changes or replies.
const RUN_TIME: Duration = Duration::from_millis(10);
const RUN_BYTES: usize = 1 << 20;
/// Time after which a command starts again on a thread of its own, where it delays no read.
const SHORT_COMMAND_TIME: Duration = Duration::from_millis(10);
/// The commands that read only the record at their key, whatever its type.
const SINGLE_RECORD_READS: &[&str] = &[
    "exists",
    "expiretime",
    "get",
    "hlen",
    "llen",
    "pexpiretime",
    "pttl",
    "scard",
    "strlen",
    "touch",
    "ttl",
    "type",
    "xlen",
    "zcard",
];

/// The work for one reply.
#[derive(Debug)]
pub(crate) enum Work {
    /// A reply that the session has already computed.
    Reply(Reply),
    Call(Call),
    Script(ScriptCall),
    /// Starts the watches of these keys.
    Watch(Vec<Arc<WatchedKey>>),
    /// Runs a transaction, unless a watched key has changed.
    Exec {
        queued: Vec<Self>,
        watched: Vec<Arc<WatchedKey>>,
    },
}

impl Work {
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Reply(_) => Kind::Local,
            Self::Call(call) => call.kind(),
            Self::Script(call) => call.kind(),
            Self::Exec { queued, watched } if watched.is_empty() => {
                let only_reads = queued.iter().all(Self::only_reads);
                if only_reads { Kind::Read } else { Kind::Write }
            }
            // Only the driver of the primary counts the puts of watched keys.
            Self::Watch(_) | Self::Exec { .. } => Kind::Write,
        }
    }

    /// Returns whether a run reads at most single keys.
    fn only_reads(&self) -> bool {
        matches!(self.kind(), Kind::Local | Kind::Read | Kind::BlockingRead)
    }

    /// Returns the memory of a reply that is already computed.
    pub(crate) fn reply_bytes(&self) -> usize {
        match self {
            Self::Reply(reply) => reply.bytes(),
            _ => 0,
        }
    }

    /// Returns whether it only reads and has no script, so that it can start again on another thread.
    fn is_plain_read(&self) -> bool {
        matches!(self.kind(), Kind::Read | Kind::BlockingRead) && !self.has_script()
    }

    const fn uses_watches(&self) -> bool {
        matches!(self, Self::Watch(watched) | Self::Exec { watched, .. } if !watched.is_empty())
    }

    fn has_script(&self) -> bool {
        match self {
            Self::Script(_) => true,
            Self::Exec { queued, .. } => queued.iter().any(Self::has_script),
            _ => false,
        }
    }

    /// Returns whether it has a script, and needs nothing but a snapshot of the store.
    fn is_read_only_script(&self, shared: &Shared) -> bool {
        match self {
            Self::Script(call) => call.is_read_only(shared.scripts.as_ref()),
            Self::Exec { queued, watched } if watched.is_empty() && self.has_script() => {
                queued.iter().all(|work| work.only_reads() || work.is_read_only_script(shared))
            }
            _ => false,
        }
    }

    /// Returns whether it may be part of the run that has started with `first`. A script that the
    /// driver does not need to run gets a thread of its own, which it shares only with its kind.
    fn may_follow(&self, first: &Self, store: &dyn Store, shared: &Shared) -> bool {
        if store.is_writable() {
            !store.has_own_thread() && !self.is_read_only_script(shared)
        } else if first.has_script() {
            self.is_read_only_script(shared)
        } else if store.has_own_thread() {
            // A write must go back to the driver, if this node has one.
            self.kind() <= Kind::Read && !self.has_script()
        } else {
            !self.has_script()
        }
    }

    /// Returns its request for the slow log. The commands of a transaction follow `EXEC`.
    fn words(&self) -> Vec<&[u8]> {
        match self {
            Self::Reply(_) | Self::Watch(_) => Vec::new(),
            Self::Call(call) => call.request.iter().map(|word| &word[..]).collect(),
            Self::Script(call) => call.request.iter().map(|word| &word[..]).collect(),
            Self::Exec { queued, .. } => {
                std::iter::once(&b"EXEC"[..]).chain(queued.iter().flat_map(Self::words)).collect()
            }
        }
    }

    fn run(&self, keyspace: &mut Keyspace<'_>, shared: &Shared) -> Result<Reply> {
        match self {
            Self::Reply(reply) => Ok(reply.clone()),
            Self::Call(call) => {
                call.check_capacity(keyspace)?;
                call.run(keyspace)
            }
            Self::Script(call) => call.run(shared.scripts.as_ref(), keyspace),
            Self::Watch(watched) => {
                for key in watched {
                    key.start(keyspace)?;
                }
                Ok(Reply::OK)
            }
            Self::Exec { queued, watched } => run_transaction(queued, watched, keyspace, shared),
        }
    }
}

/// Runs the commands of a transaction. One that fails has an error as its reply, and the others
/// still run. Only a fatal error discards the whole transaction.
fn run_transaction(
    queued: &[Work],
    watched: &[Arc<WatchedKey>],
    keyspace: &mut Keyspace<'_>,
    shared: &Shared,
) -> Result<Reply> {
    for key in watched {
        if key.has_changed(keyspace)? {
            return Ok(Reply::NullArray);
        }
    }
    let mut replies = Vec::new();
    let mut reply_bytes = 0;
    for work in queued {
        let reply = match keyspace.atomically(|keyspace| work.run(keyspace, shared)) {
            Ok(reply) => reply,
            Err(error) if error.is_fatal => return Err(error),
            Err(error) => Reply::Error(error),
        };
        reply_bytes += reply.bytes();
        keyspace.allowance.check_reply(reply_bytes)?;
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

/// One request of a batch.
#[derive(Debug)]
pub(crate) struct Unit {
    /// The name of the command in lower case, or `unknown`.
    pub(crate) name: &'static str,
    pub(crate) context: Arc<Context>,
    pub(crate) work: Work,
    /// `CLIENT REPLY` suppresses its reply.
    pub(crate) is_silent: bool,
    pub(crate) pubsub_update: Option<Box<PubSubUpdate>>,
}

/// Consecutive commands of one connection. Running it does not change it, so a run whose changes
/// were not logged can be repeated.
#[derive(Debug)]
pub struct Batch {
    pub(crate) units: Vec<Unit>,
    pub(crate) kind: Kind,
}

/// The result of one run of a batch.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Output {
    /// The number of commands that have a reply now.
    pub count: usize,
    pub replies: Vec<u8>,
    /// The net effect of those commands.
    pub changes: Vec<Change>,
    /// Their messages and keyspace notifications, to be delivered when the changes are committed.
    pub messages: Vec<Message>,
    /// The errors among the replies.
    pub errors: Vec<Error>,
    /// The run has ended after a change of a key for which a blocking command waits. That command must
    /// run before the rest of the batch.
    pub wakes_waiters: bool,
    /// The run has ended before a read that visits many elements, possibly without any reply. That read
    /// must run against a store that [has its own thread](Store::has_own_thread).
    pub needs_own_thread: bool,
    /// The run has ended before a write that takes long, possibly without any reply. That write must run
    /// against a writable store that has its own thread. Such a run has only one command.
    pub has_long_write: bool,
    /// The keys and the timeout of a batch of [`Kind::Blocking`], unless it has failed early. A batch of
    /// [`Kind::BlockingRead`] has them only if it has found nothing.
    pub wait: Option<Box<Wait>>,
    pub(crate) slow_commands: Vec<SlowCommand>,
}

impl Output {
    /// Returns whether the time limit or `SCRIPT KILL` has ended a command.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        self.errors.iter().any(crate::deadline::is_abort)
    }

    /// Moves the slow commands to the slow log, with their client's address and name.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn log_slow_commands(&mut self, shared: &Shared, address: impl ToString, name: &[u8]) {
        for command in self.slow_commands.drain(..) {
            shared.slow_log.add(command, &address.to_string(), name);
        }
    }

    /// Returns whether it has enough replies to send them before further commands run.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.replies.len() >= RUN_BYTES
    }

    /// Adds the replies of the run that has followed this one. The changes of both must be logged.
    pub fn extend(&mut self, next: Self) {
        self.count += next.count;
        self.replies.extend(next.replies);
        self.errors.extend(next.errors);
        self.slow_commands.extend(next.slow_commands);
        self.wakes_waiters = next.wakes_waiters;
        self.needs_own_thread = next.needs_own_thread;
        self.has_long_write = next.has_long_write;
    }

    /// Reserves the node's memory for `reply`, before the changes of its command are kept.
    fn reserve_for(&mut self, reply: &Reply, keyspace: &mut Keyspace<'_>) -> Result<()> {
        let bytes = reply.bytes();
        keyspace.allowance.check_reply(bytes)?;
        self.replies.reserve(bytes.min(RUN_BYTES));
        if keyspace.store.reserve(self.replies.len() + bytes) {
            Ok(())
        } else {
            Err(Error::out_of_memory())
        }
    }

    fn add_slow_command(&mut self, unit: &Unit, wall_ms: u64, duration: Duration) {
        let words = unit.work.words();
        if !words.is_empty() {
            self.slow_commands.push(SlowCommand::new(&unit.context, &words, wall_ms, duration));
        }
    }

    fn push(&mut self, unit: &Unit, reply: &Reply) {
        if !unit.is_silent || matches!(reply, Reply::Push(_) | Reply::Several(_)) {
            reply.encode(unit.context.protocol, &mut self.replies);
        }
        self.count += 1;
        if let Reply::Error(error) = reply {
            self.errors.push(error.clone());
        }
    }
}

impl Batch {
    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the name of each command, in lower case.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &'static str> {
        self.units.iter().map(|unit| unit.name)
    }

    /// Returns the database of the last command.
    #[must_use]
    pub fn database(&self) -> u8 {
        self.units.last().map_or(0, |unit| unit.context.database)
    }

    /// Returns the first key of its command, if it has only one command.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        let [Unit { work: Work::Call(call), .. }] = &self.units[..] else { return None };
        call.first_key()
    }

    /// Returns the arguments of its command, if it has only one command.
    #[must_use]
    pub fn arguments(&self) -> &[Bytes] {
        let [Unit { work: Work::Call(call), .. }] = &self.units[..] else { return &[] };
        call.arguments().rest()
    }

    /// Returns the size of the arguments of the command or the transaction at `index`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn request_bytes(&self, index: usize) -> usize {
        self.units[index].work.words().iter().map(|word| word.len()).sum()
    }

    /// Returns whether it reads at most one record, and so needs no snapshot of the store.
    #[must_use]
    pub fn reads_one_key(&self) -> bool {
        let [Unit { work: Work::Call(call), .. }] = &self.units[..] else { return false };
        call.arguments().len() == 1 && SINGLE_RECORD_READS.contains(&call.command.name)
    }

    /// Returns the changes that its only command makes to Pub/Sub.
    #[must_use]
    pub fn pubsub_update(&self) -> Option<&PubSubUpdate> {
        self.units.first()?.pubsub_update.as_deref()
    }

    /// Returns whether a batch of [`Kind::Local`] has a command such as `PUBLISH`, and so needs
    /// [`Self::run_without_store`]. The replies of any other such batch are already known.
    #[must_use]
    pub fn uses_channels(&self) -> bool {
        self.kind == Kind::Local && self.units.iter().any(|unit| matches!(unit.work, Work::Call(_)))
    }

    /// Like [`Self::run`], for a batch of [`Kind::Local`].
    #[must_use]
    pub fn run_without_store(&self, from: usize, shared: &Shared) -> Output {
        self.run(from, &mut NoStore, shared)
    }

    /// Returns whether the command at `index` is a script, or a transaction with one.
    #[must_use]
    pub fn has_script_at(&self, index: usize) -> bool {
        self.units[index].work.has_script()
    }

    /// Like [`Self::has_script_at`], for scripts whose command or flags rule out writes.
    #[must_use]
    pub fn has_read_only_script_at(&self, index: usize, shared: &Shared) -> bool {
        self.units[index].work.is_read_only_script(shared)
    }

    /// Returns whether `work` gives up after [`SHORT_COMMAND_TIME`]. `WATCH` needs the store's counters.
    fn is_movable(&self, work: &Work, store: &dyn Store) -> bool {
        let is_write = self.kind == Kind::Write && store.is_writable();
        store.moves_long_writes()
            && (is_write || work.is_plain_read())
            && !matches!(work, Work::Watch(_))
    }

    /// Returns whether a command starts again on its own thread after `error`. A blocking one does so only
    /// for its size, because it loses its place among the waiters.
    fn must_move(&self, error: &Error, store: &dyn Store) -> bool {
        if self.kind == Kind::Blocking && error.needs_budget {
            return store.moves_long_writes() && !store.has_own_thread();
        }
        *error == needs_own_thread()
    }

    /// Returns the deadline of `unit`, which starts at `now`. A scan of keys has none.
    fn deadline(
        &self,
        unit: &Unit,
        store: &dyn Store,
        shared: &Shared,
        now: Instant,
    ) -> Option<Deadline> {
        if self.kind == Kind::Scan {
            return None;
        }
        let (thread, time) = if store.has_own_thread() {
            let kind = if store.is_writable() { Kind::Write } else { Kind::Read };
            let command = shared.long_commands.start(&unit.context, kind, now);
            if unit.work.has_script() {
                shared.long_commands.add_script(&command);
            }
            (Thread::Own(command), shared.command_timeout)
        } else if self.is_movable(&unit.work, store) {
            (Thread::Provisional, SHORT_COMMAND_TIME)
        } else {
            (Thread::Shared, shared.command_timeout)
        };
        Some(Deadline { expires_at: now + time, setting: "redis.command_timeout_ms", thread })
    }

    /// Runs at least one command, starting with that at the index `from`, unless that command
    /// [needs its own thread](Output::needs_own_thread) or [is a long write](Output::has_long_write).
    pub fn run(&self, from: usize, store: &mut dyn Store, shared: &Shared) -> Output {
        let units = &self.units[from..];
        let mut output = Output::default();
        let mut keyspace = Keyspace::new(store, &shared.resources, Arc::clone(&units[0].context));
        let started = shared.resources.now();
        let mut now = started;
        for unit in units {
            let is_full =
                keyspace.changed_bytes() + keyspace.outbox.bytes() >= RUN_BYTES || output.is_full();
            // The counters of watched keys see only changes that are logged.
            let needs_logged_changes = unit.work.uses_watches() && keyspace.changed_bytes() > 0;
            if now > started + RUN_TIME || is_full || needs_logged_changes {
                break;
            }
            if output.count > 0 {
                if !unit.work.may_follow(&units[0].work, keyspace.store, shared) {
                    break;
                }
                keyspace.advance_time();
            }
            if !Arc::ptr_eq(&keyspace.context, &unit.context) {
                keyspace.context = Arc::clone(&unit.context);
            }
            let has_own_thread = keyspace.store.has_own_thread();
            keyspace.deadline = self.deadline(unit, keyspace.store, shared, now);
            keyspace.is_time_checked = true;
            let may_move = !has_own_thread && unit.work.is_plain_read();
            keyspace.read_budget = if may_move { ReadBudget::SHORT } else { ReadBudget::Unlimited };
            let result = keyspace.within_memory(|keyspace| {
                let reply = unit.work.run(keyspace, shared)?;
                keyspace.check_growth()?;
                output.reserve_for(&reply, keyspace)?;
                Ok(reply)
            });
            if keyspace.read_budget == ReadBudget::Exhausted {
                output.needs_own_thread = true;
                break;
            }
            if result.as_ref().is_err_and(|error| self.must_move(error, keyspace.store)) {
                output.needs_own_thread = may_move;
                output.has_long_write = !may_move;
                break;
            }
            let duration = shared.resources.now() - now;
            now += duration;
            if shared.slow_log.is_slow(duration) {
                output.add_slow_command(unit, keyspace.wall_ms, duration);
            }
            keyspace.notify_watchers();
            output.push(unit, &result.unwrap_or_else(Reply::Error));
            keyspace.outbox.complete_command();
            if keyspace.wakes_waiters {
                output.wakes_waiters = true;
                break;
            }
        }
        if matches!(self.kind, Kind::Blocking | Kind::BlockingRead) && output.errors.is_empty() {
            output.wait = keyspace.wait.take();
        }
        output.messages = keyspace.outbox.take_messages();
        output.changes = keyspace.into_changes();
        output
    }

    /// Gives `reply` to each command from the index `from` on that needs the store, without running it.
    #[must_use]
    pub fn answer(&self, from: usize, reply: &Reply) -> Output {
        let mut output = Output::default();
        for unit in &self.units[from..] {
            match &unit.work {
                Work::Reply(local_reply) => output.push(unit, local_reply),
                _ => output.push(unit, reply),
            }
        }
        output
    }

    /// Gives `error` to every command, even if its reply was already known.
    #[must_use]
    pub fn fail(&self, error: Error) -> Output {
        let reply = Reply::Error(error);
        let mut output = Output::default();
        for unit in &self.units {
            output.push(unit, &reply);
        }
        output
    }

    /// Returns the batch that continues one of [`Kind::BlockingRead`] after it has reported `wait`. It finds
    /// the entries that were added since that run.
    #[must_use]
    pub fn resume(&self, wait: &Wait) -> Option<Self> {
        let [unit @ Unit { work: Work::Call(call), .. }] = &self.units[..] else {
            return None;
        };
        let Awaited::Entries(last_ids) = &wait.awaited else { return None };
        let work = Work::Call(resumed_xread(call, last_ids));
        let context = Arc::clone(&unit.context);
        let unit = Unit { context, work, pubsub_update: None, ..*unit };
        Some(Self { units: vec![unit], kind: self.kind })
    }

    /// Starts the deletion of a batch of [`Kind::Flush`].
    pub fn flush(&self) -> Result<Flush> {
        let [Unit { work: Work::Call(call), context, .. }] = &self.units[..] else {
            return Err(Error::syntax());
        };
        context.access.require(Role::Write, call.command.name)?;
        let databases = scan::flushed_databases(call.arguments(), context.database)?;
        Ok(Flush { context: Arc::clone(context), databases, after: None })
    }
}

/// `FLUSHDB` or `FLUSHALL` in steps, each of which fits into a log entry.
#[derive(Debug)]
pub struct Flush {
    context: Arc<Context>,
    /// The databases that may still have keys. The first is in progress.
    databases: Range<u8>,
    /// The last deleted key of the first database.
    after: Option<Bytes>,
}

impl Flush {
    /// Returns the databases that may still have keys.
    #[must_use]
    pub fn databases(&self) -> Range<u8> {
        self.databases.clone()
    }

    /// Returns the deletions of the next step, or `None` after the last.
    pub fn step(&mut self, store: &mut dyn Store, shared: &Shared) -> Result<Option<Vec<Change>>> {
        if self.databases.is_empty() {
            return Ok(None);
        }
        let context = Context { database: self.databases.start, ..Context::clone(&self.context) };
        let mut keyspace = Keyspace::new(store, &shared.resources, Arc::new(context));
        self.after = scan::delete_page(&mut keyspace, self.after.as_ref())?;
        if self.after.is_none() {
            self.databases.start += 1;
        }
        Ok(Some(keyspace.into_changes()))
    }
}
