//! Runs pipelined commands together, so that they share one log entry or one leadership check.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use replication::command::Change;

use crate::commands::{Call, Kind, scan};
use crate::error::{Error, Result};
use crate::keyspace::{Context, Keyspace, Store};
use crate::reply::{Reply, check_size};
use crate::script;
use crate::shared::Shared;

/// A run starts no further command after this time, or with this many bytes of changes or replies.
const RUN_TIME: Duration = Duration::from_millis(10);
const RUN_BYTES: usize = 1 << 20;
/// Time limit of a command or transaction, unless it is a scan on a thread of its own.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(1);

/// A key of `WATCH`.
#[derive(Debug)]
pub(crate) struct Watched {
    pub(crate) context: Arc<Context>,
    pub(crate) name: Bytes,
    /// The counter of its puts, the count at the time of `WATCH`, and whether the key existed.
    pub(crate) seen: OnceLock<(Arc<AtomicU64>, u64, bool)>,
}

impl Watched {
    fn start(&self, keys: &mut Keyspace<'_>) -> Result<()> {
        let (key, existed) = (keys.locate(&self.name)?, keys.get(&self.name)?.is_some());
        let puts = key.map(|key| keys.store.watch(&key)).unwrap_or_default();
        self.seen.get_or_init(|| (Arc::clone(&puts), puts.load(Relaxed), existed));
        Ok(())
    }

    fn has_changed(&self, keys: &mut Keyspace<'_>) -> Result<bool> {
        // A transaction must not run unguarded after a `WATCH` that failed.
        let Some((puts, count, existed)) = self.seen.get() else { return Ok(true) };
        let current = std::mem::replace(&mut keys.context, Arc::clone(&self.context));
        let record = keys.get(&self.name);
        keys.context = current;
        Ok(puts.load(Relaxed) != *count || record?.is_some() != *existed)
    }
}

/// The work for one reply.
#[derive(Debug)]
pub(crate) enum Work {
    Reply(Reply),
    Call(Call),
    /// The arguments of a command that runs or manages scripts.
    Script(Vec<Bytes>),
    Watch(Vec<Arc<Watched>>),
    Exec(Vec<Self>, Vec<Arc<Watched>>),
}

impl Work {
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Reply(_) => Kind::Local,
            Self::Call(call) => call.command.kind,
            Self::Exec(queued, watched) if watched.is_empty() => {
                let is_read = |it: &Self| it.kind() <= Kind::Read;
                if queued.iter().all(is_read) { Kind::Read } else { Kind::Write }
            }
            Self::Script(_) | Self::Watch(_) | Self::Exec(..) => Kind::Write,
        }
    }

    /// The counters of watched keys see only changes that are logged.
    const fn uses_watches(&self) -> bool {
        matches!(self, Self::Watch(watched) | Self::Exec(_, watched) if !watched.is_empty())
    }

    fn run(&self, keys: &mut Keyspace<'_>, shared: &Shared) -> Result<Reply> {
        if self.uses_watches() && !keys.store.is_writable() {
            return Err(Error::read_only());
        }
        match self {
            Self::Reply(reply) => Ok(reply.clone()),
            Self::Call(call) => call.run(keys),
            Self::Script(arguments) => script::run(shared.scripts.as_ref(), keys, arguments),
            Self::Watch(watched) => {
                watched.iter().try_for_each(|key| key.start(keys)).map(|()| Reply::OK)
            }
            Self::Exec(queued, watched) => {
                for key in watched {
                    if key.has_changed(keys)? {
                        return Ok(Reply::NullArray);
                    }
                }
                let (mut replies, mut bytes) = (Vec::new(), 0);
                for work in queued {
                    let reply = match keys.atomically(|keys| work.run(keys, shared)) {
                        Err(error) if error.is_fatal => return Err(error),
                        result => result.unwrap_or_else(Reply::Error),
                    };
                    bytes += reply.bytes();
                    check_size(bytes)?;
                    replies.push(reply);
                }
                Ok(Reply::Array(replies))
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Unit {
    /// The name of the command in lower case, or `unknown`.
    pub(crate) name: &'static str,
    pub(crate) context: Arc<Context>,
    pub(crate) work: Work,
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
    /// The errors among the replies.
    pub errors: Vec<Error>,
}

impl Output {
    fn push(&mut self, unit: &Unit, reply: &Reply) {
        reply.encode(unit.context.protocol, &mut self.replies);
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

    /// Returns whether it reads at most one key, and so needs no snapshot of the store.
    #[must_use]
    pub fn reads_one_key(&self) -> bool {
        let is_single = |call: &Call| call.arguments.len() == 2 && self.kind == Kind::Read;
        matches!(&self.units[..], [Unit { work: Work::Call(call), .. }] if is_single(call))
    }

    /// Runs at least one command, starting with that at the index `from`.
    pub fn run(&self, from: usize, store: &mut dyn Store, shared: &Shared) -> Output {
        let (mut output, units) = (Output::default(), &self.units[from..]);
        let mut keys = Keyspace::new(store, &shared.resources, Arc::clone(&units[0].context));
        let started = (shared.resources.clock)();
        for unit in units {
            let now = if output.count == 0 { started } else { (shared.resources.clock)() };
            if now > started + RUN_TIME
                || keys.changed_bytes().max(output.replies.len()) >= RUN_BYTES
                || unit.work.uses_watches() && keys.changed_bytes() > 0
            {
                break;
            }
            if output.count > 0 {
                keys.advance_time();
            }
            keys.context = Arc::clone(&unit.context);
            keys.deadline = (self.kind != Kind::Scan).then(|| now + COMMAND_TIMEOUT);
            let result = keys.atomically(|keys| {
                let reply = unit.work.run(keys, shared)?;
                let bytes = reply.bytes();
                check_size(bytes)?;
                output.replies.reserve(bytes.min(RUN_BYTES));
                let has_memory = keys.store.reserve(output.replies.len() + bytes);
                has_memory.then_some(reply).ok_or_else(Error::out_of_memory)
            });
            output.push(unit, &result.unwrap_or_else(Reply::Error));
        }
        output.changes = keys.into_changes();
        output
    }

    /// Gives `reply` to each command from the index `from` on that needs the store, without running it.
    #[must_use]
    pub fn answer(&self, from: usize, reply: &Reply) -> Output {
        let mut output = Output::default();
        for unit in &self.units[from..] {
            output.push(unit, if let Work::Reply(own) = &unit.work { own } else { reply });
        }
        output
    }

    /// Starts the deletion of a batch of [`Kind::Flush`].
    pub fn flush(&self) -> Result<Flush> {
        let [Unit { work: Work::Call(call), context, .. }] = &self.units[..] else {
            return Err(Error::syntax());
        };
        context.access.require(false, true, call.command.name)?;
        let databases = scan::flushed_databases(&call.arguments, context.database)?;
        Ok(Flush { context: Arc::clone(context), databases, after: None })
    }
}

/// `FLUSHDB` or `FLUSHALL` in steps, each of which fits into a log entry.
#[derive(Debug)]
pub struct Flush {
    context: Arc<Context>,
    databases: Range<u8>,
    after: Option<Bytes>,
}

impl Flush {
    /// Returns the deletions of the next step, or `None` after the last.
    pub fn step(&mut self, store: &mut dyn Store, shared: &Shared) -> Result<Option<Vec<Change>>> {
        if self.databases.is_empty() {
            return Ok(None);
        }
        let context = Context { database: self.databases.start, ..Context::clone(&self.context) };
        let mut keys = Keyspace::new(store, &shared.resources, Arc::new(context));
        self.after = scan::delete_page(&mut keys, self.after.as_ref())?;
        self.databases.start += u8::from(self.after.is_none());
        Ok(Some(keys.into_changes()))
    }
}
